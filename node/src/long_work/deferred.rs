//! Reads the ranges of a transaction that were deferred until after it was applied, and limits the total number of
//! records that they return.
use detcd_core::{limits::ANSWER_RECORDS_MAX, state_machine::Response as Outcome};
use tonic::Status;

/// Replaces each deferred range in `outcome` with its result, and adds the number of records read to `records`. Fails
/// if that total gets too high, because nested transactions could ask for all keys thousands of times.
pub fn read_all(outcome: &mut Outcome, records: &mut usize) -> Result<(), Status> {
    match outcome {
        Outcome::Txn { responses, .. } => {
            responses.iter_mut().try_for_each(|op| read_all(&mut op.response, records))?
        }
        Outcome::DeferredRange(range) => {
            let result = range.read();
            *records += result.records.len();
            *outcome = Outcome::Range { result, keys_only: range.keys_only() };
        }
        _ => {}
    }
    if *records > ANSWER_RECORDS_MAX {
        return Err(Status::resource_exhausted(format!(
            "the answer would have over {ANSWER_RECORDS_MAX} keys; read with a limit"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use detcd_core::state_machine::{
        StateMachine,
        command::{Op, Range, Txn},
    };
    use tonic::Code;

    use super::*;
    use crate::proto::etcdserverpb::RangeRequest;

    #[test]
    fn no_further_range_is_read_for_an_answer_that_has_too_many_keys() {
        let mut state = StateMachine::default();
        let mut writer = state.store.write();
        (1..=9).for_each(|key| drop(writer.put(&[key], b"", Default::default())));
        writer.finish();
        let all =
            Range::try_from(RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() });
        let success = vec![Op::Range(Box::new(all.unwrap())); 2];
        let outcome = state.read_txn(&Txn { success, ..Txn::default() }).unwrap();
        assert!(read_all(&mut outcome.clone(), &mut (ANSWER_RECORDS_MAX - 18)).is_ok());
        let mut records = ANSWER_RECORDS_MAX - 8;
        assert_eq!(read_all(&mut outcome.clone(), &mut records).unwrap_err().code(), Code::ResourceExhausted);
        assert_eq!(records, ANSWER_RECORDS_MAX + 1);
    }
}
