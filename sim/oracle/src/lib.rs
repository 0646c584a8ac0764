//! The test oracle: it decides whether the history of a run is one that a correct etcd could have produced.
//!
//! - `model` is what a correct etcd answers.
//! - `describe` puts events and answers into words.
//! - `checkers` check one guarantee each, against the history as it grows.
//!
//! This crate must not depend on a crate of the node. The checkers then share no logic with the node, so a bug in the
//! node cannot also affect the check that should find it.
pub mod checkers;
pub mod describe;
pub mod model;
