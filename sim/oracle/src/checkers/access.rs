//! Callers get what their roles permit, and nothing else.
//!
//! How it checks: the model decides whether each call is permitted, in each state that its member had during the call.
//! - A write's log entry names the user whose token the write carried. The replay of the log decides whether it is
//!   permitted at that index, and `strict_serializability` compares the answer.
//! - A read of keys must be permitted in a state whose revision equals the revision in the answer. A list of a lease's
//!   keys must be permitted in a state in which the lease has these keys. Any other answer must be permitted in some
//!   state.
//! - A denial must be justified in some state. A member may forget a simple token when it restarts or installs a
//!   snapshot. As in etcd, it also rejects a token as invalid if it times out waiting for the log entry of the login.
//! - For a linearizable request, a state counts only if it includes everything that any member had applied before the
//!   call.
//! - A watch is authorized like a serializable read, when it is created. The `watch` checker verifies that its events
//!   are in its range. A restarted member that is still replaying its log may authorize a watch by outdated roles. Such
//!   a watch must get no events from after the roles changed, unless the member has reached a state in which
//!   authentication is off again.
//!
//! What it does not see: the expiry of tokens, certificates, and the operator's conf changes.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{
    Answer, Auth, Body, Event, Identity, Keys, Nanos, NodeNumber, OpId, Outcome, Range, Request, Stamped, Text, Token,
    Watched, WatcherId, node::NodeEvent,
};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
        log_replay::{AppliedWrite, LogReplay},
        member_pasts::MemberPasts,
        per_node::PerNode,
    },
};
use crate::{
    describe,
    model::{Credentials, Refusal, State, is_public, validity},
};

pub struct Access {
    signs_tokens: bool,
    /// The minimum time that a member waits for a login's log entry to be applied before it rejects the token, in
    /// simulated nanoseconds. The value allows for a clock that is off by a quarter.
    wait_ns: u64,
    now: Nanos,
    replay: LogReplay,
    /// The model's state after each log index, starting with index 0.
    states: Vec<State>,
    pasts: MemberPasts,
    members: PerNode<Member>,
    /// The logins that have returned a token, by the ids of their calls.
    logins: BTreeMap<u64, Login>,
    /// Calls that may still return or take effect.
    calls: BTreeMap<OpId, Call>,
    /// Requests for watches that have no answer yet.
    asked: BTreeMap<WatcherId, Call>,
    /// The watches that a member authorized by outdated roles. The number is the last revision that the watcher may
    /// see.
    outdated: BTreeMap<WatcherId, (Call, i64)>,
    /// One `(contender's key, user)` for each user that has called `Lock` or `Campaign` for that key.
    entrants: BTreeSet<(Text, Text)>,
    /// Maps each transaction that a member has proposed for a lock or an election to the contender's key.
    steps: BTreeMap<OpId, Text>,
}

#[derive(Default)]
struct Member {
    /// The sequence number of the event at which the member last started or installed a snapshot. It may have forgotten
    /// its simple tokens at that moment.
    forgot_at: u64,
    /// The last log index that any member had applied when this member started.
    index_at_start: usize,
}

#[derive(Clone)]
struct Login {
    /// The number of the event at which the login was called.
    called_at: u64,
    /// The last index at which the login may have taken effect.
    index: usize,
    /// The auth revisions at which the login may have taken effect.
    revisions: BTreeSet<u64>,
}

struct Call {
    node: NodeNumber,
    request: Request,
    token: Option<Token>,
    /// The login that issued the call's token. `None` if the token is forged, or is a near miss.
    login: Option<Login>,
    /// The sequence number and the time of the event with which the call began.
    called_at: (u64, Nanos),
    /// The position in [`MemberPasts`] of the Raft status that the member had when the call began.
    since: usize,
    /// The last index that any member had applied when the call began.
    index: usize,
}

/// A description of what the checker expected instead of the actual outcome.
type Expected = String;

