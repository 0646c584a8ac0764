//! Helpers that act as clients and operators of a running cluster. They may use all of `support` except `script`.
pub mod auth;
pub mod calls;
pub mod conf_changes;
pub mod etcdctl;
pub mod ledger;
pub mod load;
pub mod versions;
