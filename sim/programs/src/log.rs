//! Records what programs do, and keeps the first reason to end the run.
use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use detcd_history::{Event, ProgramEvent, Text};
use detcd_sim_core::monitor::{
    recorder::Recorder,
    watchdog::{Abort, AbortKind},
};
use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// The reason why a run ends early.
#[derive(Debug, Clone)]
pub enum Stop {
    Failed(Abort),
    /// The simulator cannot go on, which says nothing about the program.
    Undecided(String),
}

/// The log of all programs in a run. Clones share their state.
#[derive(Clone)]
pub struct Log(Arc<Shared>);

struct Shared {
    recorder: Recorder,
    stop: Mutex<Option<Stop>>,
    /// The waker of the task that ends the run.
    waits: AtomicWaker,
}

impl Log {
    pub fn new(recorder: Recorder) -> Log {
        Log(Arc::new(Shared { recorder, stop: Mutex::default(), waits: AtomicWaker::new() }))
    }

    pub fn recorder(&self) -> &Recorder {
        &self.0.recorder
    }

    pub fn record(&self, program: &str, what: ProgramEvent) {
        self.0.recorder.record(Event::Program { program: program.into(), what });
    }

    pub fn note(&self, program: &str, text: &str) {
        self.0.recorder.record(Event::Note { program: program.into(), text: text.into() });
    }

    /// Fails the run because a check has failed.
    pub fn fail(&self, program: &str, why: String) {
        self.fail_as(AbortKind::Check, None, program, why);
    }

    /// Fails the run because of what the programs have done to the store. `key` is the name of the key that shows it.
    pub(super) fn fail_about(&self, key: Option<Text>, program: &str, why: String) {
        self.blame_for(AbortKind::Check, key, program, why);
    }

    /// Fails the run because a guest does not work. If the simulator has refused a call of any guest, that may be the
    /// cause, so the run is undecided instead.
    pub fn blame(&self, kind: AbortKind, program: &str, why: String) {
        self.blame_for(kind, None, program, why);
    }

    fn blame_for(&self, kind: AbortKind, key: Option<Text>, program: &str, why: String) {
        match self.0.recorder.with(|record| record.guest_calls.excuse(&why)) {
            Some(excuse) => self.give_up(excuse),
            None => self.fail_as(kind, key, program, why),
        }
    }

    /// Fails the run with this [`Abort::kind`].
    fn fail_as(&self, kind: AbortKind, key: Option<Text>, program: &str, why: String) {
        if self.stop().is_none() {
            self.record(program, ProgramEvent::Failed { why: why.lines().next().unwrap_or_default().into(), key });
            self.end(Stop::Failed(Abort { kind, text: why }));
        }
    }

    pub fn give_up(&self, why: String) {
        self.end(Stop::Undecided(why));
    }

    fn end(&self, stop: Stop) {
        self.0.stop.lock().get_or_insert(stop);
        self.0.waits.wake();
    }

    pub fn stop(&self) -> Option<Stop> {
        self.0.stop.lock().clone()
    }

    /// Polls for the reason to end the run. Only one task may wait at a time.
    pub fn poll_stop(&self, cx: &Context<'_>) -> Poll<Stop> {
        self.0.waits.register(cx.waker());
        self.stop().map_or(Poll::Pending, Poll::Ready)
    }

    pub async fn stopped(&self) -> Stop {
        poll_fn(|cx| self.poll_stop(cx)).await
    }
}
