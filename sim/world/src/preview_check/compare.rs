//! Compares a preview with the state machine at the same index. An error says how they differ.
//!
//! Readers use a preview outside the replica's steps, where their reads cannot be observed. This module therefore reads
//! everything that the preview can serve, whether or not a client asks for it.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
};

use bytes::Bytes;
use detcd_core::{
    image,
    long_work::Preview,
    mvcc::{KeyRange, RangeEnd, RangeOptions},
    replica::Answer,
    state_machine::{
        AppliedEntry, OpResponse, Response, StateMachine,
        auth::Action,
        command::{Caller, Compare, Op, Range, Relation, Target, Txn},
    },
    types::Revision,
};

pub fn write(previewed: &Answer, applied: AppliedEntry) -> Result<(), String> {
    same("the revision of the answer", previewed.revision, applied.revision)?;
    same("the answer", previewed.result.clone().map(completed), applied.result.map(completed))
}

/// Checks that all reads give the same result in `preview` and in `state`. `before` is the revision before the long
/// command (the slow write that is being previewed).
pub fn reads(preview: &Preview, state: &StateMachine, before: Revision) -> Result<(), String> {
    let view = preview.view(Action::Inspect).expect("the status of a member waits for no long command");
    status(&view, state)?;
    leases(preview, state)?;
    // Collect the keys that the preview or the state machine has changed. For each key, note the revisions at which its
    // value may change.
    let mut changed = BTreeMap::new();
    for record in [&view.store, &state.store].into_iter().flat_map(|store| store.history(Revision(before.0 + 1))) {
        changed.entry(record.key()).or_insert_with(|| BTreeSet::from([before])).insert(record.modified());
    }
    // Cover the whole key space. For each changed key, read the key alone, the range of unchanged keys before it, and
    // that range together with the key.
    let now = BTreeSet::from([Revision(0)]);
    let mut start = Bytes::from_static(&[0]);
    for (key, revisions) in changed {
        let next = Bytes::from([key, &[0]].concat());
        let key = Bytes::copy_from_slice(key);
        keys(preview, state, KeyRange::single(key.clone()), &(&revisions | &now))?;
        for end in [key, next.clone()] {
            keys(preview, state, KeyRange { start: start.clone(), end: RangeEnd::Before(end) }, &now)?;
        }
        start = next;
    }
    keys(preview, state, KeyRange { start, end: RangeEnd::Unbounded }, &now)
}

fn status(view: &StateMachine, state: &StateMachine) -> Result<(), String> {
    same("the index", view.applied(), state.applied())?;
    same("the revision", view.store.revision(), state.store.revision())?;
    same("the compacted revision", view.store.compacted(), state.store.compacted())?;
    same("the membership", &view.membership, &state.membership)?;
    same("the list of alarms", Vec::from_iter(view.alarms.iter()), Vec::from_iter(state.alarms.iter()))?;
    same("the cluster version", &view.cluster_version, &state.cluster_version)?;
    same("the downgrade", view.downgrade, state.downgrade)?;
    same("the image of users and roles", image::to_bytes(&view.auth), image::to_bytes(&state.auth))
}

/// Compares the leases. The preview may deny access to a lease even though the state machine permits it, because after
/// a denial the member checks the state machine, too.
fn leases(preview: &Preview, state: &StateMachine) -> Result<(), String> {
    let ids = |state: &StateMachine| Vec::from_iter(state.leases.iter().map(|(id, _)| id));
    if let Some(view) = preview.view(Action::ListLeases) {
        same("the list of leases", ids(&view), ids(state))?;
    }
    for user in state.auth.user_names() {
        let caller = Caller { user, auth_revision: state.auth.revision() };
        for action in ids(state).into_iter().map(Action::RenewLease).chain([Action::ListLeases]) {
            let permits = |state: &StateMachine| state.auth.permit(&state.leases, &caller, action).is_ok();
            if !permits(state) && preview.view(action).is_some_and(|view| permits(&view)) {
                return Err(format!("only the preview permits {action:?} to the user {:?}", caller.user));
            }
        }
    }
    Ok(())
}

/// Asks the preview for a view of this range in four ways: for a read, for a transaction's compare, and for a read in
/// each of a transaction's two branches.
pub fn views(preview: &Preview, range: &KeyRange) -> [Option<Arc<StateMachine>>; 4] {
    let compare = Compare { range: range.clone(), relation: Relation::Equal, target: Target::Version(0) };
    let read = Range { range: range.clone(), options: RangeOptions::default(), keys_only: false, serializable: false };
    let ops = vec![Op::Range(Box::new(read))];
    let compares = Txn { compare: vec![compare], ..Txn::default() };
    let succeeds = Txn { success: ops.clone(), ..Txn::default() };
    let fails = Txn { failure: ops, ..Txn::default() };
    [Action::Read(range), Action::Txn(&compares), Action::Txn(&succeeds), Action::Txn(&fails)]
        .map(|action| preview.view(action))
}

