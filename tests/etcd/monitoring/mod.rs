//! The metrics and alerts that operators have for etcd work with detcd.
mod alerts;
mod metrics;
