//! What a fault can do to a user's programs. `detcd-programs` implements these traits.
use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use detcd_guest::DiskOpKind;
use detcd_history::Text;
use detcd_world::{
    clock::SimClock,
    disk::{FaultId, Faults, Paths},
    executor::dormant,
    seed::Seed,
};
use parking_lot::{MappedMutexGuard, Mutex};
use regex_lite::Regex;

use crate::monitor::trigger::{FileTrigger, WriteTrigger};

/// The machines of a run's programs. Pods join the list during the run. Clones share their state.
#[derive(Clone, Default)]
pub struct ProgramMachines(Arc<Mutex<Vec<Arc<dyn ProgramMachine>>>>);

impl ProgramMachines {
    pub fn add(&self, machine: Arc<dyn ProgramMachine>) {
        self.0.lock().push(machine);
    }

    pub fn all(&self) -> Vec<Arc<dyn ProgramMachine>> {
        self.0.lock().clone()
    }
}

/// A machine that runs a guest. "The process" is the program's first process, with which all its other processes end.
pub trait ProgramMachine: Send + Sync + 'static {
    fn name(&self) -> &str;

    /// Whether this is the name of the machine or of its program.
    fn is_called(&self, name: &str) -> bool;

    fn address(&self) -> IpAddr;

    fn clock(&self) -> &SimClock;

    fn disk(&self) -> &dyn ProgramDisk;

    /// Whether the machine has listened on a TCP port.
    fn is_server(&self) -> bool;

    fn is_pod(&self) -> bool;

    /// Keeps asking Kubernetes to evict this pod, until [`ProgramMachine::end_eviction`] is called.
    fn begin_eviction(&self);

    /// Returns whether Kubernetes has accepted the eviction.
    fn end_eviction(&self) -> bool;

    /// Whether the machine leads its program. `None` if the program has no leader now.
    fn leads(&self) -> Option<bool>;

    /// Whether the process is running and not paused.
    fn works(&self) -> bool;

    /// Returns the running processes whose command line matches, ordered by their ids.
    fn processes(&self, pattern: &Regex) -> Vec<Box<dyn ProgramProcess>>;

    /// Keeps any process from starting until [`ProgramMachine::release`] is called.
    fn hold(&self);

    /// Undoes one [`ProgramMachine::hold`], and starts a process unless something else still prevents the start.
    fn release(&self);

    /// Kills the process as SIGKILL would. Returns whether there was a process.
    fn kill(&self) -> bool;

    /// Sends SIGTERM. If the process then ends, the next one does not start by itself.
    fn ask_to_stop(&self);

    /// Cuts the machine's power, which leaves its connections open. `torn` decides which of the writes that were not
    /// synced survive, and without it none does. Returns whether there was a process.
    fn power_off(&self, torn: Option<Seed>) -> bool;

    /// Flips a bit in each of this many sectors of these files, and returns the number of flipped bits. The caller must
    /// have ended the process. From then on the program is allowed to exit, because it may have noticed the damage.
    fn flip_bits(&self, paths: &Paths, sectors: u64, seed: Seed) -> u64;

    /// Pauses the process. Returns `None` if there is no process.
    fn pause(&self) -> Option<Paused>;

    /// Ends a pause. Returns whether the process that was paused still runs.
    fn resume(&self, paused: Paused) -> bool;
}

/// A token for ending a pause.
#[derive(Debug, Clone, Copy)]
pub struct Paused {
    /// The number of the machine's start, so that the token cannot resume a later process.
    pub start: u64,
}

/// A handle to one process of a machine. It does nothing once that process has ended.
pub trait ProgramProcess: Send + Sync {
    /// Whether the whole program ends with this process.
    fn is_first(&self) -> bool;

    /// Sends SIGKILL. Returns whether the process was still there.
    fn kill(&self) -> bool;

    /// Sends SIGTERM.
    fn ask_to_stop(&self);

    fn pause(&self);

    /// Ends a pause. The process continues unless another fault pauses it, too. Returns whether it was still there.
    fn resume(&self) -> bool;
}

/// The disk of a machine that runs a guest.
pub trait ProgramDisk: Send + Sync {
    /// The errors and the slow fsyncs that are in force. The disk is locked until the result is dropped.
    fn faults(&self) -> MappedMutexGuard<'_, Faults>;

    /// Makes the operations on these paths fail with `ENOSPC` if they need space.
    fn fill(&self, paths: &Paths) -> Fullness;

    /// Undoes [`ProgramDisk::fill`], and returns the number of operations that have failed.
    fn free(&self, fullness: Fullness) -> u64;

    /// Lets no change and no sync take effect until [`ProgramDisk::end_stall`] is called.
    fn stall(&self) -> Stall;

    /// Returns whether any operation had to wait during the stall.
    fn end_stall(&self, stall: Stall) -> bool;

    /// Returns a receiver that resolves when the machine reaches the trigger. The machine then stands still for a
    /// moment, so that the receiver can act first.
    fn wait_for(&self, trigger: FileTrigger) -> dormant::Receiver<()>;

    /// Returns some paths on which the machine has made this kind of operation while a trigger was waiting.
    fn paths_seen(&self, kind: DiskOpKind) -> BTreeSet<String>;
}

/// Identifies a fault that makes a disk full.
pub struct Fullness(pub [FaultId; 2]);

/// A token for ending a stall.
pub struct Stall {
    /// The number of times that an operation had waited for a stall before this one began.
    pub waits_before: u64,
}

/// The calls that the programs of a run make to the members and to Kubernetes.
pub trait ProgramCalls: Send + Sync {
    fn add(&self, rule: Rule) -> RuleId;

    /// Ends a rule, and returns how often it has held something back.
    fn remove(&self, id: RuleId) -> u64;

    /// Returns a receiver that gets the name of the machine that reaches the trigger. The write then stands still for a
    /// moment, so that the receiver can act first.
    fn wait_for(&self, trigger: WriteTrigger) -> dormant::Receiver<Text>;
}

/// Says which calls a fault hits, and how.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The name of a program or of one of its machines.
    pub program: String,
    /// The rule applies to the keys that begin with this text.
    pub key: String,
    pub action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Each event of a watch arrives this much later, but at the latest when the rule ends.
    DelayEvents(Duration),
    /// The events of a watch arrive together, at multiples of this period.
    BatchEvents(Duration),
    /// No event of a watch arrives, and its connection is reset when the rule ends.
    BreakWatches,
    /// A connection goes silent when the answer to a write arrives, and is reset when the rule ends.
    LoseAnswers,
    HoldRenewals,
    /// A call gets an error in place of its answer.
    Fail(Failure),
    /// Another client changes an object of Kubernetes just before a write of that object arrives.
    Conflict,
}

/// Says which calls fail, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failure {
    pub calls: CallKind,
    pub error: CallError,
    /// Whether the server executes the call all the same.
    pub is_executed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    All,
    Reads,
    Writes,
}

/// The reason that a server gives for an error. Each API has its own status and words for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallError {
    Overloaded,
    Unavailable,
    Internal,
    Timeout,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(pub u64);