impl Checker for Access {
    fn observe(&mut self, event: &Stamped) -> Finding {
        self.now = event.at;
        if let Some(entry) = self.replay.observe(event).map_err(Stop::into_undecided)? {
            self.states.push(self.replay.model.state().clone());
            let finding = entry.write.map_or(Ok(NOTHING), |write| self.applied(write));
            self.pasts.observe(event);
            return finding;
        }
        self.pasts.observe(event);
        match &event.event {
            Event::Call { op, node, request, token, .. } => {
                if let (Some(contender), Some(token)) = (request.entrant(), token) {
                    self.entrants.insert((contender.key(), token.user.clone()));
                }
                self.calls.insert(*op, self.call(event, *node, request.clone(), token));
            }
            Event::Return { op, outcome } => return self.returned(*op, outcome),
            Event::Watch { watcher, what } => return self.watched(event, *watcher, what),
            Event::OwnWrite { request, write: Request::Txn(txn), .. } => {
                self.steps.extend(txn.compares.first().map(|compare| (OpId(*request), compare.keys.start.clone())));
            }
            Event::Started { node, .. } => {
                self.members[*node] = Member { forgot_at: event.sequence, index_at_start: self.states.len() - 1 };
            }
            Event::Node { node, event: NodeEvent::SnapshotInstalled { .. } | NodeEvent::Repairing { .. } } => {
                self.members[*node].forgot_at = event.sequence;
            }
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl Access {
    pub fn new(config: &CheckerConfig) -> Access {
        let replay = LogReplay::new(config.model());
        Access {
            signs_tokens: config.signs_tokens,
            wait_ns: config.limits.request_timeout_ms * 750_000,
            now: Nanos(0),
            states: vec![replay.model.state().clone()],
            replay,
            pasts: MemberPasts::default(),
            members: PerNode::default(),
            logins: BTreeMap::new(),
            calls: BTreeMap::new(),
            asked: BTreeMap::new(),
            outdated: BTreeMap::new(),
            entrants: BTreeSet::new(),
            steps: BTreeMap::new(),
        }
    }

    fn call(&self, event: &Stamped, node: NodeNumber, request: Request, token: &Option<Token>) -> Call {
        let issued = token.as_ref().filter(|token| token.near_miss.is_none());
        let login = issued.and_then(|token| self.logins.get(&token.login)).cloned();
        let (since, index) = (self.pasts.now(node), self.states.len() - 1);
        Call { node, request, token: token.clone(), login, called_at: (event.sequence, event.at), since, index }
    }

    fn applied(&mut self, AppliedWrite { op, identity, .. }: AppliedWrite) -> Finding {
        let got = format!("an entry in the name of {}", describe::identity(identity.as_ref()));
        if let (Some(key), Some(Identity { user, .. })) = (self.steps.remove(&op), &identity)
            && !self.entrants.contains(&(key.clone(), user.clone()))
        {
            return Violation::new(format!("a write for the contender {key}"), "its caller's name", got).report();
        }
        let Some(call) = self.calls.remove(&op) else { return Ok(NOTHING) };
        let is_admitted = |(_, state): (usize, &State)| {
            self.callers(&call, state).contains(&Ok(identity.clone()))
                && self.replay.model.admits(&call.request, identity.as_ref(), state).is_ok()
        };
        if self.moments(&call, 0).any(is_admitted) {
            return Ok(CHECKED);
        }
        violation(format!("call {op}"), &call, self.expected(&call), got).about_call(op).report()
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome) -> Finding {
        if matches!(outcome, Outcome::Unknown(_)) {
            return Ok(NOTHING);
        }
        // A write that was applied has already been removed from `calls`.
        let Some(call) = self.calls.remove(&op) else { return Ok(NOTHING) };
        let checked = match outcome {
            Outcome::Ok(answer) => self.check_answer(&call, answer).map_err(|it| (it, describe::answer(answer))),
            Outcome::Failed(error) if let Some(refusal) = Refusal::of(error) => {
                self.check_refusal(&call, refusal).map_err(|expected| (expected, refusal.to_string()))
            }
            _ => return Ok(NOTHING),
        };
        if let (Request::Auth(login @ Auth::LogIn(..)), Outcome::Ok(_)) = (&call.request, outcome) {
            let accepting = self.states[call.index..].iter().filter(|state| state.users.read(login).is_ok());
            let revisions = accepting.map(|state| state.users.revision).collect();
            self.logins.insert(op.0, Login { called_at: call.called_at.0, index: self.states.len() - 1, revisions });
        }
        let Err((expected, got)) = checked else { return Ok(CHECKED) };
        violation(format!("call {op}"), &call, expected, got).about_call(op).report()
    }

    fn check_answer(&self, call: &Call, answer: &Answer) -> Result<(), Expected> {
        let has_told_keys = |state: &State| match (&call.request, &answer.body) {
            (Request::TimeToLive(asked), Body::TimeToLive { keys, .. }) if !keys.is_empty() => {
                let attached = self.replay.model.attached(asked.lease, state.revision);
                attached.len() == keys.len() && keys.iter().all(|key| attached.contains(key))
            }
            _ => true,
        };
        let is_right = |(_, state): (usize, &State)| {
            (!call.request.reads_keys() || state.revision == answer.revision)
                && self.may(call, state)
                && has_told_keys(state)
        };
        if is_public(&call.request) || self.moments(call, index_min(call)).any(is_right) {
            return Ok(());
        }
        Err(self.expected(call))
    }

    /// Checks a refused call. If access was denied, the denial must be justified. Other errors reveal something about
    /// the store, so the caller must have had permission. The exceptions are alarms and invalid requests, which are
    /// detected before permissions are checked.
    fn check_refusal(&self, call: &Call, refusal: Refusal) -> Result<(), Expected> {
        let request = &call.request;
        let has_reason = if refusal.is_denial() {
            self.has_reason(call, refusal)
        } else {
            let comes_first =
                matches!(refusal, Refusal::NoSpace | Refusal::Corrupt) || validity::check(request).is_err();
            comes_first || is_public(request) || self.moments(call, 0).any(|(_, state)| self.may(call, state))
        };
        if has_reason { Ok(()) } else { Err(self.expected(call)) }
    }

    /// Whether the denial is justified. The member may have identified the caller in one state and checked permissions
    /// in another.
    fn has_reason(&self, call: &Call, denial: Refusal) -> bool {
        let mut callers: Vec<_> = self.moments(call, 0).flat_map(|(_, state)| self.callers(call, state)).collect();
        callers.dedup();
        let index_min = if call.request.writes() { call.index } else { index_min(call) };
        let denies = |caller: &Result<Option<Identity>, Refusal>| match caller {
            Ok(caller) => {
                self.moments(call, index_min).any(|(_, state)| self.decide(call, caller.as_ref(), state) == Err(denial))
            }
            Err(refusal) => *refusal == denial,
        };
        let has_given_up = || denial == Refusal::InvalidToken && self.has_waited_for_login(call);
        !is_public(&call.request) && (callers.iter().any(denies) || has_given_up())
    }

    fn has_waited_for_login(&self, call: &Call) -> bool {
        let was_behind = |login: &Login| self.moments(call, 0).any(|(index, _)| index < login.index);
        self.now.0 >= call.called_at.1.0 + self.wait_ns && call.login.as_ref().is_some_and(was_behind)
    }

    fn watched(&mut self, event: &Stamped, watcher: WatcherId, what: &Watched) -> Finding {
        let report = |call: &Call, expected, got| {
            violation(format!("watch {}, decided as a read", watcher.0), call, expected, got).report()
        };
        match what {
            Watched::Asked { node, watch, .. } => {
                self.outdated.remove(&watcher);
                self.asked.insert(watcher, self.call(event, *node, read(watch.keys.clone()), &watch.token));
            }
            Watched::Created { .. } if let Some(call) = self.asked.remove(&watcher) => {
                let permitted = self.moments(&call, 0).find(|(_, state)| self.may(&call, state));
                let Some((index, _)) = permitted else { return report(&call, self.expected(&call), "a watch".into()) };
                if let Some(last) = self.last_visible(&call, index) {
                    self.outdated.insert(watcher, (call, last));
                }
                return Ok(CHECKED);
            }
            Watched::Events { events, .. } if let Some((call, last)) = self.outdated.get(&watcher) => {
                if let Some(event) = events.iter().find(|event| event.kv.modified > *last)
                    && !self.is_off_again(call)
                {
                    let expected = format!(
                        "no event after revision {last}, because the right had ended before the member's start"
                    );
                    return report(call, expected, describe::watched(event));
                }
            }
            Watched::Ended { reason, .. } if let Some(denial) = Refusal::of(reason).filter(|it| it.is_denial()) => {
                let Some(call) = self.asked.remove(&watcher) else {
                    return Violation::new(format!("watch {}", watcher.0), "it to go on", denial.to_string()).report();
                };
                let has_reason = self.has_reason(&call, denial);
                return if has_reason { Ok(CHECKED) } else { report(&call, self.expected(&call), denial.to_string()) };
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    /// Returns the last revision that a watch may see, given that it was authorized by the roles at log index `index`.
    /// There is a limit only if the user lost the permission between that index and the member's start. The limit is
    /// then the store's revision at the time of the loss.
    fn last_visible(&self, call: &Call, index: usize) -> Option<i64> {
        let replayed = self.states.get(index..=self.members[call.node].index_at_start)?;
        let is_denied = |state: &&State| !self.has_right(call, &call.request, state);
        replayed.iter().rev().take_while(is_denied).last().map(|state| state.revision)
    }

    /// Whether authentication was off in any state that the member has had since the call began. Old states that it
    /// passes through while it replays its log after a start do not count.
    fn is_off_again(&self, call: &Call) -> bool {
        let mut moments = self.moments(call, self.members[call.node].index_at_start);
        moments.any(|(_, state)| !state.users.is_enabled)
    }

    /// Yields `(log index, model state)` for each state in which the member may have checked the call's permissions,
    /// starting with the member's latest state. Indexes below `index_min` are skipped.
    fn moments(&self, call: &Call, index_min: usize) -> impl Iterator<Item = (usize, &State)> {
        let indexes = self.pasts.since(call.node, call.since).iter().rev().map(|member| member.raft.applied as usize);
        // The keys of a lease come from the leader, which may be ahead of this member.
        let asks_leader = matches!(&call.request, Request::TimeToLive(asked) if asked.keys);
        let indexes = indexes.chain((call.index..self.states.len()).filter(move |_| asks_leader));
        indexes.filter(move |index| *index >= index_min).filter_map(|index| Some((index, self.states.get(index)?)))
    }

    /// Returns every result that the member may get when it checks the call's token in `state`. For a simple token, the
    /// member has to wait until it has applied the login.
    fn callers(&self, call: &Call, state: &State) -> Vec<Result<Option<Identity>, Refusal>> {
        let users = &state.users;
        let credentials = match (&call.token, &call.login) {
            (None, _) => vec![Credentials::None],
            (Some(_), None) => vec![Credentials::Unknown],
            (Some(token), Some(login)) => {
                let issued = login.revisions.iter().map(|at| Identity { user: token.user.clone(), revision: *at });
                if self.signs_tokens {
                    issued.map(Credentials::Signed).collect()
                } else {
                    let known = issued.filter(|issued| !users.is_enabled || issued.revision <= users.revision);
                    let is_forgotten = self.members[call.node].forgot_at > login.called_at;
                    known.map(Credentials::Simple).chain(is_forgotten.then_some(Credentials::Unknown)).collect()
                }
            }
        };
        credentials.iter().map(|credentials| users.identify(credentials)).collect()
    }

    fn may(&self, call: &Call, state: &State) -> bool {
        let mut callers = self.callers(call, state).into_iter().flatten();
        callers.any(|caller| self.replay.model.decide(&call.request, caller.as_ref(), state).is_ok())
    }

    /// Whether the call's user would be permitted to make `request` in `state`, given a fresh token.
    fn has_right(&self, call: &Call, request: &Request, state: &State) -> bool {
        let user = call.token.as_ref().map(|token| token.user.clone());
        let caller = user.map(|user| Identity { user, revision: state.users.revision });
        self.replay.model.decide(request, caller.as_ref(), state).is_ok()
    }

    /// Decides whether the call is permitted in `state`. A `GetUser` for a user that does not exist counts as denied,
    /// because it fails with the same error as a denial.
    fn decide(&self, call: &Call, caller: Option<&Identity>, state: &State) -> Result<(), Refusal> {
        self.replay.model.decide(&call.request, caller, state)?;
        match &call.request {
            Request::Auth(request @ Auth::GetUser(_)) => state.users.read(request).map(drop),
            _ => Ok(()),
        }
    }

    /// Builds the "expected" text of a violation: whether the model permits the call in the member's latest state.
    fn expected(&self, call: &Call) -> Expected {
        let latest = self.moments(call, 0).next();
        let Some(((index, state), caller)) =
            latest.and_then(|it| Some((it, self.callers(call, it.1).first()?.clone())))
        else {
            return "no decision until the member has applied the log-in".into();
        };
        let decision = match caller.and_then(|caller| self.decide(call, caller.as_ref(), state).map(|()| caller)) {
            Ok(caller) => format!("it to be permitted to {}", describe::identity(caller.as_ref())),
            Err(denial) => denial.to_string(),
        };
        format!("a decision that was right during the call, such as {decision} after entry {index}")
    }
}

/// The index that the member must have applied before it checks permissions. As in etcd, it need not catch up for
/// maintenance requests, nor for lease requests unless they return the lease's keys.
fn index_min(call: &Call) -> usize {
    match &call.request {
        Request::Range(_) | Request::Txn(_) if call.request.is_serializable() => 0,
        Request::Range(_) | Request::Txn(_) | Request::Concurrency(_) | Request::Auth(_) => call.index,
        Request::TimeToLive(asked) if asked.keys => call.index,
        _ => 0,
    }
}

fn read(keys: Keys) -> Request {
    Request::Range(Range { serializable: true, ..Range::new(keys) })
}

fn violation(name: String, call: &Call, expected: Expected, got: String) -> Violation {
    let (request, token) = (describe::request(&call.request), describe::token(&call.token));
    Violation::new(format!("{name} at {}{token}: {request}", call.node), expected, got)
}
