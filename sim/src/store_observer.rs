//! Records the whole content of a node's store when it did not result from applied entries: after a start, and after
//! the installation of a snapshot. The checkers compare it with what the applied entries should have led to.
//!
//! Also records what a member writes by itself, because the model must execute that, too.
use std::sync::Arc;

use detcd_core::{
    event::NodeEvent,
    replica::{Input, Output, Status, Work},
    state_machine::StateMachine,
    types::TraceId,
};
use detcd_node::driver::Step;

use crate::{
    history::{Event, NodeNumber},
    own_write,
    recording::Recorder,
    store_content, watchdog,
    world::cluster::Wrap,
};

struct StoreObserver {
    node: NodeNumber,
    replica: Box<dyn Step>,
    recorder: Recorder,
    calls_are_traced: bool,
}

/// Wraps each replica that `inner` returns. Only if all `calls_are_traced`, a write without a trace id is the member's own.
pub fn wrap(recorder: &Recorder, inner: Wrap, calls_are_traced: bool) -> Wrap {
    let recorder = recorder.clone();
    Arc::new(move |node, replica| {
        let observer =
            StoreObserver { node, replica: inner(node, replica), recorder: recorder.clone(), calls_are_traced };
        observer.record_store();
        Box::new(observer)
    })
}

impl StoreObserver {
    fn record_store(&self) {
        let store = &self.replica.state_machine().store;
        self.recorder.record(Event::Store {
            node: self.node,
            revision: store.revision().0,
            compacted: store.compacted().0,
            content: store_content::of(store),
        });
    }
}

impl Step for StoreObserver {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        let before = out.len();
        let write = match &input {
            Input::Propose(proposal) if self.calls_are_traced && proposal.trace == TraceId(0) => {
                own_write::read(&proposal.command.decode())
            }
            _ => None,
        };
        watchdog::step(self.node, || self.replica.step(input, out));
        let proposed = |output: &Output| match output {
            Output::Note(NodeEvent::Proposed { trace: TraceId(0), request }) => Some(request.0),
            _ => None,
        };
        if let Some(write) = write
            && let Some(request) = out[before..].iter().find_map(proposed)
        {
            self.recorder.record(Event::OwnWrite { node: self.node, request, write });
        }
        let installs = |output: &Output| matches!(output, Output::Note(NodeEvent::SnapshotInstalled { .. }));
        if out[before..].iter().any(installs) {
            self.record_store();
        }
    }

    fn state_machine(&self) -> &StateMachine {
        self.replica.state_machine()
    }

    fn status(&self) -> Status {
        self.replica.status()
    }

    fn unfinished(&self) -> Option<Work> {
        self.replica.unfinished()
    }
}
