//! Runs `cargo sim` with an earlier release of the node. The other files translate between its types and the current
//! ones.
mod config;
mod events;
mod host;
mod replica;

use std::{alloc::System, process::ExitCode};

use detcd_history::ExitKind;
use detcd_node::{Stop, config::Config, runtime::host::Host};
use detcd_sim::cli;
use detcd_sim_core::{run::earlier_release::{self, Witness}, monitor::memory};
use released_node::error::{ExitReason, Failure};
use detcd_engine::report::program;

#[global_allocator]
static ALLOCATOR: memory::Counted<System> = memory::Counted(System);

fn main() -> ExitCode {
    earlier_release::LINKED.get_or_init(|| |config, host, stop, witness| Box::pin(run(config, host, stop, witness)));
    program::OTHER_NAME.get_or_init(|| "cargo xtask two-versions");
    cli::main()
}

async fn run(config: Config, host: Host, stop: Stop, witness: Witness) -> (ExitKind, String) {
    released_node::tasks::start_with(detcd_node::runtime::tasks::spawn);
    let wrap = |replica| replica::witnessed(replica, witness);
    match released_node::run_with(config::released(config), host::released(host), stop, wrap).await {
        ExitReason::Stopped => (ExitKind::Stopped, "the release was asked to stop".to_owned()),
        ExitReason::Failed(failure) => (exit_kind(&failure), format!("the release says: {failure}")),
    }
}

fn exit_kind(failure: &Failure) -> ExitKind {
    use Failure::*;
    match failure {
        Removed { .. } => ExitKind::Removed,
        Join { .. } => ExitKind::Stranded,
        Disk { .. } => ExitKind::DiskAtStart,
        LogWrite { .. } => ExitKind::Disk,
        InstallSnapshot { .. } => ExitKind::SnapshotDisk,
        Damaged { .. } | Log { .. } | DamagedFile { .. } | LostLog { .. } => ExitKind::Damage,
        Halted(_) => ExitKind::Halted,
        AlreadyBootstrapped { .. }
        | OtherCluster { .. }
        | ForeignData { .. }
        | DifferentData { .. }
        | Duplicate { .. }
        | WrongMember { .. } => ExitKind::Foreign,
        Locked { .. } | Listen { .. } | NotInCluster { .. } | OldCopy { .. } | Unsupported { .. } => ExitKind::Other,
    }
}
