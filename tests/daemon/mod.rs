//! Tests of the daemon as a process, with files, sockets and clients as in real use. Some need etcd's programs.
//!
//! Each folder covers one topic. It may use `support`, but not another topic's folder.
mod auth;
mod deploy;
mod durability;
#[cfg(target_os = "linux")]
mod guests;
mod lifecycle;
mod manual;
mod membership;
mod security;
mod simulator;
mod tools;
