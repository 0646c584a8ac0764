//! Each guest has a machine of its own, with its own user and files.
use std::fs;

use super::{CHECK, Scenario, fault, shell};

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_scenario_chooses_the_user() {
    for (field, expected) in [("", "1000 guest"), ("user = 'root'", "0 root")] {
        let scenario = Scenario::new(&format!("{}on_exit = 'done'\n{field}", shell("a", "echo $(id -u) $(id -un)")));
        assert_eq!(scenario.run().expect(0, &[]).lines("a"), [expected]);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn each_machine_can_get_its_own_files() {
    let fields = "count = 2\non_exit = 'done'\nfiles = ['{name}/config', 'key-{number}']";
    let scenario = Scenario::new(&(shell("a", "echo $(cat config) key-*") + fields));
    scenario.write("a-1/config", "one");
    scenario.write("a-2/config", "two");
    scenario.write("key-1", "");
    scenario.run().expect(64, &["the file in/key-2"]);
    scenario.write("key-2", "");
    let report = scenario.run();
    assert_eq!(report.expect(0, &[]).lines("a-1"), ["one key-1"]);
    assert_eq!(report.lines("a-2"), ["two key-2"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_folder_is_absolute_in_a_run_and_a_placeholder_in_its_repro_file() {
    let program = shell("a", "echo @detcd fail $(cat {folder}/one $TWO)");
    let scenario = Scenario::new(&(program + "env = { TWO = '{folder}/two' }"));
    scenario.write("one", "first ");
    scenario.write("two", "second");
    scenario.sim(&["shrink", "in/scenario.toml", "--time", "20s"]).expect(0, &[]);
    let repro = fs::read_to_string(scenario.dir.path().join("repro.toml")).unwrap();
    assert!(repro.contains("{folder}/two") && !repro.contains(scenario.dir.path().to_str().unwrap()), "{repro}");
    scenario.sim(&["run", "repro.toml"]).expect(1, &["a says: first second"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn temporary_files_belong_to_one_machine_and_one_run() {
    let _of_host = tempfile::tempdir_in("/tmp").unwrap();
    let program = shell("a", "cd /tmp; echo has $(ls -A); touch of-{name}; sleep 999");
    let scenario = Scenario::new(&format!("{program}count = 2\n{CHECK}{}", fault("kind = 'kill'\non = 'a-1'")));
    for _ in 0..2 {
        let report = scenario.run();
        assert_eq!(report.expect(0, &[]).lines("a-1")[..2], ["has", "has of-a-1"]);
        assert_eq!(report.lines("a-2")[0], "has");
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_guest_changes_only_its_own_view_of_the_files_of_the_host() {
    let script = "set -e; cd {folder}/data; echo new >> changed; rm removed; mv moved there; mkdir made; \
                  echo * $(cat changed)";
    let scenario = Scenario::new(&(shell("a", script) + "user = 'root'\non_exit = 'done'"));
    let names = ["changed", "moved", "removed"];
    names.iter().for_each(|name| scenario.write(&format!("data/{name}"), "old "));
    assert_eq!(scenario.run().expect(0, &[]).lines("a"), ["changed made there old new"]);
    let data = scenario.dir.path().join("in/data");
    assert_eq!(names.map(|name| fs::read_to_string(data.join(name)).unwrap()), ["old "; 3]);
    assert_eq!(fs::read_dir(data).unwrap().count(), 3);
}
