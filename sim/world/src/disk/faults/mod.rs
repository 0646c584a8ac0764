//! The ways in which a disk fails:
//!
//! - `power_loss`: torn and lost writes. `crash` places a power loss at any chosen step.
//! - `operations`: errors, delays, and syncs without effect. `space`: the full disk.
//! - `damage`: bit rot and unreadable sectors. `misdirected`: writes to a wrong place.
//! - `image`: an older copy in place of the disk.
pub mod crash;
pub mod damage;
pub mod image;
mod misdirected;
pub mod operations;
mod power_loss;
mod space;
