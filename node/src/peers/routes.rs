//! The paths on the peer port. `SECURITY.md` says what each one reveals.
use http::Method;

use super::{
    calls::{copy, hash, lease, probing, repair, version},
    transport::{appends, requests, snapshot},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Stream,
    Appends,
    Message,
    Snapshot,
    Probing,
    Members,
    Promote,
    Hash,
    Lease,
    Version,
    Downgrade,
    Users,
    Copy,
    Repair,
}

/// The routing table. A path that ends with a slash is followed by a member id.
const ROUTES: [(Method, &str, Route); 15] = [
    (Method::GET, "/raft/stream/message/", Route::Stream),
    (Method::GET, appends::PATH, Route::Appends),
    (Method::POST, requests::PATH, Route::Message),
    (Method::POST, snapshot::PATH, Route::Snapshot),
    (Method::GET, probing::PATH, Route::Probing),
    (Method::GET, "/members", Route::Members),
    (Method::POST, "/members/promote/", Route::Promote),
    (Method::GET, hash::PATH, Route::Hash),
    (Method::POST, lease::RENEW, Route::Lease),
    (Method::POST, lease::TIME, Route::Lease),
    (Method::GET, version::VERSION_PATH, Route::Version),
    (Method::GET, version::DOWNGRADE_PATH, Route::Downgrade),
    (Method::GET, version::USERS_PATH, Route::Users),
    (Method::GET, copy::PATH, Route::Copy),
    (Method::POST, repair::PATH, Route::Repair),
];

pub fn paths() -> impl Iterator<Item = &'static str> {
    ROUTES.into_iter().map(|(_, path, _)| path)
}

/// Returns the route of a path, and the method that it takes.
pub fn find(path: &str) -> Option<(Route, Method)> {
    let fits = |known: &str| if known.ends_with('/') { path.starts_with(known) } else { path == known };
    ROUTES.into_iter().find(|(_, known, _)| fits(known)).map(|(method, _, route)| (route, method))
}

/// Returns the id with which a path ends.
pub fn id_in(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}
