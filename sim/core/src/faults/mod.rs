//! Faults: what can go wrong in a cluster, and how it is injected.
//!
//! Each kind of fault is one struct with one [`Fault`] impl, which has the name, the fields, the properties and the
//! injection. To add a kind, write both in the file of its family and add a template to the `kinds` of that file. The
//! scenario reader, the JSON Schema, the schedule and the reports follow.
//!
//! - `process.rs`, `clock.rs`, `network.rs`, `disk.rs`, `corruption.rs`, `mistakes.rs`, `membership.rs`, `repair.rs` and
//!   `trials/` are the families,
//! - `fields.rs` reads, draws and lists the fields of a fault from one description,
//! - `effect.rs` is what a fault does in the fast world and to real processes,
//! - `context.rs` is what a fault may use while it is injected,
//! - `quorum.rs` says whether the cluster can do without the targets of a fault,
//! - `partition.rs` says which links a partition cuts,
//! - `reconfigure.rs` adds, removes and replaces members.
//!
//! [`crate::scenario::schedule`] decides when each fault is injected, and [`crate::engine::injector`] injects it then.
//!
//! May use `describe`, `fields`, `history`, `monitor`, `programs`, `workload` and `world`.
mod clock;
pub mod context;
mod corruption;
mod disk;
mod effect;
mod fields;
mod membership;
mod mistakes;
mod network;
pub mod partition;
mod process;
pub mod quorum;
mod reconfigure;
mod repair;
mod trials;

use std::fmt::Debug;

use tonic::async_trait;

pub use self::{clock::record_drift, effect::Effect, fields::FaultFields};
use self::{context::Injection, partition::Cut};
use crate::world::seed::Seed;

/// A template of every kind of fault. Its values are the defaults.
pub fn kinds() -> Vec<Box<dyn Fault>> {
    let families = [
        process::kinds(),
        network::kinds(),
        disk::kinds(),
        clock::kinds(),
        corruption::kinds(),
        mistakes::kinds(),
        membership::kinds(),
        repair::kinds(),
        trials::kinds(),
    ];
    families.into_iter().flatten().collect()
}

/// Faults that a member may have for good, while a quorum of the others recovers.
pub fn lasting() -> Vec<Box<dyn Fault>> {
    let families = [process::lasting(), network::lasting(), disk::lasting()];
    families.into_iter().flatten().collect()
}

/// One kind of fault with the values of its fields.
#[async_trait]
pub trait Fault: CloneFault + Debug + Send + Sync {
    /// The name of the kind in scenario files and reports.
    fn kind(&self) -> &'static str;

    /// Says in whole sentences what happens to the target. Editors and `docs/reference/faults.md` show this text.
    fn description(&self) -> &'static str;

    /// Visits every field, always in the same order.
    fn fields(&mut self, _fields: &mut FaultFields) {}

    fn properties(&self) -> Properties {
        Properties::NONE
    }

    /// The links that it cuts, if it cuts any.
    fn cut(&self) -> Option<Cut> {
        None
    }

    /// Whether the links stay cut until the end.
    fn is_steady(&self) -> bool {
        true
    }

    /// `None` if only the full world has it.
    fn effect(&self) -> Option<Effect> {
        None
    }

    /// Injects the fault, and ends it when `injection.end` has come. Returns the number of effects seen, as the kind
    /// counts them. A fault without an effect shows nothing.
    async fn inject(&self, injection: &Injection<'_>) -> u64;
}

/// What must be known of a fault before it is injected.
#[derive(Debug, Clone, Copy)]
pub struct Properties {
    pub targets: Targets,
    /// The target does nothing for the cluster while the fault lasts.
    pub disables_target: bool,
    /// The target may lose data that it has acknowledged. If it notices, a new member replaces it.
    pub may_destroy_data: bool,
    /// Another member may run on the target's machine afterwards, or none. A machine has one such fault at a time.
    pub moves_members: bool,
    /// The members or their URLs may differ afterwards. The members are restored at the end of the run; an additional URL
    /// may stay.
    pub changes_membership: bool,
    /// An operator changes the members or their leader, so that there may be elections.
    pub reconfigures: bool,
    /// The target must work as well as without the fault, so it counts as healthy.
    pub is_harmless: bool,
    /// The target may be the machine of a program.
    pub hits_programs: bool,
}

/// What a fault can be injected into at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    OneNodeOrAll,
    OneNode,
    /// One machine on which no member runs.
    OneSpare,
}

impl Properties {
    pub const NONE: Properties = Properties {
        targets: Targets::OneNodeOrAll,
        disables_target: false,
        may_destroy_data: false,
        moves_members: false,
        changes_membership: false,
        reconfigures: false,
        is_harmless: false,
        hits_programs: false,
    };
    pub const OF_ANY_MACHINE: Properties = Properties { hits_programs: true, ..Properties::NONE };
}

impl dyn Fault {
    /// The fault of one injection: each range is replaced by a number drawn from it.
    pub fn draw(&self, seed: Seed) -> Box<dyn Fault> {
        let mut fault = self.clone_fault();
        fault.fields(&mut FaultFields::Draw { seed, drawn: 0 });
        fault
    }

    /// Every field with its value, as a scenario file has it.
    pub fn to_toml(&self) -> Vec<(&'static str, toml::Value)> {
        let mut fields = FaultFields::List(Vec::new());
        self.clone_fault().fields(&mut fields);
        let FaultFields::List(list) = fields else { unreachable!("visiting does not change what is done") };
        list
    }

    /// The fields for reports: `extra_ms = 40, links = all`. Empty if there are none.
    pub fn details(&self) -> String {
        let text = |(name, value): &(&str, toml::Value)| match value.as_str() {
            Some(text) => format!("{name} = {text}"),
            None => format!("{name} = {value}"),
        };
        self.to_toml().iter().map(text).collect::<Vec<_>>().join(", ")
    }
}

/// `Clone` for `Box<dyn Fault>`. Every fault that is `Clone` has it.
pub trait CloneFault {
    fn clone_fault(&self) -> Box<dyn Fault>;
}

impl<F: Fault + Clone + 'static> CloneFault for F {
    fn clone_fault(&self) -> Box<dyn Fault> {
        Box::new(self.clone())
    }
}

impl Clone for Box<dyn Fault> {
    fn clone(&self) -> Box<dyn Fault> {
        (**self).clone_fault()
    }
}
