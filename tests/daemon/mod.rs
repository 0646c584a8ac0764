//! Tests of the daemon as a process, with files, sockets and clients as users have them. Some need etcd's programs.
//!
//! Each folder is a topic. It may use `support`, and no other topic.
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
