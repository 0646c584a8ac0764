//! Checks that a call waits for a long command (a slow write that another thread applies) only if the command names one
//! of the call's keys.
use bytes::Bytes;
use detcd_core::{
    long_work::Preview,
    mvcc::{KeyRange, RangeEnd},
    proto::etcdserverpb::PutRequest,
    state_machine::{
        StateMachine,
        auth::Action,
        command::{Command, Delete, Header, LoggedCommand, Op},
    },
    types::{Index, RequestId},
};

use super::compare;

/// Returns the key ranges that a long command may write, including both branches of a transaction, sorted by start key.
pub fn written(before: &StateMachine, command: &Command) -> Vec<KeyRange> {
    let mut ranges = Vec::new();
    match command {
        Command::Delete(delete) => ranges.push(delete.range.clone()),
        Command::Txn(txn) => txn.for_each_txn(&mut |txn| {
            ranges.extend(txn.success.iter().chain(&txn.failure).filter_map(|op| match op {
                Op::Put(put) => Some(KeyRange::single(put.key.clone())),
                Op::Delete(delete) => Some(delete.range.clone()),
                Op::Range(_) | Op::Txn(_) => None,
            }));
        }),
        Command::LeaseRevoke { id } => {
            let keys = before.leases.get(*id).into_iter().flat_map(|lease| &lease.keys);
            ranges.extend(keys.map(|key| KeyRange::single(Bytes::copy_from_slice(key))));
        }
        _ => {}
    }
    ranges.retain(|range| !range.is_empty());
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    ranges
}

/// Checks that calls on keys outside the `written` ranges need not wait. For each gap between these ranges, the preview
/// must serve all kinds of reads of the gap, and a put and a deletion of the gap's first key.
pub fn calls(preview: &Preview, written: &[KeyRange]) -> Result<(), String> {
    let offered = |gap: KeyRange| {
        let waits =
            |kind| Err(format!("a {kind} of {gap:?} waits, although the long command writes none of these keys"));
        if gap.is_empty() {
            return Ok(());
        }
        if compare::views(preview, &gap).iter().any(Option::is_none) {
            return waits("read");
        }
        if takes_writes(preview, &gap.start) { Ok(()) } else { waits("write") }
    };
    let mut start = Bytes::from_static(&[0]);
    for range in written {
        offered(KeyRange { start: start.clone(), end: RangeEnd::Before(range.start.clone()) })?;
        start = start.max(match &range.end {
            RangeEnd::Single => Bytes::from([&range.start[..], &[0]].concat()),
            RangeEnd::Before(end) => end.clone(),
            RangeEnd::Unbounded => return Ok(()),
        });
    }
    offered(KeyRange { start, end: RangeEnd::Unbounded })
}

fn takes_writes(preview: &Preview, key: &Bytes) -> bool {
    let term = preview.view(Action::Inspect).expect("it names no key").applied_term();
    let put = PutRequest { key: key.clone(), prev_kv: true, ..PutRequest::default() };
    let delete = Delete { range: KeyRange::single(key.clone()), previous: false };
    [Command::Put(put.into()), Command::Delete(delete)].into_iter().all(|command| {
        let logged = LoggedCommand { header: Header::from(RequestId(0)), command: Ok(command) };
        preview.clone().apply(Index(preview.index().0 + 1), term, logged, false).is_some()
    })
}

#[cfg(test)]
mod tests {
    use detcd_core::{state_machine::command::Txn, types::Term};

    use super::*;

    fn writes(key: &'static str, deleted: [&'static str; 2]) -> Command {
        let put = PutRequest { key: key.into(), ..Default::default() };
        let delete = Delete { range: KeyRange::new(deleted[0].into(), deleted[1].into()), previous: false };
        Command::Txn(Txn { success: vec![Op::Put(put.into()), Op::Delete(delete)], ..Txn::default() })
    }

    #[test]
    fn a_preview_that_holds_back_other_keys_is_found() {
        let state = StateMachine::default();
        let preview = Preview::new(&state, Term(1), &state.auth.root(), &writes("x", ["b", "d"]));
        let check = |command| calls(&preview, &written(&state, &command));
        assert_eq!(check(writes("x", ["b", "d"])), Ok(()));
        assert_eq!(check(writes("c", ["a", "\0"])), Ok(()));
        for narrower in [writes("y", ["b", "d"]), writes("x", ["c", "d"]), writes("x", ["b", "c"])] {
            assert!(check(narrower).is_err_and(|how| how.contains("waits")));
        }
    }
}
