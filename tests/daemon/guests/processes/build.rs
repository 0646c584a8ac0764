//! Builds the small programs in the folder `programs`.
use std::process::Command;

use crate::daemon::guests::Scenario;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/daemon/guests/processes/programs");

/// Writes a scenario without members, whose program `a` is this source file with these arguments and must end.
pub fn scenario_of(source: &str, arguments: &[&str], flags: &[&str]) -> Scenario {
    let path = format!("{SOURCES}/{source}");
    let (start, compiler): (&[&str], &[&str]) = match source.rsplit_once('.').unwrap().1 {
        "c" => (&["./program"], &["cc", "-pthread", "-o", "program"]),
        "cc" => (&["./program"], &["c++", "-o", "program"]),
        "go" => (&["./program"], &["go", "build", "-o", "program"]),
        "java" => (&["java", "-cp", "{folder}", "Spin"], &["javac", "-d", "."]),
        _ => (&["/usr/bin/python3", &path], &["true"]),
    };
    let command = [start, arguments].concat();
    let scenario = Scenario::new(&format!(
        "cluster.nodes = 0\n[[programs]]\nname = 'a'\ncommand = {command:?}\non_exit = 'done'\n"
    ));
    let mut build = Command::new(compiler[0]);
    let output = build.args(&compiler[1..]).args(flags).arg(&path).current_dir(scenario.dir.path().join("in")).output();
    let output = output.unwrap_or_else(|error| panic!("{} does not start: {error}", compiler[0]));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    scenario
}
