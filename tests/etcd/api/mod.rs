//! The JSON gateway, locks and the quota behave as etcd's.
mod gateway;
mod locks;
mod quota;
