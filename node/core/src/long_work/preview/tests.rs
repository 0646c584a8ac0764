use bytes::Bytes;
use proptest::{bool::weighted, collection::vec, prelude::*, test_runner::RngSeed};

use super::*;
use crate::{
    mvcc::{KeyRange, RangeOptions},
    proto::{authpb::Permission, etcdserverpb as pb},
    state_machine::{
        OpResponse, Response,
        alarms::{Alarm, AlarmKind},
        auth::tests::with_roles,
        command::{Compare, Delete, Header, Range, Relation, Target},
    },
    types::{MemberId, Revision},
};

const TERM: Term = Term(1);
const KEYS: u8 = 8;

fn key(number: u8) -> Bytes {
    vec![number].into()
}

fn plain_put(number: u8, lease: i64) -> Put {
    pb::PutRequest { key: key(number), lease, ..Default::default() }.into()
}

fn range() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        (1..=KEYS).prop_map(|start| KeyRange::single(key(start))),
        (1..=KEYS, 0..=KEYS).prop_map(|(start, end)| KeyRange::new(key(start), key(end))),
    ]
}

fn put() -> impl Strategy<Value = Put> {
    (1..=KEYS, 0..3i64, [weighted(0.15); 3]).prop_map(|(number, lease, [previous, ignore_value, ignore_lease])| Put {
        previous,
        ignore_value,
        ignore_lease,
        ..plain_put(number, lease)
    })
}

fn delete() -> impl Strategy<Value = Delete> {
    range().prop_map(|range| Delete { range, previous: true })
}

fn txn_of(op: BoxedStrategy<Op>) -> impl Strategy<Value = Txn> {
    let compare = |(range, version)| Compare { range, relation: Relation::Less, target: Target::Version(version) };
    let parts = (vec((range(), 1..3i64).prop_map(compare), 0..3), vec(op.clone(), 0..4), vec(op, 0..2));
    parts.prop_map(|(compare, success, failure)| Txn { compare, success, failure })
}

