//! Tells which machines are ready, so that other programs and the faults can wait for them.
use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use detcd_history::{Event, Remark};
use detcd_sim_core::scenario::programs::{OnExit, ProgramOptions, without_pod};
use detcd_world::executor::SimTime;
use parking_lot::Mutex;
use regex_lite::Regex;

use crate::log::Log;

/// The name under which the steps of Kubernetes are awaited, as if they were a program. No program can have it.
const STEPS: &str = "run";

/// Clones share their state.
#[derive(Clone)]
pub struct Startup {
    log: Log,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The machines that are awaited, and are not ready yet.
    pending: BTreeMap<String, Pending>,
    waiting: Vec<Waker>,
    /// The time at which the last machine has become ready.
    ready_at: Duration,
    /// The description of the step that has begun last.
    step: Option<String>,
}

struct Pending {
    program: String,
    after: Vec<String>,
    line: Option<Regex>,
    /// Whether the program is a job, such as a migration. It is not ready just because it listens.
    is_job: bool,
}

impl Startup {
    pub fn new(log: Log) -> Startup {
        Startup { log, state: Arc::default() }
    }

    pub fn expect(&self, program: &ProgramOptions) {
        let line = program.ready.as_ref().map(|line| Regex::new(line).expect("the scenario is valid"));
        for number in 1..=program.count {
            let pending = Pending {
                program: program.name.clone(),
                after: program.after.clone(),
                line: line.clone(),
                is_job: program.on_exit == OnExit::Done,
            };
            self.state.lock().pending.insert(program.instance(number), pending);
        }
    }

    /// Makes the first steps of Kubernetes a part of the set-up.
    pub fn expect_steps(&self) {
        self.expect(&ProgramOptions { name: STEPS.into(), ..ProgramOptions::new(String::new()) });
    }

    pub fn step_has_begun(&self, description: String) {
        self.state.lock().step = Some(description);
    }

    pub fn steps_are_done(&self) {
        self.mark_ready(STEPS, |_| true);
    }

    pub fn printed(&self, machine: &str, line: &str) {
        self.mark_ready(machine, |pending| pending.line.as_ref().is_some_and(|pattern| pattern.is_match(line)));
    }

    pub fn listens(&self, machine: &str) {
        self.mark_ready(machine, |pending| pending.line.is_none() && !pending.is_job);
    }

    /// Called when a machine's program has exited with code 0.
    pub fn has_succeeded(&self, machine: &str) {
        self.mark_ready(machine, |pending| pending.line.is_none());
    }

    fn mark_ready(&self, machine: &str, is_ready: impl FnOnce(&Pending) -> bool) {
        let State { pending, waiting, ready_at, .. } = &mut *self.state.lock();
        // A program that runs in pods is ready once any of them is.
        if pending.get(without_pod(machine)).is_some_and(is_ready) {
            pending.remove(without_pod(machine));
            *ready_at = SimTime::current().now();
            self.log.recorder().record(Event::Note { program: machine.into(), text: Remark::Ready });
            waiting.drain(..).for_each(Waker::wake);
        }
    }

    /// Waits until all machines of the chosen programs are ready.
    pub async fn wait_for(&self, is_chosen: impl Fn(&String) -> bool) {
        poll_fn(|cx| {
            let State { pending, waiting, .. } = &mut *self.state.lock();
            if !pending.values().any(|pending| is_chosen(&pending.program)) {
                return Poll::Ready(());
            }
            waiting.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Waits until all machines are ready, and returns the time from which the faults count.
    pub async fn end(&self) -> Duration {
        self.wait_for(|_| true).await;
        self.state.lock().ready_at
    }

    /// Describes a machine that is not ready, although it waits for no other.
    pub fn obstacle(&self) -> Option<String> {
        let State { pending, step, .. } = &*self.state.lock();
        if pending.contains_key(STEPS) {
            let of_step = |step| format!("the last step that has begun is `{step}`");
            return Some(step.as_ref().map_or("the control plane is not ready".into(), of_step));
        }
        let waits = |own: &Pending| pending.values().any(|other| own.after.contains(&other.program));
        let (machine, Pending { line, is_job, .. }) = pending.iter().find(|(_, pending)| !waits(pending))?;
        Some(match line {
            Some(line) => format!("{machine} has printed no line that matches '{line}'"),
            None if *is_job => format!("{machine} has not exited with code 0"),
            None => format!("{machine} has neither listened on a TCP port nor exited; give it the field `ready`"),
        })
    }
}
