//! The paths of plain HTTP that a member answers, from the tables by which it routes requests. A test holds them, and the methods in
//! `node/proto`, against `SECURITY.md`.
use super::web::pages;
use crate::{api, peers};

/// The paths of the JSON gateway behind `/v3/`, each with the method that it calls.
pub fn gateway() -> &'static [(&'static str, &'static str)] {
    api::web::gateway::ROUTES
}

/// The pages on the ports for clients and for metrics.
pub fn pages() -> Vec<&'static str> {
    pages::paths().collect()
}

/// The profiles on the port for clients.
pub fn profiles() -> &'static [&'static str] {
    &api::web::profiles::PATHS
}

/// The paths of the port for peers. One that ends with a slash is followed by the id of a member.
pub fn of_peers() -> Vec<&'static str> {
    peers::routes::paths().collect()
}
