//! Converts a node's reason for exiting to an `ExitKind`.
use detcd_history::ExitKind;
use detcd_node::error::{ExitReason, Failure};

pub fn describe(reason: ExitReason) -> (ExitKind, String) {
    match reason {
        ExitReason::Stopped => (ExitKind::Stopped, "it was asked to stop".to_owned()),
        ExitReason::Repair => (ExitKind::Repair, "it is to be repaired".to_owned()),
        ExitReason::Failed(failure) => (exit_kind(&failure), failure.to_string()),
    }
}

fn exit_kind(failure: &Failure) -> ExitKind {
    match failure {
        Failure::Removed { .. } => ExitKind::Removed,
        Failure::Join { .. } => ExitKind::Stranded,
        Failure::Disk { .. } => ExitKind::DiskAtStart,
        Failure::LogWrite { .. } => ExitKind::Disk,
        Failure::InstallSnapshot { .. } | Failure::ValueRead { .. } => ExitKind::SnapshotDisk,
        Failure::Damaged { .. } | Failure::Log { .. } | Failure::DamagedFile { .. } | Failure::LostLog { .. } => {
            ExitKind::Damage
        }
        Failure::Halted(_) => ExitKind::Halted,
        Failure::AlreadyBootstrapped { .. }
        | Failure::OtherCluster { .. }
        | Failure::ForeignData { .. }
        | Failure::DifferentData { .. }
        | Failure::Duplicate { .. }
        | Failure::WrongMember { .. } => ExitKind::Foreign,
        Failure::Locked { .. }
        | Failure::Listen { .. }
        | Failure::NotInCluster { .. }
        | Failure::OldCopy { .. }
        | Failure::TooManyLearners { .. }
        | Failure::Unsupported { .. } => ExitKind::Other,
    }
}
