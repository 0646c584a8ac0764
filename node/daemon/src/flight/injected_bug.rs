//! Fault injection for tests: deliberately reports each WAL batch to the replica as durable twice, so that a real
//! member panics. Release builds do not include this module.
use detcd_core::{
    replica::{Input, Output, Status, Work},
    state_machine::StateMachine,
    types::Revision,
};
use detcd_node::driver::Step;

/// The environment variable that turns the injected bug on. Its value is the revision at which the duplicate reports
/// begin.
const VARIABLE: &str = "DETCD_REPORT_TWICE_FROM";

struct ReportsTwice {
    replica: Box<dyn Step>,
    from: Revision,
}

pub fn wrap(replica: Box<dyn Step>) -> Box<dyn Step> {
    match std::env::var(VARIABLE).ok().and_then(|revision| revision.parse().ok()) {
        Some(revision) => Box::new(ReportsTwice { replica, from: Revision(revision) }),
        None => replica,
    }
}

impl Step for ReportsTwice {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        if matches!(input, Input::Persisted(_)) && self.status().revision >= self.from {
            self.replica.step(input.clone(), out);
        }
        self.replica.step(input, out);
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

    fn slow_watches(&self) -> usize {
        self.replica.slow_watches()
    }
}
