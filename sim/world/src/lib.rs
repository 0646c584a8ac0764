//! The simulated world: machines with their disks, clocks and processes, and the network between them.
//!
//! It knows nothing about tests. It runs the node's own code, can be made to fail in the ways in which real hardware
//! fails, and reports what happens to a [`observer::WorldObserver`].
pub mod addresses;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod executor;
pub mod forged_log;
pub mod host;
pub mod isolated;
pub mod net;
pub mod observer;
pub mod preview_check;
pub mod seed;
