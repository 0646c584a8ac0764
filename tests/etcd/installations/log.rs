//! Compares the log lines that other programs look for when a member does not start.
use detcd_tests::support::{Addresses, Cluster, Kind, ReferenceEtcd, cluster::Member, wait};
use serde_json::Value;
use std::net::TcpListener;

/// Starts etcd and then detcd, after `spoil` has arranged for the start to fail. For each server, returns the fields
/// `msg`, `error` and `environment-variable` of its fatal log line.
fn fatal_lines<T>(spoil: impl Fn(&mut Member) -> T) -> [[Value; 3]; 2] {
    let reference = ReferenceEtcd::find();
    let addresses = Addresses::reserve(1);
    [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let mut cluster = Cluster::prepare(&reference.server(kind), &addresses);
        let member = cluster.member(0);
        let _spoilt = spoil(member);
        member.launch();
        assert_eq!(member.wait_ended(wait::BOUND).and_then(|status| status.code()), Some(1));
        let text = member.log_text();
        let line = text.lines().find(|line| line.starts_with(r#"{"level":"fatal","ts":"#)).expect(&text);
        let line: Value = serde_json::from_str(line).expect(line);
        ["msg", "error", "environment-variable"].map(|field| line[field].clone())
    })
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn errors_at_the_start_are_fatal_lines_with_etcds_words() {
    let [etcd, detcd] = fatal_lines(|member| member.add_env("ETCD_NAME", "other"));
    assert_eq!(detcd, etcd);
    let [etcd, detcd] = fatal_lines(|member| TcpListener::bind(member.address.client).expect("the port is free"));
    assert_eq!(detcd, etcd);
}
