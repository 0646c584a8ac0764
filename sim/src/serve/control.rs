//! Answers the requests of the control port, as part of the simulation.
use std::{collections::BTreeMap, sync::Arc, time::Duration};

use detcd_history::NodeNumber;
use detcd_oracle::checkers::{Verdict, Violation};
use detcd_sim_core::{
    fields::Span,
    injector::{Injected, Injector, PATIENCE, fault_stats},
    monitor::recorder::Recorder,
    scenario::{FaultEntry, Scenario, Timing, schedule::Schedule},
};
use detcd_world::{
    cluster::Cluster,
    executor::{self, sleep},
    seed::Seed,
};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Served, fault_request};

/// The longest time that a request waits for a fault to end. A fault that changes the membership must complete that
/// change before it can end.
const END_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which a waiting request polls the state of its fault.
const LOOK: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Injects the fault in this JSON.
    Inject(Vec<u8>),
    /// Ends the fault with this id.
    End(String),
    /// Lists the faults that are active or are waiting for their trigger.
    List,
    Report,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Answer {
    /// The HTTP status code.
    pub status: u16,
    pub body: Value,
}

impl Answer {
    pub fn error(status: u16, error: impl Into<String>) -> Answer {
        Answer { status, body: json!({ "error": error.into() }) }
    }
}

pub struct Control {
    pub scenario: Arc<Scenario>,
    pub seed: Seed,
    pub cluster: Cluster,
    pub recorder: Recorder,
    pub injector: Injector,
    pub served: Arc<Mutex<Served>>,
}

impl Control {
    pub async fn answer(&self, command: Command) -> Answer {
        match command {
            Command::Inject(body) => self.inject(&body).await,
            Command::End(id) => self.end(&id).await,
            Command::List => Answer { status: 200, body: json!({ "faults": self.current() }) },
            Command::Report => Answer { status: 200, body: self.report() },
        }
    }

    async fn inject(&self, body: &[u8]) -> Answer {
        let now_ms = self.cluster.time.now().as_millis() as u64;
        let mut entry = match fault_request::read(body, &self.scenario.cluster, now_ms) {
            Ok(entry) => entry,
            Err(error) => return Answer::error(400, error),
        };
        let id = self.name(&mut entry);
        let kind = entry.fault.kind();
        let waits_for_event = matches!(entry.timing, Timing::When { .. });
        let scenario = Scenario { faults: vec![entry.clone()], ..(*self.scenario).clone() };
        let target = entry.target;
        self.served.lock().faults.push(entry);
        executor::spawn(self.injector.inject_also(Schedule::new(&scenario, self.seed)));
        if waits_for_event {
            return Answer { status: 202, body: json!({ "id": id, "state": "waits" }) };
        }
        if let Some(injected) = self.wait(&id, PATIENCE, |_| true).await {
            let began_ms = injected.began_at.as_millis() as u64;
            self.change(&id, |entry| entry.timing = Timing::At(vec![began_ms]));
            return Answer { status: 201, body: describe(&id, &injected) };
        }
        self.injector.end(&id);
        self.served.lock().faults.retain(|entry| entry.name != id);
        let error = format!(
            "{kind} on {target} was not injected within {PATIENCE:?}: there was no such target, or no quorum would \
             remain without it; \"keep_quorum\":false injects it anyway"
        );
        Answer::error(409, error)
    }

    /// Gives the entry a unique id, such as `kill/2` for the second fault named `kill`, and returns that id.
    fn name(&self, entry: &mut FaultEntry) -> String {
        let all = fault_stats(&self.injector.fault_stats);
        let before = all.iter().find(|stats| stats.name == entry.name).map_or(0, |stats| stats.planned);
        entry.name = format!("{}/{}", entry.name, before + 1);
        entry.name.clone()
    }