fn command_with_preview() -> impl Strategy<Value = Command> {
    let read = (range(), prop_oneof![Just(0), 0..12i64]).prop_map(|(range, revision)| {
        let options = RangeOptions { revision: Revision(revision), ..RangeOptions::default() };
        Op::Range(Box::new(Range { range, options, keys_only: false, serializable: false }))
    });
    let op = prop_oneof![put().prop_map(Op::Put), delete().prop_map(Op::Delete), read].boxed();
    prop_oneof![
        3 => txn_of(prop_oneof![4 => op.clone(), 1 => txn_of(op).prop_map(Op::Txn)].boxed()).prop_map(Command::Txn),
        1 => delete().prop_map(Command::Delete),
        1 => (1..3i64).prop_map(|id| Command::LeaseRevoke { id: LeaseId(id) }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![4 => put().prop_map(Command::Put), 4 => command_with_preview(), 1 => (1..3i64).prop_map(grant)]
}

fn grant(id: i64) -> Command {
    Command::LeaseGrant { id: LeaseId(id), ttl: 9, ttl_min: None }
}

/// Reads a deferred range at once, so that responses can be compared. Whether a range is deferred depends on an
/// estimate, which differs in a preview.
fn read_now(response: Response) -> Response {
    match response {
        Response::DeferredRange(range) => Response::Range { result: range.read(), keys_only: range.keys_only() },
        Response::Txn { succeeded, responses } => {
            let responses = responses.into_iter().map(|op| OpResponse { response: read_now(op.response), ..op });
            Response::Txn { succeeded, responses: responses.collect() }
        }
        response => response,
    }
}

/// A state machine with leases 1 and 2, in which the user `ann` may read and write the keys below 6.
struct Member(StateMachine);

impl Member {
    fn with(puts: impl IntoIterator<Item = Put>) -> Member {
        let auth = with_roles(&[vec![Permission { perm_type: 2, key: key(1), range_end: key(6) }]]);
        let mut member = Member(StateMachine::default());
        member.0.auth = Arc::new(auth);
        for command in [1, 2].map(grant).into_iter().chain(puts.into_iter().map(Command::Put)) {
            member.apply(command, true);
        }
        member
    }

    fn next(&self) -> Index {
        Index(self.0.applied().0 + 1)
    }

    fn caller(&self, is_root: bool) -> Caller {
        if is_root { self.0.auth.root() } else { Caller { user: "ann".into(), ..self.0.auth.root() } }
    }

    fn logged(&self, command: Command, is_root: bool) -> LoggedCommand {
        LoggedCommand { header: Header { caller: self.caller(is_root), ..Header::default() }, command: Ok(command) }
    }

    fn apply(&mut self, command: Command, is_root: bool) -> AppliedEntry {
        self.0.apply(self.next(), TERM, self.logged(command, is_root), true)
    }

    fn apply_long(&mut self, command: Command, is_root: bool) -> Preview {
        let preview = Preview::new(&self.0, TERM, &self.caller(is_root), &command);
        self.apply(command, is_root);
        self.compare(&preview);
        preview
    }

    /// If the preview accepts the command, applies it to the state machine too and compares the results.
    fn passes(&mut self, preview: &mut Preview, command: Command, is_root: bool) -> bool {
        let logged = self.logged(command.clone(), is_root);
        let Some(previewed) = preview.apply(self.next(), TERM, logged, true) else { return false };
        assert_eq!(previewed.result.map(read_now), self.apply(command, is_root).result.map(read_now));
        self.compare(preview);
        true
    }

    fn compare(&self, preview: &Preview) {
        let store = &self.0.store;
        assert_eq!(preview.state.store.revision(), store.revision());
        for renewal in [1, 2].map(LeaseId).map(Action::RenewLease) {
            let permits = |state: &StateMachine| state.auth.permit(&state.leases, &self.caller(false), renewal).is_ok();
            assert!(!permits(&preview.view(renewal).expect("a renewal does not wait")) || permits(&self.0));
        }
        for range in (1..=KEYS).map(key).map(KeyRange::single) {
            let Some(view) = preview.view(Action::Read(&range)) else { continue };
            for revision in (0..=store.revision().0).map(Revision) {
                let options = RangeOptions { revision, ..RangeOptions::default() };
                assert_eq!(view.store.range(&range, &options), store.range(&range, &options));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_preview_answers_as_the_state_machine_does_or_not_at_all(
        has_users in any::<bool>(),
        alarm in prop::option::weighted(0.1, 1..4),
        puts in vec(put(), 0..12),
        (long, is_root) in (command_with_preview(), weighted(0.8)),
        later in vec((command(), weighted(0.6)), 20),
    ) {
        let mut member = Member::with(puts);
        if !has_users {
            member.0.auth = Arc::default();
        }
        member.0.alarms.raise(Alarm { kind: alarm.map_or(AlarmKind::NONE, AlarmKind), member: MemberId(1) });
        let mut preview = member.apply_long(long, is_root);
        for (command, is_root) in later {
            member.passes(&mut preview, command, is_root);
        }
    }
}

#[test]
fn only_a_command_that_needs_the_footprint_waits() {
    let delete = |start, end| Delete { range: KeyRange::new(key(start), key(end)), previous: false };
    let with_previous = |number| Command::Put(Put { previous: true, ..plain_put(number, 0) });
    let revoke = |id| Command::LeaseRevoke { id: LeaseId(id) };
    for (command, passes) in [
        (Command::Put(plain_put(2, 1)), true),
        (with_previous(4), true),
        (with_previous(3), false),
        (Command::Delete(delete(1, 2)), true),
        (Command::Delete(delete(1, 3)), false),
        (grant(3), true),
        (revoke(2), true),
        (revoke(1), false),
        (Command::Compact { revision: Revision(2) }, false),
    ] {
        let mut member = Member::with([plain_put(2, 1), plain_put(4, 2)]);
        let mut preview = member.apply_long(Command::Delete(delete(2, 4)), true);
        assert_eq!(member.passes(&mut preview, command.clone(), false), passes, "{command:?}");
    }
}

#[test]
fn a_lease_that_is_granted_again_is_not_revoked_without_its_keys() {
    let revoke = Command::LeaseRevoke { id: LeaseId(1) };
    let mut member = Member::with([plain_put(2, 1)]);
    let mut preview = member.apply_long(revoke.clone(), true);
    let commands = [revoke.clone(), grant(1), Command::Put(plain_put(2, 1)), revoke];
    assert_eq!(commands.map(|command| member.passes(&mut preview, command, true)), [true, true, true, false]);
}

#[test]
fn one_forbidden_operation_among_thousands_keeps_the_revision() {
    const OPS: usize = 10_000;
    for (forbidden, revision) in [(0, 1), (OPS / 2, 1), (OPS - 1, 1), (OPS, 2)] {
        let failure = (0..OPS).map(|at| Op::Put(plain_put(if at == forbidden { 7 } else { 2 }, 0))).collect();
        let txn = Txn { success: vec![Op::Put(plain_put(1, 0))], failure, ..Txn::default() };
        let preview = Member::with([]).apply_long(Command::Txn(txn), false);
        assert_eq!(preview.state.store.revision(), Revision(revision), "{forbidden}");
    }
}

#[test]
fn a_key_that_stands_for_others_stays_with_its_lease() {
    let success = [2, 7, 8].map(|number| Op::Put(plain_put(number, 1))).into();
    let mut member = Member::with([plain_put(7, 1)]);
    let mut preview = member.apply_long(Command::Txn(Txn { success, ..Txn::default() }), true);
    let view = preview.view(Action::RenewLease(LeaseId(1))).unwrap();
    assert!(view.leases.get(LeaseId(1)).unwrap().keys.iter().map(|key| key[0]).eq([2, 7]));
    assert!(member.passes(&mut preview, Command::Put(plain_put(7, 0)), true));
    assert!(!member.passes(&mut preview, Command::Put(plain_put(3, 1)), false), "Ann may not write key 8");
}
