//! etcd and detcd read each other's snapshots and logs.
mod copies;
mod entries;
pub mod formats;