/// Compares the records in `range` at each of the `revisions`. Does nothing if the preview cannot serve any kind of
/// read of this range.
fn keys(
    preview: &Preview,
    state: &StateMachine,
    range: KeyRange,
    revisions: &BTreeSet<Revision>,
) -> Result<(), String> {
    let Some(view) = views(preview, &range).into_iter().flatten().next() else { return Ok(()) };
    revisions.iter().try_for_each(|&revision| {
        let options = RangeOptions { revision, ..RangeOptions::default() };
        same("the result", view.store.range(&range, &options), state.store.range(&range, &options))
            .map_err(|how| format!("for a read of {range:?} at revision {revision}, {how}"))
    })
}

/// Returns the response as a client would get it, with all deferred parts evaluated. Responses must be compared in this
/// form, because the choice of parts to defer depends on an estimate that may differ in a preview.
fn completed(response: Response) -> Response {
    match response {
        Response::DeferredTxn(txn) => completed(txn.answer()),
        Response::DeferredRange(range) => Response::Range { result: range.read(), keys_only: range.keys_only() },
        Response::Txn { succeeded, responses } => {
            let responses = responses.into_iter().map(|op| OpResponse { response: completed(op.response), ..op });
            Response::Txn { succeeded, responses: responses.collect() }
        }
        response => response,
    }
}

fn same<T: PartialEq + Debug>(subject: &str, previewed: T, applied: T) -> Result<(), String> {
    if previewed == applied {
        return Ok(());
    }
    Err(format!("{subject} is {previewed:?} in the preview, but {applied:?} in the state machine"))
}

#[cfg(test)]
mod tests {
    use detcd_core::{
        proto::etcdserverpb as pb,
        state_machine::command::{AuthChange, Command, Delete, Header, LoggedCommand},
        types::{Index, LeaseId, Term},
    };

    use super::*;

    const TERM: Term = Term(1);

    fn put(key: &'static str, lease: i64) -> Command {
        let put = pb::PutRequest { key: key.into(), lease, prev_kv: true, ..Default::default() };
        Command::Txn(Txn { success: vec![Op::Put(put.into())], ..Txn::default() })
    }

    fn delete(key: &'static str) -> Command {
        Command::Delete(Delete { range: KeyRange::single(key.into()), previous: false })
    }

    fn logged(state: &StateMachine, command: Command) -> LoggedCommand {
        LoggedCommand { header: Header { caller: state.auth.root(), ..Header::default() }, command: Ok(command) }
    }

    fn apply(state: &mut StateMachine, command: Command) -> AppliedEntry {
        state.apply(Index(state.applied().0 + 1), TERM, logged(state, command), true)
    }

    /// Returns a preview of the command `previewed`, and a state machine that has applied the command `applied`. Both
    /// begin at revision 3, with the keys a and b and an empty lease 1.
    fn pair(changes: Vec<AuthChange>, previewed: Command, applied: Command) -> (Preview, StateMachine) {
        let mut state = StateMachine::default();
        let data = [Command::LeaseGrant { id: LeaseId(1), ttl: 9, ttl_min: None }, put("a", 0), put("b", 0)];
        for command in data.into_iter().chain(changes.into_iter().map(Command::Auth)) {
            apply(&mut state, command).result.unwrap();
        }
        let preview = Preview::new(&state, TERM, &state.auth.root(), &previewed);
        apply(&mut state, applied);
        (preview, state)
    }

    #[test]
    fn a_preview_that_could_give_a_wrong_answer_to_a_read_is_found() {
        for (previewed, applied, words) in [
            (delete("a"), delete("b"), "for a read of"),
            (put("c", 0), put("d", 0), "for a read of"),
            (delete("x"), delete("a"), "the revision is"),
            (delete("x"), Command::LeaseRevoke { id: LeaseId(1) }, "the list of leases"),
        ] {
            let (right, _) = pair(Vec::new(), applied.clone(), applied.clone());
            let (wrong, state) = pair(Vec::new(), previewed, applied);
            assert_eq!(reads(&right, &state, Revision(3)), Ok(()));
            let difference = reads(&wrong, &state, Revision(3)).unwrap_err();
            assert!(difference.contains(words), "{difference}");
        }
    }

    #[test]
    fn a_preview_that_permits_too_much_is_found() {
        let add = |name: &str| AuthChange::AddUser(pb::AuthUserAddRequest { name: name.into(), ..Default::default() });
        let grant = AuthChange::GrantRole(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() });
        let (preview, state) = pair(vec![add("root"), grant, add("ann"), AuthChange::Enable], put("a", 0), put("a", 1));
        let difference = reads(&preview, &state, Revision(3)).unwrap_err();
        assert!(difference.starts_with("only the preview permits RenewLease"), "{difference}");
    }

    #[test]
    fn a_wrong_answer_to_a_write_is_found() {
        for (key, is_right) in [("b", false), ("c", true)] {
            let (mut preview, mut state) = pair(Vec::new(), delete("a"), delete("b"));
            let applied = apply(&mut state, put(key, 0));
            let previewed = preview.apply(state.applied(), TERM, logged(&state, put(key, 0)), true).unwrap();
            let answer = Answer { result: previewed.result, revision: previewed.revision, term: TERM };
            assert_eq!(write(&answer, applied).is_ok(), is_right, "{key}");
        }
    }
}
