//! Runs the blocks of `docs/tutorials/first-cluster.md` in one shell, as a reader does, and compares their output.
use super::blocks::{self, Task};
use detcd_tests::support::{binaries::etcd_is_under_test, files, process};
use regex::Regex;
use std::time::Duration;

const TUTORIAL: &str = include_str!("../../../docs/tutorials/first-cluster.md");
/// The tutorial says that a reader without Prometheus may skip this section.
const PROMETHEUS: &str = "scrape_the_metrics_with_prometheus";
const BOUND: Duration = Duration::from_secs(180);

/// Removes the timestamp from a Prometheus response.
fn masked(output: &str) -> String {
    Regex::new(r#"("value":\[)[\d.]+"#).expect("a valid pattern").replace_all(output, "$1").into_owned()
}

fn follow(tasks: &[Task]) {
    // etcd has no `snapshot restore-cluster`.
    if etcd_is_under_test() {
        return;
    }
    let home = files::temp_dir();
    let steps: String = tasks.iter().map(|task| task.step(home.path())).collect();
    let script = format!("ip link set lo up\n{steps}jobs -pr");
    let output = process::run(blocks::sandbox(&script, home.path(), None), "", BOUND);
    blocks::assert_output_is_as_shown(tasks, home.path(), masked);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert_eq!(output.stdout, "", "the tutorial leaves these processes running");
    assert!(!home.path().join("first-cluster").exists(), "the tutorial leaves its directory behind");
}

#[test]
#[cfg_attr(any(no_network, no_curl, no_openssl), ignore = "needs user namespaces, ip, curl and OpenSSL 3")]
fn the_tutorial_works_without_prometheus() {
    let (skipped, tasks): (Vec<_>, Vec<_>) =
        blocks::tasks(TUTORIAL).into_iter().partition(|task| task.name == PROMETHEUS);
    assert_eq!(skipped.len(), 1, "the tutorial has no section {PROMETHEUS}");
    follow(&tasks);
}

#[test]
#[ignore = "needs prometheus on the PATH"]
fn the_tutorial_works_with_prometheus() {
    follow(&blocks::tasks(TUTORIAL));
}
