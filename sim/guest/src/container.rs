//! Lets the simulator start further processes on a running machine, as a container runtime does in a pod.
use std::{collections::BTreeMap, mem, path::PathBuf, sync::Arc};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

use crate::{Command, Disk, Exit, Output};

/// The surroundings of a container's processes. Clones refer to the same container.
#[derive(Clone)]
pub struct Container {
    /// Tells the containers of a machine apart.
    pub number: u64,
    /// The container's own files, and its mounts. See [`Disk::of_container`].
    pub disk: Disk,
    /// The supplementary groups of its user.
    pub groups: Vec<u32>,
}

/// The part that a process plays in its container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The container ends with this process. The machine prints its lines.
    Main,
    /// The process joins a running container, as with `kubectl exec`. Only its [`Child`] gets its output.
    Exec,
}

/// The files of a volume that the simulator fills, by their relative paths.
pub type Projection = BTreeMap<PathBuf, ProjectedFile>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectedFile {
    pub bytes: Vec<u8>,
    pub permissions: u32,
}

#[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), allow(dead_code))]
pub(crate) struct Spawn {
    pub command: Command,
    pub container: Container,
    pub part: Part,
    pub child: Child,
}

/// A handle to a process that [`Control::spawn`](crate::Control::spawn) has started. Clones refer to the same process.
#[derive(Clone)]
pub struct Child {
    pub(crate) state: Arc<Mutex<ChildState>>,
    machine: Arc<AtomicWaker>,
}

#[derive(Default)]
pub(crate) struct ChildState {
    /// The signals and the input that the machine has not taken yet.
    pub signals: Vec<i32>,
    pub input: Vec<u8>,
    pub is_input_closed: bool,
    pub output: Vec<(Output, Vec<u8>)>,
    ending: Option<Result<Exit, String>>,
}

impl Child {
    pub(crate) fn new(machine: Arc<AtomicWaker>) -> Child {
        Child { state: Arc::default(), machine }
    }

    pub fn signal(&self, signal: i32) {
        self.state.lock().signals.push(signal);
        self.machine.wake();
    }

    pub fn write_input(&self, bytes: &[u8]) {
        self.state.lock().input.extend_from_slice(bytes);
        self.machine.wake();
    }

    pub fn close_input(&self) {
        self.state.lock().is_input_closed = true;
        self.machine.wake();
    }

    /// Takes what the process and its descendants have written since the last call.
    pub fn take_output(&self) -> Vec<(Output, Vec<u8>)> {
        mem::take(&mut self.state.lock().output)
    }

    /// Returns how the process has ended, or why it has not started. Returns `None` while it runs.
    pub fn ending(&self) -> Option<Result<Exit, String>> {
        self.state.lock().ending.clone()
    }

    pub(crate) fn end(&self, ending: Result<Exit, String>) {
        self.state.lock().ending.get_or_insert(ending);
    }
}
