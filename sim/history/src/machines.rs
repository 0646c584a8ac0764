//! The machines and members that events refer to.
use std::{fmt, sync::Arc};

/// The number of a machine in the cluster, starting at 1. A machine keeps its number across restarts, even if it then
/// runs a different member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeNumber(pub usize);

impl fmt::Display for NodeNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Debug for NodeNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A host on the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Node(NodeNumber),
    Client(u64),
}

/// A member, as the cluster lists it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Peer {
    pub member: u64,
    pub name: Arc<str>,
    pub urls: Vec<Arc<str>>,
    pub learner: bool,
}

/// The way in which a process ended by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ExitKind {
    /// The process was asked to stop, which is the equivalent of SIGTERM.
    Stopped,
    /// The process has exited so that a new process can start and repair the member's data.
    Repair,
    /// The cluster has removed this member.
    Removed,
    /// The process found no member that knows it.
    Stranded,
    /// The disk failed while the process started.
    DiskAtStart,
    /// The disk failed while the process wrote the WAL, with an I/O error or for lack of space.
    Disk,
    /// The disk failed while a snapshot from the leader replaced the old one, or while a value was read from a
    /// snapshot.
    SnapshotDisk,
    /// The files on the disk are damaged.
    Damage,
    /// The other members contradict what this member knows.
    Halted,
    /// The data directory is not the one that the member had in this cluster.
    Foreign,
    Other,
}
