//! Reads files that real etcd servers wrote, and compares their content with the answers that those servers gave, down
//! to the last field and hash.
//!
//! `tests/data/etcd-files` describes where the files come from and what happened in them.
mod backends;
mod files;
mod logs;
mod snapshots;
