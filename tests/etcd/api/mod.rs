//! The JSON gateway, locks and the quota behave as they do in etcd.
mod gateway;
mod locks;
mod quota;
