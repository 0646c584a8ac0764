//! What clients and operators do with a running cluster. It may use all of `support` but `script`.
pub mod auth;
pub mod calls;
pub mod conf_changes;
pub mod etcdctl;
pub mod ledger;
pub mod load;
pub mod versions;
