//! In a scenario without members, faults choose among the machines of a program.
use super::{
    super::{CHECK, fault},
    program, shell, without_members,
};

/// Returns the machines that a kill with this target hits. Each machine of `db` runs the script.
fn killed(script: &str, pattern: &str, on: &str) -> Vec<&'static str> {
    let db = shell("db", &format!("echo up; {script}; exec sleep 999"));
    let fault = fault(&format!("kind = 'kill'\non = '{on}'"));
    let report = without_members(&format!("{db}count = 2\nleader = '{pattern}'\n{CHECK}{fault}")).run();
    let has_restarted =
        |name: &&str| report.expect(0, &[]).lines(name).iter().filter(|line| **line == "up").count() > 1;
    ["db-1", "db-2"].into_iter().filter(has_restarted).collect()
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_leader_is_the_machine_that_the_last_matching_line_names() {
    let in_turn = "sleep ${DETCD_NAME#db-}; echo I lead";
    assert_eq!(killed(in_turn, "I lead", "leader"), ["db-2"]);
    assert_eq!(killed(in_turn, "I lead", "db/follower"), ["db-1"]);
    assert_eq!(killed(in_turn, "I lead", "db/all"), ["db-1", "db-2"]);
    assert_eq!(killed("echo elected db-1", r"elected (\S+)", "db/leader"), ["db-1"]);
    assert_eq!(killed("echo elected $(getent hosts db-2)", r"elected (\S+)", "db/leader"), ["db-2"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_partition_cuts_a_server_off_from_other_servers_or_from_clients() {
    #[track_caller]
    fn check(links: &str, delayed: &str) {
        let server = program("server", &["listen", "idle"]);
        let peer = program("peer", &["listen", "sleep 3000", "echo server:7000", "idle"]);
        let client = program("client", &["sleep 3000", "echo server:7000", "idle"]);
        let fault = fault(&format!("kind = 'partition'\non = 'server'\nlinks = '{links}'"));
        let report = without_members(&format!("{server}{peer}{client}{CHECK}{fault}")).run();
        for name in ["peer", "client"] {
            let (at, _) = *report.expect(0, &[]).printed(name).last().unwrap();
            assert_eq!(at > 7.0, name == delayed, "{}", report.text);
        }
    }
    check("nodes", "peer");
    check("clients", "client");
}

#[test]
fn what_needs_members_is_refused_without_them() {
    let idle = program("a", &["idle"]);
    let refused = |fields: &str, expected: &str| _ = without_members(fields).run().expect(64, &[expected]);
    refused("", "needs programs");
    refused(&format!("[workload]\n{idle}"), "this needs members");
    refused(&format!("{idle}{}", fault("kind = 'kill'")), "this scenario has no members; expected one of a, a/all");
    refused(&format!("{idle}{}", fault("kind = 'kill'\non = 'leader'")), "give a program the field `leader`");
    let when = "[[faults]]\nkind = 'kill'\non = 'a'\nwhen = 'serving'\nduration_ms = 1\n";
    refused(&format!("{idle}{when}"), "expected before|after OPERATION");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_operations_of_a_follower_do_not_count_for_the_leader() {
    let script = "echo up; : >f; [ $DETCD_NAME = db-1 ] && echo I lead; while sleep 0.$((4 / ${DETCD_NAME#db-})); do sync f; done";
    let fault = "[[faults]]\nkind = 'kill'\non = 'leader'\nwhen = 'before fsync 3'\nduration_ms = 100\n";
    let report = without_members(&format!("{}count = 2\nleader = 'I lead'\n{CHECK}{fault}", shell("db", script))).run();
    assert_eq!(report.expect(0, &[]).lines("db-1"), ["up", "I lead", "up", "I lead"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_pattern_that_finds_no_leader_is_blamed() {
    let db = shell("db", "echo up; : >f; while sleep 1; do sync f; done");
    let run = |more: &str| without_members(&format!("{db}leader = 'I lead'\n{CHECK}{more}")).run();
    run("[search]").expect(2, &["the pattern `leader` of db finds no leader"]);
    run("[[faults]]\nkind = 'kill'\non = 'leader'\nwhen = 'before fsync'\nduration_ms = 1\n")
        .expect(2, &["Let the program's pattern `leader` match a line"]);
}
