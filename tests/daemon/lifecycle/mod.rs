//! The daemon starts, serves, stops, restarts and is upgraded.
mod connections;
mod limits;
mod memory;
#[cfg(target_os = "linux")]
mod profiles;
mod restarts;
mod running;
mod start_errors;
mod upgrade;
