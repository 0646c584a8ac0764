//! Support for tests of whole programs: it runs real servers and `etcdctl`, and compares their output.
//!
//! The tests are in the integration binary `it`. `daemon/` runs the daemon, `etcd/` compares it with etcd, `sim/` runs
//! the simulator, and `tidy/` checks the rules of the repository.
pub mod support;
