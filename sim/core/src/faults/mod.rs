//! Faults: what can go wrong in a cluster, and how it is injected.
//!
//! Each kind of fault is one struct with one [`Fault`] impl, which has the name, the fields, the properties and the
//! injection. To add a kind, write the struct and the impl in the file of its family, and add a template to the `kinds`
//! of that file. The scenario reader, the JSON Schema, the schedule and the reports then pick it up automatically.
//!
//! - `process.rs`, `threads.rs`, `clock.rs`, `network.rs`, `disk.rs`, `corruption.rs`, `mistakes.rs`, `membership.rs`,
//!   `repair.rs`, `trials.rs` and `calls.rs` are the families,
//! - `fields.rs` reads, randomizes and lists the fields of a fault from one description,
//! - `effect.rs` is what a fault does in the fast world and to real processes,
//! - `context.rs` is what a fault may use while it is injected,
//! - `programs.rs` is what a fault can do to a user's programs,
//! - `quorum.rs` says whether the cluster can do without the targets of a fault,
//! - `health.rs` tells the checkers which nodes and links are free of faults,
//! - `partition.rs` says which links a partition cuts,
//! - `reconfigure.rs` adds, removes and replaces members.
//!
//! [`crate::scenario::schedule`] decides when each fault is injected, and [`crate::injector`] injects it then.
//!
//! This module may use `fields`, `monitor` and `workload`.
mod calls;
mod clock;
pub mod context;
mod corruption;
mod disk;
mod effect;
mod eviction;
mod fields;
pub mod health;
mod membership;
mod mistakes;
mod network;
pub(crate) mod partition;
mod process;
pub mod programs;
pub mod quorum;
mod reconfigure;
mod repair;
mod threads;
pub mod trials;

use std::fmt::Debug;

use detcd_world::seed::Seed;
use futures::future::BoxFuture;
use regex_lite::Regex;
use tonic::async_trait;

use self::context::Injection;
pub use self::{
    calls::{BatchWatch, BreakWatch, Compact, Conflict, ExpireLease, FailCall, HoldWatch, LoseAnswer},
    clock::record_drift,
    disk::{DiskFull, FsyncError, IoError, SlowFsync},
    effect::Effect,
    eviction::Evict,
    fields::FaultFields,
    network::Partition,
    partition::{Cut, Links, Shape},
    process::{Kill, Pause, PowerLoss, Stop, Zeros},
};

/// Returns a template of every kind of fault. The fields of a template have their default values.
pub fn kinds() -> Vec<Box<dyn Fault>> {
    let families = [
        process::kinds(),
        network::kinds(),
        disk::kinds(),
        clock::kinds(),
        threads::kinds(),
        corruption::kinds(),
        mistakes::kinds(),
        membership::kinds(),
        repair::kinds(),
        trials::kinds(),
        calls::kinds(),
        vec![Box::new(Evict)],
    ];
    families.into_iter().flatten().collect()
}

/// The faults that may be made permanent. Such a fault stays active on a minority of the members until the run ends,
/// and the remaining quorum must recover without them.
pub(crate) fn lasting() -> Vec<Box<dyn Fault>> {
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

    /// The pattern for the command line of a process, if the fault hits only one process of a program.
    fn process(&self) -> Option<&Regex> {
        None
    }

    /// The links that the fault cuts, if it cuts any.
    fn cut(&self) -> Option<Cut> {
        None
    }

    /// Whether the links that the fault cuts stay cut for the whole duration of the fault.
    fn is_steady(&self) -> bool {
        true
    }

    /// Returns the fault's effect in the fast world and on real processes. `None` if only the full world supports the
    /// fault.
    fn effect(&self) -> Option<Effect> {
        None
    }

    /// Injects the fault, and ends it when `injection.end` has come. Returns the number of effects that were observed.
    /// Each kind of fault defines what counts as an effect. A fault without an effect proves nothing.
    async fn inject(&self, injection: &Injection<'_>) -> u64;
}

/// A function that plays a trial, and returns the number of its effects.
pub type PlayTrial = for<'a> fn(trials::Trial, &'a Injection<'a>) -> BoxFuture<'a, u64>;

/// The properties of a fault that the injector must know before it injects the fault.
#[derive(Debug, Clone, Copy)]
pub struct Properties {
    pub targets: Targets,
    /// Whether the target contributes nothing to the cluster while the fault lasts.
    pub disables_target: bool,
    /// Whether the target may lose data that it has acknowledged. If it notices, a new member replaces it.
    pub may_destroy_data: bool,
    /// Whether the fault may leave the target's machine with a different member, or with none. Only one such fault may
    /// be active on a machine at a time.
    pub moves_members: bool,
    /// Whether the members or their URLs may differ afterwards. The members are restored at the end of the run; an
    /// additional URL may stay.
    pub changes_membership: bool,
    /// Whether an operator changes the members or their leader, so that there may be elections.
    pub reconfigures: bool,
    /// Whether the fault is harmless, so that its target must keep working as well as without it and still counts as
    /// healthy.
    pub is_harmless: bool,
    /// Whether the target may be the machine of a program.
    pub hits_programs: bool,
    /// Whether the fault writes to the store, which the checkers of the simulator's own clients cannot account for.
    pub needs_programs: bool,
}

/// The targets that one injection of a fault may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    OneNodeOrAll,
    OneNode,
    /// One machine on which no member runs.
    OneSpare,
    /// The calls of a program, on all its machines or on the one that the fault names.
    Program,
    /// The pods of a program.
    Pods,
}

impl Properties {
    pub(crate) const NONE: Properties = Properties {
        targets: Targets::OneNodeOrAll,
        disables_target: false,
        may_destroy_data: false,
        moves_members: false,
        changes_membership: false,
        reconfigures: false,
        is_harmless: false,
        hits_programs: false,
        needs_programs: false,
    };
    pub(crate) const OF_ANY_MACHINE: Properties = Properties { hits_programs: true, ..Properties::NONE };
}

impl dyn Fault {
    /// Returns the fault for one injection, in which each range is replaced with a random number from it.
    pub fn draw(&self, seed: Seed) -> Box<dyn Fault> {
        let mut fault = self.clone_fault();
        fault.fields(&mut FaultFields::Draw { seed, drawn: 0 });
        fault
    }

    /// Every field with its value, as it appears in a scenario file.
    pub fn to_toml(&self) -> Vec<(&'static str, toml::Value)> {
        let mut fields = FaultFields::List(Vec::new());
        self.clone_fault().fields(&mut fields);
        let FaultFields::List(list) = fields else { unreachable!("visiting does not change what is done") };
        list
    }

    /// Formats the fields for reports, such as `extra_ms = 40, links = all`. Empty if there are none.
    pub fn details(&self) -> String {
        let text = |(name, value): &(&str, toml::Value)| match value.as_str() {
            Some(text) => format!("{name} = {text}"),
            None => format!("{name} = {value}"),
        };
        self.to_toml().iter().map(text).collect::<Vec<_>>().join(", ")
    }
}

/// Provides `Clone` for `Box<dyn Fault>`. Every fault that is `Clone` implements it.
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
