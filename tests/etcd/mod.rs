//! These tests compare detcd with real etcd releases, which `tests/reference-etcd/build.sh` installs. They may use
//! `support`, but not `daemon`.
//!
//! - `random`, `api`, `etcdctl`, `operator` and `monitoring` send the same requests to both servers.
//! - `wire` does so too, and compares the answers without decoding them.
//! - `settings` and `installations` start both in the same way.
//! - `files`, `takeover` and `mixed` give one server the files or the messages of the other.
//! - `needs` checks that a plain `cargo test` ignores each test that needs etcd.
mod api;
mod etcdctl;
mod files;
mod installations;
mod mixed;
mod monitoring;
mod needs;
mod operator;
mod random;
mod settings;
mod takeover;
mod wire;
