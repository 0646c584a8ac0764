//! Drills, in which an operator practises with real data. Each round puts that data on the stage, a set of isolated
//! machines, and plays a script from `sim/data/drills`.
//!
//! | file | what it does |
//! |---|---|
//! | `script.rs` | reads the scripts, and picks one at random |
//! | `recovery.rs` | plays them on a copy of a member's disk |
//! | `takeover.rs` | plays them on the clusters of `etcd_directories.rs`, and on empty disks for backups |
mod etcd_directories;
pub mod recovery;
mod script;
pub mod takeover;
