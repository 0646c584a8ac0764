//! The daemon starts, serves, stops, restarts and is upgraded.
mod connections;
mod restarts;
mod running;
mod start_errors;
mod upgrade;
