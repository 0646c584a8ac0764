//! An earlier release of the node in the same cluster. `tests/two-versions` builds a simulator that contains one.
//!
//! In that simulator, the seed decides which version each machine runs first, and each further start of its process
//! switches to the other version. So every fault that restarts a member is also an upgrade or a downgrade.
use std::sync::OnceLock;

use detcd_history::ExitKind;
use detcd_node::{Stop, config::Config, runtime::host::Host};
use futures::future::LocalBoxFuture;

pub use crate::monitor::store_observer::Witness;

/// A function that runs a node of the earlier release, and returns the kind of the node's exit and the reason for it.
pub type Run = fn(Config, Host, Stop, Witness) -> LocalBoxFuture<'static, (ExitKind, String)>;

/// The entry point of the earlier release. It must be set before the first run.
pub static LINKED: OnceLock<Run> = OnceLock::new();
