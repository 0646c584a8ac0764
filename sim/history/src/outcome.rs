//! The expected outcome of a run. A scenario sets it, and the injector and the checkers act on it.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedOutcome {
    /// The cluster recovers once the faults are over.
    Converges,
    /// The cluster loses its quorum for a while, because members stop when their disks fail. It recovers once the disks
    /// work.
    Stops,
    /// The cluster loses its quorum for good, because members refuse to start from damaged disks.
    Refuses,
}
