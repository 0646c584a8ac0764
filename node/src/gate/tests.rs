//! Tests which calls must wait while a long command is being applied, when the driver can offer only a preview (a
//! partial state).
use std::{
    collections::VecDeque,
    pin::pin,
    task::{Context, Poll, Waker},
};

use detcd_core::{
    limits::WAITING_WRITES_BYTES_MAX,
    long_work::Preview,
    mvcc::KeyRange,
    proto::{
        authpb::{Permission, permission},
        etcdserverpb as pb,
    },
    state_machine::{
        Response, StateMachine,
        auth::Login,
        command::{AuthChange, Delete, Header, LoggedCommand, Op, Txn},
    },
    types::{Index, LeaseId, Term},
};

use super::*;
use crate::shared::{
    inbox::{DriverInput, LeaseCall, Newest},
    testing,
    tokens::simple,
};

/// The keys of the leases 1 to 3, one for each. The user Ann may write only the first key. The test's long command
/// deletes the second key, and attaches a new key to lease 4.
const KEYS: [&str; 3] = ["own", "deleted", "foreign"];

fn apply(state: &mut StateMachine, command: Command) -> Response {
    let header = Header { caller: state.auth.root(), ..Header::default() };
    let logged = LoggedCommand { header, command: Ok(command) };
    state.apply(Index(state.applied().0 + 1), Term(1), logged, true).result.unwrap()
}

fn put(key: &'static str, lease: i64) -> Command {
    Command::Put(pb::PutRequest { key: key.into(), lease, ..Default::default() }.into())
}

fn with_users() -> StateMachine {
    let mut state = StateMachine::default();
    for (lease, key) in (1..).zip(KEYS) {
        apply(&mut state, Command::LeaseGrant { id: LeaseId(lease), ttl: 60, ttl_min: None });
        apply(&mut state, put(key, lease));
    }
    apply(&mut state, Command::LeaseGrant { id: LeaseId(4), ttl: 60, ttl_min: None });
    let mut change = |change| apply(&mut state, Command::Auth(change));
    for name in ["root", "ann"] {
        change(AuthChange::AddUser(pb::AuthUserAddRequest { name: name.into(), ..Default::default() }));
        change(AuthChange::AddRole(pb::AuthRoleAddRequest { name: name.into() }));
        change(AuthChange::GrantRole(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }));
    }
    let perm_type = permission::Type::Readwrite as i32;
    let perm = Some(Permission { perm_type, key: KEYS[0].into(), ..Default::default() });
    change(AuthChange::GrantPermission(pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm }));
    change(AuthChange::Enable);
    state
}

/// A member that learns of the user Ann's log-in, and of the test's long command, only when it makes a linearizable
/// read.
struct Member {
    gate: Gate,
    ann: Credentials,
    login: Arc<Login>,
    before: View,
    preview: Preview,
    after: View,
}

impl Member {
    fn new() -> Member {
        let mut state = with_users();
        let before = Arc::new(state.clone());
        let gate = Gate::new(testing::handle_of(testing::handle().status(), &state), &testing::host());
        let log_in = Command::LogIn { user: "ann".into(), secret: "secret".into() };
        let Response::LoggedIn(login) = apply(&mut state, log_in) else { panic!("a log-in returns itself") };
        let ann = Credentials { token: simple::token_of(&login).parse().ok(), certificate_name: None };
        let delete = Op::Delete(Delete { range: KeyRange::single(KEYS[1].into()), previous: false });
        let add = Op::Put(pb::PutRequest { key: "added".into(), lease: 4, ..Default::default() }.into());
        let long = Command::Txn(Txn { success: vec![delete, add], ..Txn::default() });
        let preview = Preview::new(&state, Term(1), &state.auth.root(), &long);
        apply(&mut state, long);
        Member { gate, ann, login, before, preview, after: Arc::new(state) }
    }

    /// Runs the call to completion, standing in for the driver. Returns the call's error, if any, and whether the call
    /// had to wait for the long command.
    fn run<T>(&self, call: impl Future<Output = Result<T, RequestError>>) -> (Option<RequestError>, bool) {
        let mut call = pin!(call);
        let mut cx = Context::from_waker(Waker::noop());
        let mut has_waited = false;
        loop {
            if let Poll::Ready(result) = call.as_mut().poll(&mut cx) {
                return (result.err(), has_waited);
            }
            let mut inputs = VecDeque::new();
            self.gate.handle.drain(&mut cx, &mut inputs);
            let lags = self.gate.identify(&self.before.auth, &self.ann).is_err();
            match inputs.pop_front() {
                Some(DriverInput::View { reply }) if lags => drop(reply.send(Ok(Newest::Whole(self.before.clone())))),
                Some(DriverInput::View { reply } | DriverInput::Read { reply }) => {
                    self.gate.handle.issuer.simple.add(self.login.clone(), Duration::ZERO);
                    drop(reply.send(Ok(Newest::Preview(self.preview.clone()))));
                }
                Some(DriverInput::WholeView { reply }) => has_waited = reply.send(Ok(self.after.clone())).is_ok(),
                _ => panic!("the call waits for no view"),
            }
        }
    }
}

