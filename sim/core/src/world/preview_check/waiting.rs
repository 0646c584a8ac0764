//! Checks that a read waits for a long command only if the command names one of its keys.
use bytes::Bytes;
use detcd_core::{
    long_work::Preview,
    mvcc::{KeyRange, RangeEnd},
    state_machine::{
        StateMachine,
        command::{Command, Op},
    },
};

use super::compare;

/// The keys that a command may write, in either branch. They are in the order of their starts.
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

/// Each gap between the `written` keys must be offered to all kinds of reads.
pub fn reads(preview: &Preview, written: &[KeyRange]) -> Result<(), String> {
    let offered = |gap: KeyRange| match gap.is_empty() || compare::views(preview, &gap).iter().all(Option::is_some) {
        true => Ok(()),
        false => Err(format!("a read of {gap:?} waits, although the long command writes none of these keys")),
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

#[cfg(test)]
mod tests {
    use detcd_core::{
        proto::etcdserverpb::PutRequest,
        state_machine::command::{Delete, Txn},
        types::Term,
    };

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
        let check = |command| reads(&preview, &written(&state, &command));
        assert_eq!(check(writes("x", ["b", "d"])), Ok(()));
        assert_eq!(check(writes("c", ["a", "\0"])), Ok(()));
        for narrower in [writes("y", ["b", "d"]), writes("x", ["c", "d"]), writes("x", ["b", "c"])] {
            assert!(check(narrower).is_err_and(|how| how.contains("waits")));
        }
    }
}
