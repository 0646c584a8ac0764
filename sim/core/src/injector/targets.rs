//! Chooses the targets of a fault at the moment of its injection, and says what keeps it from being injected.
use std::{collections::BTreeSet, sync::Arc};

use detcd_history::NodeNumber;
use futures::future::select_all;

use super::Injector;
use crate::{
    faults::{Targets, context::Context, programs::ProgramMachine},
    monitor::{
        target::{Candidates, Role, Target},
        trigger::{FileTrigger, matches_path},
    },
    scenario::{Cue, schedule::PlannedFault},
};

/// The targets chosen for a fault: nodes, machines of a program, or the calls of a program or machine.
#[derive(Default)]
pub(super) struct Chosen {
    pub nodes: Vec<NodeNumber>,
    pub guests: Vec<Arc<dyn ProgramMachine>>,
    pub calls_of: Option<String>,
}

fn has_role(guest: &dyn ProgramMachine, role: Role) -> bool {
    match role {
        Role::Any | Role::All => true,
        Role::Leader | Role::Follower => guest.leads() == Some(role == Role::Leader),
    }
}

/// Returns the role that a machine of this program must have to be the fault's target.
fn role_in(planned: &PlannedFault, program: &str) -> Role {
    let target = planned.program.as_deref().map(Role::split).filter(|(name, _)| *name == program);
    target.map_or(Role::Any, |(_, role)| role)
}

fn no_target(planned: &PlannedFault) -> String {
    format!("there was no target (on = {})", planned.on())
}

impl Injector {
    /// Waits for the cue, and returns the targets that the fault has at that moment.
    pub(super) async fn wait_for_cue(&self, planned: &PlannedFault, cue: &Cue) -> Option<Chosen> {
        Some(match cue {
            Cue::Node { trigger, by } => {
                let node = self.context.recorder.wait_for(*trigger, by.unwrap_or(planned.target)).await.ok()?;
                let is_target = by.is_none() && planned.target != Target::All && planned.program.is_none();
                if is_target { Chosen { nodes: vec![node], ..Chosen::default() } } else { self.choose(planned) }
            }
            Cue::Write(trigger) => {
                let machine = self.context.calls().wait_for(trigger.clone()).await.ok()?;
                self.choose_after(planned, &trigger.program, &machine)
            }
            Cue::File { trigger, by } => {
                self.choose_after(planned, by, self.wait_for_file(planned, trigger, by).await?.name())
            }
        })
    }

    /// Returns the first machine of the program `by` that reaches the trigger. If the fault is meant for a role of that
    /// program, a machine without the role begins to count again.
    async fn wait_for_file(
        &self,
        planned: &PlannedFault,
        trigger: &FileTrigger,
        by: &str,
    ) -> Option<Arc<dyn ProgramMachine>> {
        let role = role_in(planned, by);
        let reaches = async |guest: Arc<dyn ProgramMachine>| {
            loop {
                guest.disk().wait_for(trigger.clone()).await.ok()?;
                if has_role(&*guest, role) {
                    return Some(guest);
                }
            }
        };
        let machines = self.context.guests.all().into_iter().filter(|guest| guest.is_called(by));
        let waits: Vec<_> = machines.map(|guest| Box::pin(reaches(guest))).collect();
        if waits.is_empty() { None } else { select_all(waits).await.0 }
    }

    /// Explains why a fault has waited for its cue in vain.
    pub(super) fn why_never_cued(&self, planned: &PlannedFault, cue: &Cue) -> String {
        let never = format!("the event that it waits for never happened ({cue})");
        let Cue::File { trigger, by } = cue else { return never };
        let machines = || self.context.guests.all().into_iter().filter(|guest| guest.is_called(by));
        let needs_leader = matches!(role_in(planned, by), Role::Leader | Role::Follower);
        if needs_leader && machines().all(|guest| guest.leads().is_none()) {
            return no_target(planned);
        }
        let paths: BTreeSet<_> = machines().flat_map(|guest| guest.disk().paths_seen(trigger.kind)).collect();
        if paths.is_empty() || paths.iter().any(|path| matches_path(path, &trigger.path)) {
            return never;
        }
        format!("{never}; {by} made this operation on {}", Vec::from_iter(paths).join(", "))
    }

    /// Chooses the targets of a fault whose cue this machine of this program has reached.
    fn choose_after(&self, planned: &PlannedFault, program: &str, machine: &str) -> Chosen {
        match planned.program.as_deref().map(Role::split) {
            Some((target, role)) if target == program && role != Role::All => {
                self.choose_program(planned, machine, role)
            }
            _ => self.choose(planned),
        }
    }

    /// Chooses the fault's targets. The result is empty if there is no target now.
    pub(super) fn choose(&self, planned: &PlannedFault) -> Chosen {
        match planned.program.as_deref().map(Role::split) {
            Some((program, role)) => self.choose_program(planned, program, role),
            None => {
                Chosen { nodes: planned.target.choose(&self.candidates(planned), planned.order), ..Chosen::default() }
            }
        }
    }

    fn choose_program(&self, planned: &PlannedFault, program: &str, role: Role) -> Chosen {
        if planned.properties().targets == Targets::Program {
            return Chosen { calls_of: Some(program.to_owned()), ..Chosen::default() };
        }
        let mut guests = self.context.guests.all();
        guests.retain(|guest| guest.is_called(program) && guest.works() && has_role(&**guest, role));
        let has_process =
            |guest: &Arc<dyn ProgramMachine>| planned.fault.process().is_some_and(|it| !guest.processes(it).is_empty());
        if guests.iter().any(has_process) {
            guests.retain(has_process);
        }
        if role != Role::All && !guests.is_empty() {
            guests = vec![planned.seed.child("guest", 0).draws().one_of(&guests)];
        }
        Chosen { guests, ..Chosen::default() }
    }

    /// The nodes among which this fault may choose its target.
    fn candidates(&self, planned: &PlannedFault) -> Candidates {
        let Context { cluster, recorder, state, .. } = &*self.context;
        let moving = if planned.properties().moves_members { state.lock().moving.clone() } else { BTreeSet::new() };
        let all = cluster.numbers().filter(|number| !moving.contains(number));
        let (running, idle): (Vec<_>, Vec<_>) = all.partition(|number| self.context.works(*number));
        Candidates {
            leader: recorder.leader(),
            learners: running.iter().copied().filter(|number| recorder.is_learner(*number)).collect(),
            running,
            spares: idle.into_iter().filter(|number| number.0 > self.context.initial_members).collect(),
        }
    }

    /// Returns the reason why the fault cannot be injected now, or `None` if it can be injected.
    pub(super) fn obstacle(
        &self,
        planned: &PlannedFault,
        Chosen { nodes: targets, guests, calls_of }: &Chosen,
    ) -> Option<String> {
        let moves_members = planned.properties().moves_members;
        let is_moving = |target: &NodeNumber| self.context.state.lock().moving.contains(target);
        if self.context.state.lock().is_told_to_end(&planned.id.to_string()) {
            return Some("it was told to end".into());
        }
        let is_named_and_moving = matches!(planned.target, Target::Node(node) if is_moving(&node));
        if moves_members && (is_named_and_moving || targets.iter().any(is_moving)) {
            return Some("another fault was replacing or moving its target".into());
        }
        if targets.is_empty() {
            return (guests.is_empty() && calls_of.is_none()).then(|| no_target(planned));
        }
        let costs_quorum = planned.keep_quorum && !self.context.can_spare(&*planned.fault, targets, planned.order);
        costs_quorum.then(|| "no quorum would have remained".into())
    }
}