/// The expected result of `run` for each of the four leases.
const EXPECTED: [(Option<RequestError>, bool); 4] = [
    (None, false),
    (None, true),
    (Some(RequestError::PermissionDenied), true),
    (Some(RequestError::PermissionDenied), true),
];

#[test]
fn a_renewal_waits_for_a_long_command_only_if_the_preview_denies_it() {
    for has_caught_up in [false, true] {
        let renew = |lease| {
            let member = Member::new();
            if has_caught_up {
                member.gate.handle.set_caught_up();
            }
            member.run(member.gate.admit_lease_call(&member.ann, LeaseId(lease), LeaseCall::KeepAlive))
        };
        assert_eq!([1, 2, 3, 4].map(renew), EXPECTED, "has caught up: {has_caught_up}");
    }
}

#[test]
fn a_put_with_a_new_token_waits_for_a_long_command_only_if_the_preview_denies_it() {
    let admit = |lease| {
        let member = Member::new();
        member.run(member.gate.admit(&member.ann, put(KEYS[0], lease)))
    };
    // Lease 4 is left out, because a put with that lease is denied later, when it is applied.
    assert_eq!([1, 2, 3].map(admit), EXPECTED[..3]);
}

#[test]
fn a_log_in_does_not_wait_for_a_long_command() {
    let member = Member::new();
    assert_eq!(member.run(member.gate.current_auth()), (None, false));
}

#[test]
fn a_revocation_without_the_right_to_its_lease_does_not_reach_the_log() {
    let member = Member::new();
    member.gate.handle.set_caught_up();
    member.gate.handle.issuer.simple.add(member.login.clone(), Duration::ZERO);
    let admit = |lease| member.run(member.gate.admit(&member.ann, Command::LeaseRevoke { id: LeaseId(lease) }));
    assert_eq!([1, 2, 3, 4].map(admit), EXPECTED);
}

#[test]
fn a_large_transaction_is_admitted_by_its_keys_alone() {
    let admit = |key: &'static str| {
        let member = Member::new();
        let put = Op::Put(pb::PutRequest { key: key.into(), lease: 3, ..Default::default() }.into());
        let txn = Txn { success: vec![put; STEP_WORK_MAX + 1], ..Txn::default() };
        member.run(member.gate.admit(&member.ann, Command::Txn(txn)))
    };
    assert_eq!([KEYS[0], KEYS[2]].map(admit), [(None, false), (Some(RequestError::PermissionDenied), false)]);
}

#[tokio::test]
async fn callers_without_a_log_in_cannot_fill_the_users_queue_for_decoding() {
    let Member { gate, ann, login, .. } = Member::new();
    gate.handle.issuer.simple.add(login, Duration::ZERO);
    let nobody = Credentials::default();
    let forger = Credentials { token: "forged.1".parse().ok(), certificate_name: None };
    let _permit = gate.wait_to_decode(&nobody, WAITING_WRITES_BYTES_MAX).await.unwrap();
    let mut waiting = pin!(gate.wait_to_decode(&forger, WAITING_WRITES_BYTES_MAX));
    assert!(futures::poll!(&mut waiting).is_pending());
    assert_eq!(gate.wait_to_decode(&nobody, 1).await.err(), Some(RequestError::TooManyRequests));
    assert!(gate.wait_to_decode(&ann, WAITING_WRITES_BYTES_MAX).await.is_ok());
}

#[test]
fn a_read_that_is_repeated_for_a_new_leader_does_not_get_the_whole_time_again() {
    let host = Host { clock: Arc::new(testing::TimesOut), ..testing::host() };
    let gate = Gate::new(testing::handle(), &host);
    let mut cx = Context::from_waker(Waker::noop());
    let mut read = pin!(gate.current_auth());
    assert!(read.as_mut().poll(&mut cx).is_pending());
    let mut inputs = VecDeque::new();
    gate.handle.drain(&mut cx, &mut inputs);
    let Some(DriverInput::Read { reply }) = inputs.pop_front() else { panic!("the call asks for a read") };
    drop(reply.send(Err(RequestError::LeaderChanged)));
    assert!(matches!(read.poll(&mut cx), Poll::Ready(Err(RequestError::Timeout))));
}
