//! Tests `--enable-pprof` with `go tool pprof`.
use detcd_tests::support::{Addresses, Cluster, binaries::detcd, clients::auth::call, files, process};
use serde_json::json;
use std::{process::Command, thread::scope, time::Duration};

/// The timeout is long, because Go compiles its pprof tool on first use.
const BOUND: Duration = Duration::from_secs(600);

#[test]
#[cfg_attr(quick, ignore = "needs Go: run cargo xtask test")]
fn go_reads_the_profiles_of_the_processor_and_of_the_heap() {
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
    cluster.member(0).set("enable-pprof", "true");
    cluster.start_all();
    let site = cluster.members[0].site();
    let dir = files::temp_dir();
    let top = |path: &str| {
        let mut command = Command::new("go");
        command.args(["tool", "pprof", "-top", "-cum", &format!("http://{}/debug/pprof/{path}", site.address)]);
        command.env("PPROF_TMPDIR", dir.path());
        let output = process::run(command, "", BOUND);
        assert_eq!(output.code, Some(0), "{}", output.stderr);
        output.stdout
    };
    let value = "eHh4".repeat(200_000);
    for _ in 0..20 {
        call(&site, "", "kv/put", json!({ "key": "aw==", "value": value })).expect("a put");
    }
    let heap = top("heap");
    assert!(
        heap.contains("Type: inuse_space") && heap.contains("put in mvcc/") && !heap.contains("prof_alloc"),
        "{heap}"
    );
    let cpu = scope(|scope| {
        let taking = scope.spawn(|| top("profile?seconds=2"));
        while !taking.is_finished() {
            call(&site, "", "kv/range", json!({ "key": "aw==" })).expect("a range");
        }
        taking.join().expect("it has a profile")
    });
    assert!(cpu.contains("Type: cpu") && cpu.contains(" in api/"), "{cpu}");
}
