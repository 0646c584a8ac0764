//! Defines what the kubelet needs from the simulator to run containers, much as Kubernetes's CRI does.
use std::{collections::BTreeMap, net::Ipv4Addr, path::PathBuf, rc::Rc, time::Duration};

use detcd_guest::{Child, Domains, Exit, Projection};
use detcd_world::{executor::SimTime, net::ProcessNet};

use crate::cache::Cache;

/// What all pods of the node share.
pub struct Node {
    pub runtime: Box<dyn Runtime>,
    pub cache: Cache,
    pub net: ProcessNet,
    /// The time that a pod takes to start, and that a stand-in takes to stop.
    pub start_time: Duration,
    /// The time after which a stand-in succeeds, unless it is always restarted.
    pub run_time: Duration,
    /// The wall-clock time at the start of the run, since the Unix epoch.
    pub wall: Duration,
}

impl Node {
    /// Returns the wall-clock time. All times of the kubelet have this form.
    pub fn now(&self) -> Duration {
        self.wall + SimTime::current().now()
    }
}

pub trait Runtime {
    /// Whether a program runs for this image. Any other container is a stand-in.
    fn has_image(&self, image: &str) -> bool;

    /// Creates the machine of a pod.
    ///
    /// # Errors
    /// Fails if the simulator cannot run the pod.
    fn create(&self, config: SandboxConfig) -> Result<Rc<dyn Sandbox>, String>;

    /// Records what the kubelet does, in a sentence without its subject.
    fn note(&self, text: &str);

    /// Ends the run as undecided.
    fn give_up(&self, why: String);
}

pub struct SandboxConfig {
    pub namespace: String,
    pub name: String,
    /// The image of the main container.
    pub image: String,
    pub address: Ipv4Addr,
    pub hostname: String,
    pub domains: Domains,
    pub host_aliases: Vec<(String, Ipv4Addr)>,
    /// The group that owns the volumes.
    pub group: u32,
}

/// The machine of a pod.
pub trait Sandbox {
    /// Whether containers can start, which they cannot while a fault keeps the machine down.
    fn is_up(&self) -> bool;

    fn power_losses(&self) -> u64;

    /// Creates a volume, or brings its files up to date.
    ///
    /// # Errors
    /// Fails if the simulator cannot write the files.
    fn set_volume(&self, name: &str, source: VolumeSource) -> Result<(), String>;

    /// # Errors
    /// Fails if the simulator cannot run the container.
    fn start(&self, config: ContainerConfig) -> Result<Started, String>;

    /// Called when a container has ended. `was_stopped` says whether the kubelet has asked for that.
    fn has_ended(&self, container: &str, exit: Exit, was_stopped: bool);

    /// Whether a fault asks for the pod's eviction.
    fn is_to_be_evicted(&self) -> bool;

    fn mark_evicted(&self);

    /// Unmounts the volumes, and ends the machine for good.
    fn remove(&self);
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeSource {
    Empty {
        is_in_memory: bool,
    },
    /// The files outlive the pod. All volumes with the same text are the same.
    Persistent(String),
    Projected(Projection),
}

#[derive(Debug)]
pub struct ContainerConfig {
    pub name: String,
    /// Whether the pod counts as a machine of this container's program.
    pub is_main: bool,
    pub image: String,
    /// If `command`, `args` or `directory` is empty, the image decides.
    pub command: Vec<String>,
    pub args: Vec<String>,
    pub directory: String,
    pub env: BTreeMap<String, String>,
    pub mounts: Vec<Mount>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub groups: Vec<u32>,
}

#[derive(Debug)]
pub struct Mount {
    pub path: PathBuf,
    pub volume: String,
    pub sub_path: PathBuf,
}

/// A container that has been started.
#[derive(Clone)]
pub struct Started {
    pub main: Child,
    pub exec: Rc<Exec>,
}

/// Starts a further process in a container. Returns `None` if the container has ended, or if the command is empty.
pub type Exec = dyn Fn(&[String]) -> Option<Child>;

/// Returns the exit code that a container runtime reports.
pub(super) fn exit_code(exit: Exit) -> i32 {
    match exit {
        Exit::Code(code) => code,
        Exit::Signal(signal) => 128 + signal,
    }
}
