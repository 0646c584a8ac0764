//! The reports of etcd's robustness tests (`persistClientReports` in `tests/robustness/report`).
//!
//! A report is a folder with a subfolder `client-N` for each client. In each subfolder, `operations.json` lists the
//! client's operations, all timed by the same clock, and `watch.json` lists the client's watch events. The watch events
//! are not checked. They serve as hints for the search, because they show which revision an unanswered write created.
mod records;

use std::collections::BTreeSet;

use super::{
    builder::{Ending, HistoryBuilder, Place},
    json,
    workloads::refuse_other_claims,
};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::{History, Order},
    judge::{Judgement, Options, judge},
    models::etcd::{Action, Change, Etcd, EtcdOp, Request, Value, said_by},
    time::Time,
    verdict::Verdict,
};

/// A reader for one report. It takes the report's files one by one, so that only one file is in memory at a time.
pub struct EtcdReport {
    history: HistoryBuilder<EtcdOp>,
    watched: BTreeSet<(Change, i64)>,
    /// Whether the operations come from a single `operations.json` instead of a whole report, so that some clients may
    /// be missing.
    is_one_file: bool,
}

impl Default for EtcdReport {
    fn default() -> Self {
        EtcdReport { history: HistoryBuilder::new(true), watched: BTreeSet::new(), is_one_file: false }
    }
}

impl EtcdReport {
    /// Adds an `operations.json`. If `client` is `None`, this file is taken to be the whole report.
    pub fn add_operations(&mut self, file: &str, text: &str, client: Option<&str>) -> Result<(), ParseError> {
        const ID: &str = "";
        self.is_one_file = client.is_none();
        json::for_each(Excerpt { file, line: 1, text }, |excerpt, record: records::Operation| {
            excerpt.refuse_foreign_bytes()?;
            let place = |nanos: i64| Place { excerpt, time: Some(Time::Number(nanos.into())) };
            let [called, returned] = [record.call, record.returned].map(place);
            let client = client.map_or_else(|| record.client_id.to_string(), str::to_owned);
            let Some(op) = record.into_op().map_err(|expected| excerpt.expected(expected))? else { return Ok(()) };
            if op.reply.is_some() && returned.time < called.time {
                return Err(excerpt.expected("no `Return` before its `Call`"));
            }
            self.history.call(called, ID, &client, op.clone())?;
            self.history
                .end(returned, ID, |_| Ok(if op.reply.is_some() { Ending::Answered(op) } else { Ending::Unknown }))
        })
    }

    /// Adds a `watch.json`.
    pub fn add_watches(&mut self, file: &str, text: &str) -> Result<(), ParseError> {
        json::for_each(Excerpt { file, line: 1, text }, |_, watch: records::Watch| {
            self.watched.extend(watch.changes());
            Ok(())
        })
    }

    /// Checks the report. Error messages call it `name`.
    pub fn check(self, name: &str, options: Options) -> Result<Judgement, ParseError> {
        let text = Excerpt { file: name, line: 1, text: "" };
        if options.initial.is_some() || options.order == Some(Order::Lines) {
            let expected = "neither `--initial` nor `--order lines`, as etcd begins empty and its report has times";
            return Err(Excerpt { text: "one of them", ..text }.expected(expected));
        }
        refuse_other_claims(Excerpt { text: "a report of etcd", ..text }, None, options.claims)?;
        let options = Options { order: Some(Order::Time), ..options };
        let mut history = self.history.finish();
        let mut hints = self.watched;
        let past_reads = history.calls.iter().filter(|call| call.op.reads_the_past());
        let past_reads = past_reads.inspect(|call| hints.extend(said_by(&call.op))).count();
        let hints = Vec::from_iter(hints);
        forget_unread_values(&mut history, &hints);
        let operations = history.timeline(Order::Time).operations;
        let judge = |hints| judge(text, &Etcd::new(&operations, hints), &history, |op| op.reply.is_some(), options);
        let mut judgement = judge(&hints)?;
        if !hints.is_empty() && judgement.verdict != Verdict::Linearizable {
            let with_hints = std::mem::replace(&mut judgement, judge(&[])?).verdict;
            if let (Verdict::Violation(violation), Verdict::Linearizable | Verdict::Undecided { .. }) =
                (with_hints, &judgement.verdict)
            {
                let stuck = &violation.stuck[0];
                let note =
                    format!("if the watches and the reads of earlier revisions are right, this is wrong: {stuck}");
                judgement.notes.push(note);
            }
        }
        if matches!(judgement.verdict, Verdict::Violation(_)) {
            if let Some(why) = why_incomplete(&history, self.is_one_file) {
                judgement.verdict = Verdict::Undecided { why: why.to_owned() };
            } else if self.is_one_file {
                judgement.notes.push("the verdict holds only if the file has the operations of all clients".to_owned());
            }
        }
        let writes = history.calls.iter().flat_map(|call| call.op.actions()).filter_map(|it| it.change(|_| true));
        judgement.counts.keys = writes.map(|(key, _)| key).collect::<BTreeSet<_>>().len();
        if past_reads > 0 {
            let note = format!("reads of earlier revisions, whose keys and values are not checked: {past_reads}");
            judgement.notes.push(note);
        }
        Ok(judgement)
    }
}

/// Replaces a put's value with `Value::Unread` if the put has no answer and no client has seen the value. Such puts to
/// one key then count as equal operations.
fn forget_unread_values(history: &mut History<EtcdOp>, hints: &[(Change, i64)]) {
    let said = history.calls.iter().flat_map(|call| said_by(&call.op)).chain(hints.iter().cloned());
    let seen: BTreeSet<_> = said.map(|(change, _)| change).collect();
    for call in history.calls.iter_mut().filter(|call| call.op.reply.is_none()) {
        let Request::Txn { success, failure, .. } = &mut call.op.request else { continue };
        for action in success.iter_mut().chain(failure) {
            if let Action::Put { key, value, .. } = action
                && !seen.contains(&(key.clone(), Some(value.clone())))
            {
                *value = Value::Unread;
            }
        }
    }
}

/// Returns a reason to suspect that writes are missing from the history, if there is one. Missing writes could make a
/// correct store appear to violate linearizability.
fn why_incomplete(history: &History<EtcdOp>, is_one_file: bool) -> Option<&'static str> {
    let ops = || history.calls.iter().map(|call| &call.op);
    let may_write = |op: &&EtcdOp| matches!(op.request, Request::Txn { .. } | Request::Revoke(_));
    let last_revision = ops().filter_map(EtcdOp::revision).max().unwrap_or(1);
    // Find out whether the history begins with an empty store. etcd's tests begin with a read of the empty store. Older
    // reports lack that read, but contain the put that made revision 2.
    let has_put = |put: &Change| ops().flat_map(EtcdOp::actions).any(|it| it.change(|_| false).as_ref() == Some(put));
    let first_put = || ops().flat_map(said_by).find(|(_, revision)| *revision == 2);
    let begins_empty = ops().any(|op| op.revision() == Some(1)) || first_put().is_some_and(|(put, _)| has_put(&put));
    if is_one_file && last_revision > 1 + ops().filter(may_write).count() as i64 {
        Some("the file has more revisions than writes, so it may lack clients; name the folder of the whole report")
    } else if !begins_empty {
        Some("no answer shows an empty store, so the history may lack the first writes; record a read before them")
    } else {
        None
    }
}
