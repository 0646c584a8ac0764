//! Runs some of the scripts with TLS for clients and peers.
use super::{Setup, compare};
use detcd_tests::support::{Certificates, Ctl};

/// Scripts that together use unary calls, long streams and plain HTTP.
const SCRIPTS: &[&str] = &["put-get-delete", "members", "watch"];

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_35_prints_the_same_as_with_etcd() {
    compare(Ctl::V35, Setup { members: 3, tls: Some(Certificates::make()) }, SCRIPTS);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_36_and_ours_print_the_same_as_with_etcd() {
    compare(Ctl::Ours, Setup { members: 3, tls: Some(Certificates::make()) }, SCRIPTS);
}
