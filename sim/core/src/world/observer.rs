//! The observer to which the world reports as things happen. It gets the starts and ends of processes, their events,
//! and everything that enters or leaves a process.
use detcd_node::event::NodeEvent;

use super::{
    addresses::NodeNumber,
    disk::{DiskObserver, Unsynced},
    net::NetObserver,
};

/// The way in which a process ended by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ExitKind {
    /// The process was asked to stop, as SIGTERM does.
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
    /// A snapshot from the leader could not replace the old one, because the disk failed.
    SnapshotDisk,
    /// The files on the disk are damaged.
    Damage,
    /// The other members contradict what this member knows.
    Halted,
    /// The data directory is not the one that the member had in this cluster.
    Foreign,
    Other,
}

/// Observes a cluster. The world calls it synchronously, at the simulated time of the event, and holds no lock then: an
/// observer may kill the process that the event is about.
pub trait WorldObserver: NetObserver + DiskObserver {
    /// A process starts on this machine, as the member with this id.
    fn process_started(&self, _node: NodeNumber, _member: u64) {}

    /// A process was killed, possibly by a power loss.
    fn process_killed(&self, _node: NodeNumber, _power_loss: bool) {}

    /// A process has formed or opened a cluster that is separate from the simulated one.
    fn own_cluster_opened(&self, _node: NodeNumber) {}

    /// A process ended by itself.
    fn process_exited(&self, _node: NodeNumber, _kind: ExitKind) {}

    fn node_event(&self, _node: NodeNumber, _event: NodeEvent) {}

    /// A node reports a batch as persisted, although a power loss could still destroy a part of its log. This call
    /// comes right before the node's event.
    fn persisted_unsynced(&self, _node: NodeNumber, _persist: u64, _unsynced: Unsynced) {}

    /// A process read one of its clocks, and got this value in nanoseconds.
    fn clock_read(&self, _node: NodeNumber, _nanos: u64) {}
}

/// Ignores all events.
impl WorldObserver for () {}
