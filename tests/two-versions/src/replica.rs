//! Tells the simulator what a replica of the earlier release writes.
use detcd_core::state_machine::command::LoggedCommand;
use detcd_sim_core::run::earlier_release::Witness;
use released_core::{
    event::NodeEvent,
    replica::{Input, Output, Replica, Status, Work},
    state_machine::{StateMachine, command::Header},
    types::TraceId,
};
use released_node::driver::Step;

pub fn witnessed(replica: Replica, witness: Witness) -> Box<dyn Step> {
    Box::new(Witnessed { replica, witness })
}

struct Witnessed {
    replica: Replica,
    witness: Witness,
}

impl Step for Witnessed {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        let before = out.len();
        let untraced = match &input {
            Input::Propose(proposal) if proposal.trace == TraceId(0) => Some(proposal.command.clone()),
            _ => None,
        };
        self.replica.step(input, out);
        for output in &out[before..] {
            match (output, &untraced) {
                (Output::Note(NodeEvent::Proposed { request, .. }), Some(command)) => {
                    let logged = LoggedCommand::decode(command.clone().with_header(Header::default()));
                    let command = logged.expect("this version reads the entries of the release").command;
                    self.witness.untraced(request.0, &command.expect("only valid commands are proposed"));
                }
                (Output::Persist(persist), _) => self.witness.entries(&persist.entries),
                _ => {}
            }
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
