//! Defines how the simulator sees the disk of a guest: the operations that faults can hit, and what a power loss took.
use std::{fmt, time::Duration};

/// Lets the simulator see, delay and fail the operations on a disk.
pub trait Storage {
    /// Called once for each operation except a read, just before it takes effect. Returns whether the machine must
    /// stand still for a moment, because a fault strikes here.
    fn announce(&self, op: &DiskOp<'_>) -> bool;

    /// Decides whether an operation takes effect. After a wait, the simulator is asked again.
    fn admit(&self, op: &DiskOp<'_>) -> Admission;

    /// Called when an operation has taken effect, before the guest learns of it.
    fn complete(&self, op: &DiskOp<'_>);

    /// Returns how long a sync takes that is called now.
    fn sync_time(&self) -> Duration;
}

/// An operation on a file of the disk. Files in memory, such as those in `/dev/shm`, are not on the disk, and neither
/// are the host's files as long as the guest only reads them.
#[derive(Debug, Clone, Copy)]
pub struct DiskOp<'a> {
    pub kind: DiskOpKind,
    /// The current path of the file, or its new path in a rename. It is relative if it lies in [`HOME`](crate::HOME).
    pub path: &'a str,
    /// Whether the operation fails if the disk is full.
    pub needs_space: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskOpKind {
    Read,
    Write,
    /// A change of a file's length, or a reservation of space.
    Truncate,
    /// A sync of a file or a directory.
    Sync,
    Create,
    Rename,
    Remove,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Proceed,
    Wait(Duration),
    /// The operation fails with this `errno`.
    Fail(i32),
}

/// Something that a power loss has taken. Paths have the form of [`DiskOp::path`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    Data {
        path: String,
        /// The size of the sectors that have changed or are gone, and the offset of the first.
        bytes: u64,
        offset: u64,
        len_before: u64,
        len_after: u64,
        /// Whether an fsync of the file has failed since the last power loss.
        has_failed_sync: bool,
    },
    /// A creation has no `from`, a removal has no `to`, and a rename has both.
    Name { from: Option<String>, to: Option<String>, directory: String },
}

/// Continues the sentence "the machine loses ...".
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::Data { path, bytes, offset, len_before, len_after, has_failed_sync } => {
                match bytes {
                    0 => write!(f, "the new length of {path}")?,
                    _ => write!(f, "{bytes} bytes of {path}, the first at offset {offset}")?,
                }
                if len_before != len_after {
                    write!(f, " (its length is {len_after} instead of {len_before})")?;
                }
                let cause =
                    if *has_failed_sync { "an fsync of the file had failed" } else { "the file was not synced" };
                write!(f, ", because {cause}")
            }
            Loss::Name { from, to, directory } => {
                match (from, to) {
                    (Some(from), Some(to)) => write!(f, "the rename of {from} to {to}")?,
                    (Some(removed), None) => write!(f, "the removal of {removed}")?,
                    (None, created) => write!(f, "the creation of {}", created.as_deref().unwrap_or_default())?,
                }
                write!(f, ", because the directory {directory} was not synced")
            }
        }
    }
}
