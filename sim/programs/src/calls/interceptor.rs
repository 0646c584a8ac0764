//! Connects faults with the calls of programs. A fault adds a [`Rule`] that the connections obey, or waits for a call
//! with a [`WriteTrigger`].
use std::{collections::BTreeMap, mem, sync::Arc, task::Waker, time::Duration};

use detcd_history::Text;
use detcd_kubernetes::Rival;
use detcd_sim_core::{
    faults::programs::{Action, CallKind, Failure, ProgramCalls, Rule, RuleId},
    monitor::trigger::{Moment, WriteTrigger},
};
use detcd_world::executor::dormant;
use parking_lot::Mutex;

use super::{
    Caller,
    valve::{Cargo, KeyCall},
};

/// A write waits this long for the change with which it is to conflict.
const RIVAL_TIME: Duration = Duration::from_millis(50);

/// The rules and the triggers of one run. Clones share their state.
#[derive(Clone, Default)]
pub struct Interceptor(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The active rules, each with its number of effects.
    rules: BTreeMap<RuleId, (Rule, u64)>,
    waiters: Vec<Waiter>,
    /// The waker of each open connection, by its number.
    connections: BTreeMap<u64, Waker>,
    last_number: u64,
    /// Set if the run has Kubernetes.
    rival: Option<Rival>,
}

/// The decision to hold back an item of a connection.
pub(super) struct Hold {
    pub rule: RuleId,
    pub until: Duration,
    /// Whether the connection is reset when the rule ends.
    pub breaks: bool,
}

struct Waiter {
    trigger: WriteTrigger,
    /// The number of matching calls so far.
    count: u64,
    /// The calls whose answer completes the trigger, each with its machine.
    calls: Vec<(Text, u64)>,
    sender: dormant::Sender<Text>,
}

impl ProgramCalls for Interceptor {
    fn add(&self, rule: Rule) -> RuleId {
        let id = RuleId(self.next_number());
        self.0.lock().rules.insert(id, (rule, 0));
        self.wake_connections();
        id
    }

    fn remove(&self, id: RuleId) -> u64 {
        let removed = self.0.lock().rules.remove(&id);
        self.wake_connections();
        removed.map_or(0, |(_, effects)| effects)
    }

    fn wait_for(&self, trigger: WriteTrigger) -> dormant::Receiver<Text> {
        let (sender, receiver) = dormant::channel();
        self.0.lock().waiters.push(Waiter { trigger, count: 0, calls: Vec::new(), sender });
        receiver
    }
}

impl Interceptor {
    pub(crate) fn set_rival(&self, rival: Rival) {
        self.0.lock().rival = Some(rival);
    }

    fn wake_connections(&self) {
        let connections = mem::take(&mut self.0.lock().connections);
        connections.into_values().for_each(Waker::wake);
    }

    pub(super) fn next_number(&self) -> u64 {
        let mut state = self.0.lock();
        state.last_number += 1;
        state.last_number
    }

    /// Wakes the connection with this number when the rules next change.
    pub(super) fn register(&self, connection: u64, waker: &Waker) {
        self.0.lock().connections.insert(connection, waker.clone());
    }

    pub(super) fn unregister(&self, connection: u64) {
        self.0.lock().connections.remove(&connection);
    }

    pub(super) fn is_active(&self, id: RuleId) -> bool {
        self.0.lock().rules.contains_key(&id)
    }

    pub(super) fn count_effect(&self, id: RuleId) {
        self.0.lock().rules.entry(id).and_modify(|(_, effects)| *effects += 1);
    }

    /// Called when a rule begins to hold back this cargo.
    pub(super) fn begin_hold(&self, id: RuleId, cargo: &Cargo) {
        self.count_effect(id);
        if let Cargo::Request(KeyCall { object: Some(target), .. }) = cargo {
            let rival = self.0.lock().rival.clone();
            rival.expect("only calls to Kubernetes have objects").touch(target, self.next_number());
        }
    }

