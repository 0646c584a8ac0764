//! Reads files that real etcds wrote and compares their content with what these etcds answered, down to the last field
//! and hash.
//!
//! `tests/data/etcd-files` describes where the files come from and what happened in them.
mod backends;
mod files;
mod logs;
mod snapshots;
