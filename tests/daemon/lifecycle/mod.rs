//! The daemon starts, serves, stops, restarts and is upgraded.
mod connections;
mod diagnosis;
mod limits;
mod memory;
mod memory_limits;
#[cfg(target_os = "linux")]
mod profiles;
mod restarts;
mod running;
mod start_errors;
mod upgrade;
