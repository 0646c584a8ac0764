//! The work that a member does without a client's request: compactions, checks of its data, repairs, alarms, and
//! updates of the cluster version.
//!
//! This module may use `peers` and the parts below it.
pub(crate) mod cluster_version;
pub(crate) mod compactor;
pub(crate) mod corruption;
mod memory;
pub mod move_check;
pub(crate) mod repair;
pub(crate) mod space_alarm;