    /// Returns the failure with which a rule answers the call of this cargo, and counts it as an effect.
    pub(super) fn failure<'a>(&self, caller: &Caller, cargo: &'a Cargo) -> Option<(&'a KeyCall, Failure)> {
        let (Cargo::Request(call) | Cargo::Answer(call)) = cargo else { return None };
        let spared = if call.is_read() { CallKind::Writes } else { CallKind::Reads };
        self.0.lock().rules.values_mut().find_map(|(rule, effects)| {
            let Action::Fail(failure) = rule.action else { return None };
            let is_due = failure.is_executed == matches!(cargo, Cargo::Answer(_));
            let hits = is_due && failure.calls != spared && caller.is_called(&rule.program) && call.has_key(&rule.key);
            *effects += u64::from(hits);
            hits.then_some((call, failure))
        })
    }

    /// Tells the triggers of a request or of its answer. Returns whether that has completed one of them.
    pub(super) fn reach(&self, caller: &Caller, cargo: &Cargo) -> bool {
        let waiters = &mut self.0.lock().waiters;
        waiters.retain(|waiter| !waiter.sender.is_canceled());
        let completed = Vec::from_iter(waiters.extract_if(.., |waiter| waiter.reach(caller, cargo)));
        let sent = completed.into_iter().map(|waiter| waiter.sender.send(caller.machine.clone()));
        sent.filter(Result::is_ok).count() > 0
    }

    /// Returns the rule that holds back this cargo the longest.
    pub(super) fn hold(&self, caller: &Caller, cargo: &Cargo, arrived: Duration) -> Option<Hold> {
        let state = self.0.lock();
        let rules = state.rules.iter().filter(|(_, (rule, _))| caller.is_called(&rule.program));
        let holds = rules.filter_map(|(id, (rule, _))| {
            let breaks = matches!(rule.action, Action::BreakWatches | Action::LoseAnswers);
            Some(Hold { rule: *id, until: holds_until(rule, cargo, arrived)?, breaks })
        });
        holds.max_by_key(|hold| (hold.until, hold.breaks))
    }

    /// Returns a rule that breaks one of these watches.
    pub(super) fn breaker(&self, caller: &Caller, watches: &[Text]) -> Option<RuleId> {
        let breaks = |rule: &Rule| {
            rule.action == Action::BreakWatches
                && caller.is_called(&rule.program)
                && watches.iter().any(|watch| covers_watch(rule, watch))
        };
        self.0.lock().rules.iter().find(|(_, (rule, _))| breaks(rule)).map(|(id, _)| *id)
    }
}

/// A watch of a prefix also reports the longer keys that the rule may name.
fn covers_watch(rule: &Rule, watch: &str) -> bool {
    watch.starts_with(&rule.key) || rule.key.starts_with(watch)
}

fn holds_until(rule: &Rule, cargo: &Cargo, arrived: Duration) -> Option<Duration> {
    match (rule.action, cargo) {
        (_, Cargo::Events(watches)) if !watches.iter().any(|watch| covers_watch(rule, watch)) => None,
        (Action::DelayEvents(delay), Cargo::Events(_)) => Some(arrived.saturating_add(delay)),
        (Action::BatchEvents(period), Cargo::Events(_)) => {
            Some(period * (arrived.as_nanos() / period.as_nanos() + 1) as u32)
        }
        (Action::LoseAnswers, Cargo::Answer(call)) if !call.is_read() && call.has_key(&rule.key) => Some(Duration::MAX),
        (Action::Conflict, Cargo::Request(call)) if call.object.is_some() && call.has_key(&rule.key) => {
            Some(arrived + RIVAL_TIME)
        }
        (Action::BreakWatches, Cargo::Events(_)) | (Action::HoldRenewals, Cargo::Renewal) => Some(Duration::MAX),
        _ => None,
    }
}

impl Waiter {
    fn reach(&mut self, caller: &Caller, cargo: &Cargo) -> bool {
        let WriteTrigger { program, moment, verb, count, key } = &self.trigger;
        match cargo {
            Cargo::Request(call) if caller.is_called(program) && verb.selects(call.verb) && call.has_key(key) => {
                self.count += 1;
                // Later calls qualify too, because the one that the trigger names may never get an answer.
                if self.count >= *count {
                    self.calls.push((caller.machine.clone(), call.number));
                }
                self.count == *count && *moment == Moment::Before
            }
            Cargo::Answer(call) => self.calls.contains(&(caller.machine.clone(), call.number)),
            _ => false,
        }
    }
}
