//! The calls on processes, threads, signals, memory and time.
pub mod futex;
pub mod groups;
pub mod memory;
pub mod processes;
pub mod resources;
pub mod segments;
pub mod signals;
pub mod time;
pub mod timers;
pub mod users;
