//! Tests of the parts that observe a run.
mod cluster_view;
mod target;
mod watchdog;
