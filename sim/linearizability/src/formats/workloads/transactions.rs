//! Histories of transactions on lists. The value of a transaction has its steps, as in Jepsen and Maelstrom:
//!
//! ```text
//! {"client":3,"call":17,"op":"txn","value":[["append","x",5],["r","y",null]]}
//! {"return":17,"outcome":"ok","value":[["append","x",5],["r","y",[1,2]]]}
//! ```
//!
//! In an answer, null stands for the empty list.
use detcd_anomalies::{Step, Transaction};

use super::atoms::Form;
use crate::formats::{
    builder::history_of,
    events::{Event, Phase},
    json_lines::{Fields, FromLine},
};
use crate::{excerpt::ParseError, history::History};

const STEPS: &str = "a list of steps as the value of a transaction, each `[append key value]` or `[r key list]`";
const ONLY_LISTS: &str = "a transaction that appends to lists and reads them; those on registers or logs are not read";
const ONLY_TRANSACTIONS: &str = "only `txn` in a history of transactions";

impl FromLine for Transaction {
    fn called(fields: &Fields) -> Result<Transaction, ParseError> {
        if fields.text("op")? != "txn" {
            return Err(fields.line.expected(ONLY_TRANSACTIONS));
        }
        transaction(Form::of_field(fields, "value"), false)
    }

    fn answered(&self, fields: &Fields) -> Result<Transaction, ParseError> {
        let value = Form::of_answer(fields)?;
        if value.present().is_none() && self.0.iter().all(|step| matches!(step, Step::Append { .. })) {
            return Ok(self.clone());
        }
        let answered = transaction(value, true)?;
        if answered.without_answer() != *self {
            return Err(fields.line.expected(format!("the steps of the call, which are `{self}`")));
        }
        Ok(answered)
    }

    fn reads(&self) -> bool {
        false
    }
}

pub fn history(events: &[Event]) -> Result<History<Transaction>, ParseError> {
    let operation = |event: &Event| match event.function {
        "txn" => transaction(Form::of_event(event.excerpt, event.value), event.phase == Phase::Ok),
        _ => Err(event.excerpt.expected(ONLY_TRANSACTIONS)),
    };
    history_of(events, operation, Transaction::without_answer)
}

fn transaction(value: Form, is_answer: bool) -> Result<Transaction, ParseError> {
    let step = |step: Form| {
        let parts = step.list(STEPS)?;
        match (parts.first().and_then(|function| function.word()), &parts[..]) {
            (Some("append"), [_, key, value]) => Ok(Step::Append { key: key.atom()?, value: value.atom()? }),
            (Some("r" | "read"), [_, key] | [_, key, _]) if !is_answer => {
                Ok(Step::Read { key: key.atom()?, list: None })
            }
            (Some("r" | "read"), [_, key, list]) => {
                let list = list.present().map_or(Ok(Vec::new()), |list| list.atoms(ONLY_LISTS))?;
                Ok(Step::Read { key: key.atom()?, list: Some(list) })
            }
            (Some("w" | "write" | "send" | "poll"), _) => Err(step.expected(ONLY_LISTS)),
            _ => Err(step.expected(STEPS)),
        }
    };
    value.list(STEPS)?.into_iter().map(step).collect::<Result<_, _>>().map(Transaction)
}
