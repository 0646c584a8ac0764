use std::collections::BTreeSet;

use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    alarms::{Alarm, AlarmKind},
    command::{Compare, Delete, Op, Put, Relation, Target, Txn},
    membership::{ConfChange, Member},
    *,
};
use crate::{
    mvcc::{RangeEnd, RangeOptions, SortTarget},
    types::MemberId,
};

fn put(key: &'static str, value: &'static str) -> Put {
    Put {
        key: key.into(),
        value: value.into(),
        lease: LeaseId(0),
        previous: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn delete(key: &'static str, end: RangeEnd) -> Delete {
    Delete { range: KeyRange { start: key.into(), end }, previous: false }
}

fn read(key: &'static str, revision: Revision) -> Op {
    Op::Range(Box::new(command::Range {
        range: KeyRange { start: key.into(), end: RangeEnd::Single },
        options: RangeOptions { revision, ..RangeOptions::default() },
        keys_only: false,
        serializable: false,
    }))
}

/// Applies commands in order to a new state machine. Returns it and the result of the last command.
fn run(commands: Vec<Command>) -> (StateMachine, AppliedEntry) {
    let mut state_machine = StateMachine::default();
    let mut last = None;
    for (n, command) in commands.into_iter().enumerate() {
        let logged = LoggedCommand::decode(command.encode().with_header(RequestId(n as u64 + 1).into())).unwrap();
        let outcome = state_machine.apply(Index(n as u64 + 1), Term(1), logged, true);
        state_machine.store.check();
        last = Some(outcome);
    }
    (state_machine, last.expect("at least one command"))
}

fn value(state_machine: &StateMachine, key: &str) -> Option<Bytes> {
    state_machine.store.get(key.as_bytes()).map(|record| record.value_bytes())
}

#[test]
fn a_put_after_a_deletion_in_one_transaction_creates_the_key_again() {
    let txn =
        Txn { success: vec![Op::Delete(delete("b", RangeEnd::Unbounded)), Op::Put(put("c", "new"))], ..Txn::default() };
    let (state_machine, _) = run(vec![Command::Put(put("c", "old")), Command::Txn(txn)]);
    let record = state_machine.store.get(b"c").unwrap();
    assert_eq!((record.version(), record.created(), record.value_bytes()), (1, Revision(3), "new".into()));
}

#[test]
fn ignore_value_fails_if_the_same_transaction_deleted_the_key() {
    let again = Put { ignore_value: true, value: Bytes::new(), ..put("c", "") };
    let mut ops = vec![Op::Delete(delete("b", RangeEnd::Unbounded)), Op::Put(again)];
    let run_txn = |ops: &Vec<Op>| {
        let txn = Txn { success: ops.clone(), ..Txn::default() };
        let (state_machine, outcome) = run(vec![Command::Put(put("c", "old")), Command::Txn(txn)]);
        assert_eq!(value(&state_machine, "c"), Some("old".into()));
        assert_eq!(state_machine.store.revision(), Revision(2));
        outcome.result
    };
    assert_eq!(run_txn(&ops), Err(RequestError::KeyNotFound));
    // etcd checks all operations before it executes the first one.
    ops.push(read("c", Revision(99)));
    assert_eq!(run_txn(&ops), Err(RequestError::FutureRevision));
}

/// The put refers to both a missing lease and a missing key. On its own it reports the missing lease, but inside a
/// transaction it reports the missing key. This matches etcd 3.6.
#[test]
fn a_missing_lease_counts_before_a_missing_key_unless_in_a_transaction() {
    let put = Put { ignore_value: true, lease: LeaseId(5), ..put("a", "") };
    assert_eq!(run(vec![Command::Put(put.clone())]).1.result, Err(RequestError::LeaseNotFound));
    let txn = Txn { success: vec![Op::Put(put)], ..Txn::default() };
    assert_eq!(run(vec![Command::Txn(txn)]).1.result, Err(RequestError::KeyNotFound));
}

#[test]
fn a_missing_key_compares_as_zero_and_never_matches_a_value() {
    #[track_caller]
    fn check(key: &'static str, end: RangeEnd, relation: Relation, target: Target, expected: bool) {
        let compare = Compare { range: KeyRange { start: key.into(), end }, relation, target };
        let txn = Txn { compare: vec![compare], ..Txn::default() };
        let (_, outcome) = run(vec![
            Command::Put(put("a", "1")),
            Command::Put(put("b", "2")),
            Command::Put(put("b", "3")),
            Command::Txn(txn),
        ]);
        let Ok(Response::Txn { succeeded, .. }) = outcome.result else { panic!("{outcome:?}") };
        assert_eq!(succeeded, expected);
    }
    use Relation::*;
    use Target::*;
    check("a", RangeEnd::Single, Equal, Version(1), true);
    check("b", RangeEnd::Single, Equal, Created(3), true);
    check("b", RangeEnd::Single, Equal, Modified(4), true);
    check("b", RangeEnd::Single, Greater, Value("2".into()), true);
    check("x", RangeEnd::Single, Equal, Version(0), true);
    check("x", RangeEnd::Single, NotEqual, Value("1".into()), false);
    check("a", RangeEnd::Before("c".into()), Less, Modified(5), true);
    check("a", RangeEnd::Before("c".into()), Equal, Version(1), false); // All keys must satisfy the compare.
    check("x", RangeEnd::Unbounded, Equal, Lease(0), true); // An empty range counts as a missing key.
}

#[test]
fn operations_see_earlier_writes_of_their_transaction_and_share_a_revision() {
    let read = |key| read(key, Revision(0));
    let nested = Txn { success: vec![Op::Put(put("b", "2")), read("a")], ..Txn::default() };
    let txn = Txn { success: vec![read("a"), Op::Put(put("a", "1")), Op::Txn(nested)], ..Txn::default() };
    let (state_machine, outcome) = run(vec![Command::Txn(txn)]);
    let Ok(Response::Txn { responses, .. }) = outcome.result else { panic!() };
    assert_eq!(responses.iter().map(|r| r.revision.0).collect::<Vec<_>>(), [1, 2, 2]);
    let Response::Txn { responses: inner, .. } = &responses[2].response else { panic!() };
    let Response::Range { result, .. } = &inner[1].response else { panic!() };
    assert_eq!(result.records[0].value_bytes(), "1");
    assert_eq!(outcome.changes.len(), 2);
    assert_eq!(state_machine.store.revision(), Revision(2));
}

#[test]
fn a_long_range_in_a_transaction_is_read_later_as_it_was_at_its_place() {
    let keys = ["a", "b", "c", "d", "e", "f"];
    let range = KeyRange::new("a".into(), "z".into());
    let read = Op::Range(Box::new(command::Range {
        range: range.clone(),
        options: Default::default(),
        keys_only: false,
        serializable: false,
    }));
    let delete = Op::Delete(command::Delete { range, previous: false });
    let success = keys.iter().map(|key| Op::Put(put(key, "1"))).chain([read, delete]).collect();
    let (state_machine, outcome) = run(vec![Command::Txn(Txn { success, ..Txn::default() })]);
    assert_eq!(state_machine.store.live_keys(), 0);
    let Ok(Response::Txn { responses, .. }) = outcome.result else { panic!() };
    let Response::DeferredRange(range) = &responses[keys.len()].response else { panic!() };
    assert!(range.read().records.iter().map(Record::key).eq(keys.map(str::as_bytes)));
}

#[test]
fn a_very_large_transaction_with_ranges_is_answered_later_as_it_would_be_at_once() {
    let pair = |at: usize| [Op::Put(put(["a", "b"][at % 2], "new")), read("b", Revision(0))];
    let txn = Txn { success: (0..STEP_WORK_MAX).flat_map(pair).collect(), ..Txn::default() };
    let first = Command::Put(put("b", "old"));
    let (mut at_once, _) = run(vec![first.clone()]);
    let expected = at_once.txn(&txn, true, &mut Vec::new()).unwrap();
    let (later, outcome) = run(vec![first, Command::Txn(txn)]);
    let Ok(Response::DeferredTxn(deferred)) = outcome.result else { panic!() };
    assert_eq!(deferred.answer(), expected);
    assert!(later.store.history(Revision(0)).eq(at_once.store.history(Revision(0))));
}

#[test]
fn the_work_of_a_very_large_transaction_includes_the_keys_that_it_may_delete() {
    let (state_machine, _) = run(["a", "b", "c"].map(|key| Command::Put(put(key, ""))).into());
    let work_with = |last| {
        let success = std::iter::repeat_n(Op::Put(put("x", "")), STEP_WORK_MAX).chain([last]).collect();
        state_machine.work(&Command::Txn(Txn { success, ..Txn::default() }), false)
    };
    let of_puts = work_with(Op::Put(put("y", "")));
    assert_eq!(work_with(Op::Delete(delete("a", RangeEnd::Unbounded))), of_puts + 3 * crate::limits::WRITE_WORK);
}

#[test]
fn a_few_keys_are_much_work_if_they_are_long_and_deleted_or_sorted_by_long_values() {
    for (bytes, is_much) in [(100, false), (1 << 20, true)] {
        let id = LeaseId(7);
        let long = |byte| Bytes::from(vec![byte; bytes]);
        let leased = |byte| Command::Put(Put { key: long(byte), value: long(0), lease: id, ..put("", "") });
        let (state, _) = run(vec![Command::LeaseGrant { id, ttl: 5, ttl_min: None }, leased(b'a'), leased(b'b')]);
        let all = delete("a", RangeEnd::Unbounded);
        let cost = |target| state.store.range_cost(&all.range, &RangeOptions { target, ..RangeOptions::default() });
        assert_eq!(cost(SortTarget::Value) > STEP_WORK_MAX, is_much);
        assert_eq!(cost(SortTarget::Created), 2);
        let nested = Op::Txn(Txn { failure: vec![Op::Delete(all.clone())], ..Txn::default() });
        let txn = Txn { success: vec![nested], ..Txn::default() };
        for command in [Command::Delete(all), Command::Txn(txn), Command::LeaseRevoke { id }] {
            assert_eq!(state.work(&command, false) > STEP_WORK_MAX, is_much, "{command:?}");
        }
    }
}

#[test]
fn a_revocation_spares_a_key_that_etcd_has_left_with_the_id_of_its_lease() {
    let leased = |key| Command::Put(Put { lease: LeaseId(7), ..put(key, "x") });
    let (mut state_machine, _) =
        run(vec![Command::LeaseGrant { id: LeaseId(7), ttl: 5, ttl_min: None }, leased("a"), leased("m"), leased("z")]);
    state_machine.leases.move_key(b"m", LeaseId(7), LeaseId(0));
    let mut changes = Vec::new();
    state_machine.revoke(LeaseId(7), &mut changes).unwrap();
    assert!(changes.iter().map(Record::key).eq([b"a", b"z"]));
}

#[test]
fn a_revocation_spares_the_keys_between_those_of_its_lease_however_many_they_are() {
    for between in [1, 3 * SEARCH_COST] {
        let leased = |key| Command::Put(Put { lease: LeaseId(7), ..put(key, "x") });
        let others = (0..between).map(|number| Command::Put(Put { key: format!("m{number}").into(), ..put("m", "x") }));
        let commands = [Command::LeaseGrant { id: LeaseId(7), ttl: 5, ttl_min: None }, leased("a"), leased("z")]
            .into_iter()
            .chain(others);
        let (state_machine, outcome) = run(commands.chain([Command::LeaseRevoke { id: LeaseId(7) }]).collect());
        assert!(outcome.changes.iter().map(Record::key).eq([b"a", b"z"]));
        assert_eq!(state_machine.store.live_keys(), between);
    }
}

#[test]
fn revoking_a_lease_deletes_its_keys_in_one_revision() {
    let leased = |key| Command::Put(Put { lease: LeaseId(-7), ..put(key, "x") });
    let (state_machine, outcome) = run(vec![
        Command::LeaseGrant { id: LeaseId(-7), ttl: 5, ttl_min: None },
        leased("b"),
        leased("a"),
        Command::Put(put("b", "free")), // A put without a lease detaches the key.
        leased("c"),
        Command::LeaseRevoke { id: LeaseId(-7) },
    ]);
    let deleted: Vec<_> = outcome.changes.iter().map(|record| record.key()).collect();
    assert_eq!(deleted, [b"a", b"c"]);
    assert_eq!(value(&state_machine, "b"), Some("free".into()));
    assert_eq!(state_machine.store.revision(), Revision(6));
    let (_, outcome) = run(vec![leased("a")]);
    assert_eq!(outcome.result, Err(RequestError::LeaseNotFound));
}

#[test]
fn digests_are_equal_only_for_equal_histories() {
    let script = |last: &'static str| run(vec![Command::Put(put("a", "1")), Command::Put(put("a", last))]).0.digest();
    assert_eq!(script("2"), script("2"));
    assert_ne!(script("2"), script("3"));
    let (failed, _) = run(vec![Command::Put(put("a", "1")), Command::Compact { revision: Revision(9) }]);
    let (other, _) = run(vec![Command::Put(put("a", "1")), Command::LeaseRevoke { id: LeaseId(1) }]);
    assert_ne!(failed.digest(), script("2"));
    assert_ne!(failed.digest(), StateMachine::default().digest());
    assert_ne!(other.digest(), StateMachine::default().digest());
}

#[test]
fn the_digest_covers_each_field_of_a_member() {
    let member = Member::initial("m1", vec!["http://m1:1".into()], "");
    let members = [
        Member { id: MemberId(9), ..member.clone() },
        Member { is_learner: true, ..member.clone() },
        Member { name: "m2".into(), ..member.clone() },
        Member { peer_urls: vec!["http://m2:1".into()], ..member.clone() },
        Member { client_urls: vec!["http://m1:2".into()], ..member.clone() },
        member,
    ];
    let digests = members.map(|member| {
        let mut state_machine = StateMachine::default();
        state_machine.apply_conf_change(Index(1), Term(1), ConfChange::Add(member), 1).unwrap();
        state_machine.digest().0
    });
    assert_eq!(BTreeSet::from(digests).len(), digests.len());
}

#[test]
fn the_shortest_ttl_of_a_lease_is_that_of_the_member_that_proposed_it() {
    for own in [1, 30] {
        let mut state = StateMachine::default();
        state.leases.set_ttl_min(own);
        let data = Command::LeaseGrant { id: LeaseId(7), ttl: 1, ttl_min: Some(8) }.encode();
        let logged = LoggedCommand::decode(data.with_header(RequestId(1).into())).unwrap();
        state.apply(Index(1), Term(1), logged, false);
        assert_eq!(state.leases.get(LeaseId(7)).map(|lease| lease.ttl), Some(8));
    }
}

#[test]
fn a_lease_has_a_shortest_and_a_longest_time_to_live() {
    let mut leases = Leases::default();
    leases.set_ttl_min(2);
    assert_eq!([-5, 1, 2, 3].map(|ttl| leases.grant(LeaseId(ttl - 9), ttl, None)), [Ok(2), Ok(2), Ok(2), Ok(3)]);
    assert_eq!(leases.grant(LeaseId(9), 9_000_000_000, None), Ok(9_000_000_000));
    assert_eq!(leases.grant(LeaseId(9), 9_000_000_001, None), Err(RequestError::LeaseTtlTooLarge));
    assert_eq!(leases.grant(LeaseId(9), 9, None), Err(RequestError::LeaseExists));
}

#[test]
fn an_alarm_forbids_what_it_would_make_worse() {
    #[track_caller]
    fn check(kind: AlarmKind, command: Command, expected: Result<(), RequestError>) {
        let alarm = Alarm { kind, member: MemberId(7) };
        let before = [Command::LeaseGrant { id: LeaseId(7), ttl: 5, ttl_min: None }, Command::RaiseAlarm(alarm)];
        let (_, applied) = run([&before[..], std::slice::from_ref(&command)].concat());
        assert_eq!(applied.result.map(drop), expected);
        let (_, applied) = run([&before[..], &[Command::DisarmAlarm(alarm), command]].concat());
        assert_eq!(applied.result.map(drop), Ok(()), "the alarm is disarmed");
    }
    let txn = |op| Command::Txn(Txn { failure: vec![op], ..Txn::default() });
    let nested = Op::Txn(Txn { success: vec![Op::Put(put("a", "1"))], ..Txn::default() });
    for adding in [
        Command::Put(put("a", "1")),
        txn(Op::Put(put("a", "1"))),
        txn(nested),
        Command::LeaseGrant { id: LeaseId(8), ttl: 5, ttl_min: None },
    ] {
        check(AlarmKind::NO_SPACE, adding.clone(), Err(RequestError::NoSpace));
        check(AlarmKind::CORRUPT, adding, Err(RequestError::Corrupt));
    }
    for other in [
        Command::Delete(delete("a", RangeEnd::Single)),
        txn(Op::Delete(delete("a", RangeEnd::Single))),
        Command::Compact { revision: Revision(1) },
        Command::LeaseRevoke { id: LeaseId(7) },
    ] {
        check(AlarmKind::NO_SPACE, other.clone(), Ok(()));
        check(AlarmKind::CORRUPT, other, Err(RequestError::Corrupt));
    }
    let checkpoint = Command::LeaseCheckpoint { remaining: vec![(LeaseId(7), 3)] };
    check(AlarmKind::CORRUPT, checkpoint, Ok(()));
}

fn op_with_leases() -> impl Strategy<Value = Op> {
    let key = || select(vec!["a", "b", "c", "d"]);
    let keeps = || prop::bool::weighted(0.1);
    let put = (key(), 0..3i64, any::<bool>(), keeps(), keeps());
    let put = put.prop_map(|(key, lease, previous, ignore_value, ignore_lease)| {
        Op::Put(Put { lease: LeaseId(lease), previous, ignore_value, ignore_lease, ..self::put(key, key) })
    });
    let end = select(vec![RangeEnd::Single, RangeEnd::Before("c".into()), RangeEnd::Unbounded]);
    let delete = (key(), end).prop_map(|(key, end)| Op::Delete(delete(key, end)));
    prop_oneof![4 => put, 1 => delete, 1 => key().prop_map(|key| read(key, Revision(0)))]
}

proptest! {
    #[test]
    fn a_transaction_has_the_same_effect_on_all_members(txns in vec(vec(op_with_leases(), 0..8), 1..8)) {
        let (first, _) = run([1, 2].map(|id| Command::LeaseGrant { id: LeaseId(id), ttl: 9, ttl_min: None }).into());
        let [mut answering, mut other] = [first.clone(), first];
        for success in txns {
            let txn = Txn { success, ..Txn::default() };
            let [mut expected, mut changes] = [Vec::new(), Vec::new()];
            prop_assert_eq!(other.txn(&txn, false, &mut changes).err(), answering.txn(&txn, true, &mut expected).err());
            prop_assert_eq!(changes, expected);
            prop_assert!(other.leases.iter().eq(answering.leases.iter()));
            for (id, lease) in other.leases.iter() {
                let mut cursor = other.store.cursor();
                let named = std::iter::from_fn(|| cursor.next_before(None)).filter(|record| record.lease() == id);
                prop_assert!(named.map(Record::key).eq(lease.keys.iter().map(|key| &key[..])));
            }
        }
    }
}
