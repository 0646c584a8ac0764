//! The observer to which the world reports as things happen. It gets the starts and ends of processes, their events,
//! and everything that enters or leaves a process.
use detcd_history::{ExitKind, NodeNumber};
use detcd_node::event::NodeEvent;

use super::{
    disk::{DiskObserver, Unsynced},
    net::NetObserver,
};

/// Observes a cluster. The world calls it synchronously, at the simulated time of the event, and holds no lock then: an
/// observer may kill the process that the event is about.
pub trait WorldObserver: NetObserver + DiskObserver {
    /// A process starts on this machine, as the member with this id.
    fn process_started(&self, _node: NodeNumber, _member: u64) {}

    /// A process gets SIGTERM.
    fn process_asked_to_stop(&self, _node: NodeNumber) {}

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
