//! This crate has six small services. Each has an old form with a well-known bug, and a fixed form. None of them knows
//! about the tests: each gets a client of the crate `etcd-client`, as it does in production.
pub mod leader;
mod lease;
pub mod ledger;
pub mod lock;
pub mod registry;
pub mod routes;
pub mod settings;

use std::time::Duration;

/// A service that watches needs a client with `ConnectOptions::with_keep_alive(PING, PING)`. Without pings, a watch
/// keeps waiting for a dead member.
pub const PING: Duration = Duration::from_secs(1);
/// That client also needs `with_connect_timeout(CONNECT)`. Otherwise Linux waits longer and longer between its attempts
/// to connect.
pub const CONNECT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// This form has the bug.
    Old,
    Fixed,
}
