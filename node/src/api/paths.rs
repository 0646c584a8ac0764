//! The plain HTTP paths that a member answers, taken from its routing tables. A test checks them, and the methods in
//! `node/proto`, against `SECURITY.md`.
use super::web::pages;
use crate::{api, peers};

/// Returns a `(path, gRPC method)` pair for each route of the JSON gateway. The paths are relative to `/v3/`.
pub fn gateway() -> &'static [(&'static str, &'static str)] {
    api::web::gateway::ROUTES
}

/// Returns the pages on the ports for clients and for metrics.
pub fn pages() -> Vec<&'static str> {
    pages::paths().collect()
}

/// Returns the paths of the profiling endpoints on the client port.
pub fn profiles() -> &'static [&'static str] {
    &api::web::profiles::PATHS
}

/// Returns the paths on the peer port. A path that ends with a slash is followed by a member id.
pub fn of_peers() -> Vec<&'static str> {
    peers::routes::paths().collect()
}
