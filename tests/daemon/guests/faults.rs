//! Process, clock and network faults affect guest programs as they would on real machines.
use super::{CHECK, Report, Scenario, fault, program};

/// Runs a client that is connected to a server from 3 s on and reports when the connection ends. The fault lasts from 5
/// s to 7 s.
fn connection_under(fields: &str, steps: &[&str]) -> Report {
    let server = program("server", &["listen", "sleep 999000"]);
    let client = program("client", &[steps, &["sleep 999000"]].concat());
    let fault = fault(fields);
    let report = Scenario::new(&format!("run_ms = 60_000\n{server}{client}start_ms = 3_000\n{CHECK}{fault}")).run();
    assert_ne!(report.code, 1, "{}", report.text);
    report
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_peer_learns_of_a_kill_at_once_and_of_a_power_loss_only_by_probes() {
    #[track_caller]
    fn check(fault: &str, step: &str, expected: Option<(u64, &str)>) {
        let report = connection_under(fault, &[step]);
        let end = report.printed("client").get(1).map(|(at, line)| (*at as u64, *line));
        assert_eq!(end, expected, "{}", report.text);
    }
    check("kind = 'kill'\non = 'server'", "hold server:7000", Some((5, "closed")));
    check("kind = 'power_loss'\non = 'server'", "hold server:7000", None);
    check("kind = 'power_loss'\non = 'server'", "hold server:7000 20", Some((23, "ConnectionReset")));
    check(
        "kind = 'reset_connections'\non = 'client'\nlinks = 'all'\nperiod_ms = 5_000",
        "hold server:7000",
        Some((5, "ConnectionReset")),
    );
    check("kind = 'kill'\non = 'n2'", "hold n2:2379", Some((5, "closed")));
    check("kind = 'power_loss'\non = 'n2'", "hold n2:2379", None);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn faults_of_the_network_delay_what_guests_send_each_other() {
    #[track_caller]
    fn check(fault: &str, expected_s: std::ops::Range<f64>) {
        let report = connection_under(fault, &["sleep 2500", "echo server:7000"]);
        let (at, line) = report.printed("client")[0];
        assert!(line == "echoed" && expected_s.contains(&at), "{}", report.text);
    }
    // By default, a partition cuts only the client's links to the members.
    check("kind = 'partition'\non = 'client'", 5.5..5.6);
    check("kind = 'partition'\non = 'client'\nlinks = 'all'", 8.5..8.6);
    check("kind = 'latency'\non = 'server'\nlinks = 'clients'\nextra_ms = 100", 5.9..6.0);
    check("kind = 'pause'\non = 'server'", 7.0..7.1);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn faults_of_clocks_change_what_a_guest_reads_and_how_long_it_sleeps() {
    let jump = connection_under(
        "kind = 'clock_jump'\non = 'client'\nms = 3_600_000",
        &["sleep 2500", "clock", "sleep 2000", "clock"],
    );
    assert_eq!(jump.lines("client"), ["wall 1790003605", "wall 1790000007"]);
    let drift =
        connection_under("kind = 'clock_drift'\non = 'client'\nppm = -500_000", &["sleep 2100", "sleep 500", "clock"]);
    assert!((6.0..6.3).contains(&drift.printed("client")[0].0), "{}", drift.text);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_machine_keeps_its_own_directory_when_its_process_starts_again() {
    let faults = "[[faults]]\nkind = 'stop'\non = 'a-1'\nat_ms = [4_000]\nduration_ms = 500\n\
                  [[faults]]\nkind = 'power_loss'\non = 'a-1'\nat_ms = [6_000]\nduration_ms = 500\n";
    let report = Scenario::of_steps(&["count", "await-term"], &format!("count = 2\n{CHECK}{faults}")).run();
    assert_eq!(report.expect(0, &[]).lines("a-1"), ["start 1", "terminated", "start 2", "start 3"]);
    assert_eq!(report.lines("a-2"), ["start 1"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_wait_for_a_wall_time_follows_a_jump_of_the_clock() {
    for way in ["sleep", "condition", "timerfd"] {
        // Without a jump, the wait would end at 6 s.
        for (jump_ms, expected_s) in [(60_000, 5.0..5.1), (500, 5.49..5.6), (-60_000, 7.0..7.1)] {
            let jump = format!("kind = 'clock_jump'\non = 'client'\nms = {jump_ms}");
            let report = connection_under(&jump, &[&format!("await-wall {way} 3")]);
            assert!(expected_s.contains(&report.printed("client")[0].0), "{way}, {jump_ms}: {}", report.text);
        }
    }
}