    async fn end(&self, id: &str) -> Answer {
        let injected = self.injector.find(id);
        if injected.is_none() && !self.waiting().contains(&id.to_owned()) {
            let known = self.current().into_iter().filter_map(|fault| fault["id"].as_str().map(str::to_owned));
            let known = known.collect::<Vec<_>>().join(", ");
            let known = if known.is_empty() { "no fault is active".into() } else { format!("expected one of {known}") };
            return Answer::error(404, format!("there is no fault {id}; {known}"));
        }
        self.injector.end(id);
        if injected.is_none() {
            self.served.lock().faults.retain(|entry| entry.name != id);
            return Answer { status: 200, body: json!({ "id": id, "state": "dropped" }) };
        }
        match self.wait(id, END_TIMEOUT, |injected| injected.ended.is_some()).await {
            Some(injected) => {
                let ended_at = injected.ended.map_or(injected.began_at, |(ended_at, _)| ended_at);
                let lasted = ended_at.saturating_sub(injected.began_at).as_millis().max(1) as i64;
                self.change(id, |entry| entry.duration_ms = Span::just(lasted));
                Answer { status: 200, body: describe(id, &injected) }
            }
            None => Answer::error(
                504,
                format!("{id} was told to end, but is still undoing its effects after {END_TIMEOUT:?}"),
            ),
        }
    }

    /// Modifies the stored entry of the requested fault with this id. The report shows that entry.
    fn change(&self, id: &str, change: impl FnOnce(&mut FaultEntry)) {
        self.served.lock().faults.iter_mut().find(|entry| entry.name == id).map(change);
    }

    /// Waits until the fault has begun, and `is_true` holds for it.
    async fn wait(&self, id: &str, timeout: Duration, is_true: impl Fn(&Injected) -> bool) -> Option<Injected> {
        let until = self.cluster.time.now() + timeout;
        loop {
            if let Some(injected) = self.injector.find(id).filter(&is_true) {
                return Some(injected);
            }
            if self.cluster.time.now() >= until {
                return None;
            }
            sleep(LOOK).await;
        }
    }

    /// Returns the ids of the requested faults that are still waiting for their trigger.
    fn waiting(&self) -> Vec<String> {
        let injected = self.injector.injected();
        let asked = self.served.lock().faults.iter().map(|entry| entry.name.clone()).collect::<Vec<_>>();
        asked.into_iter().filter(|id| !injected.contains_key(id)).collect()
    }

    fn current(&self) -> Vec<Value> {
        let injected = self.injector.injected();
        let active = injected.iter().filter(|(_, injected)| injected.ended.is_none());
        let active = active.map(|(id, injected)| describe(id, injected));
        active.chain(self.waiting().into_iter().map(|id| json!({ "id": id, "state": "waits" }))).collect()
    }

    fn report(&self) -> Value {
        let mut injected: Vec<_> = self.injector.injected().into_iter().collect();
        injected.sort_by_key(|(_, injected)| injected.began_at);
        let running = self.cluster.numbers().filter(|number| self.cluster.is_running(*number));
        let found = self.recorder.with(|record| record.checkers.so_far());
        let violations: BTreeMap<_, _> =
            found.iter().filter_map(|(name, verdict)| Some((*name, violation(verdict)?))).collect();
        json!({
            "time_ms": self.cluster.time.now().as_millis() as u64,
            "lost_ms": self.served.lock().lost.as_millis() as u64,
            "leader": self.recorder.leader().map(|leader| leader.to_string()),
            "running": names(&running.collect::<Vec<_>>()),
            "faults": injected.iter().map(|(id, injected)| describe(id, injected)).collect::<Vec<_>>(),
            "checkers": found.iter().map(|(name, _)| *name).collect::<Vec<_>>(),
            "violations": violations,
        })
    }
}

fn violation(verdict: &Verdict) -> Option<String> {
    match verdict {
        Verdict::Violated(Violation { subject, expected, got, .. }) => {
            Some(format!("{subject}: expected {expected}; got {got}"))
        }
        _ => None,
    }
}

fn names(nodes: &[NodeNumber]) -> Vec<String> {
    nodes.iter().map(NodeNumber::to_string).collect()
}

fn describe(id: &str, injected: &Injected) -> Value {
    let Injected { name, targets, began_at, ended } = injected;
    let mut fault = json!({
        "id": id,
        "fault": &**name,
        "on": names(targets),
        "state": if ended.is_some() { "over" } else { "active" },
        "began_ms": began_at.as_millis() as u64,
    });
    if let Some((ended_at, effects)) = ended {
        fault["ended_ms"] = (ended_at.as_millis() as u64).into();
        fault["effects"] = (*effects).into();
    }
    fault
}
