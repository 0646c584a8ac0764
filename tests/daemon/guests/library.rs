//! Tests `World::start_command` of `detcd-test`.
use std::{fs, time::Duration};

use detcd_test::{Command, Test, sleep};

use super::SPECIMEN;

fn specimen(steps: &[&str]) -> Command {
    Command::new(SPECIMEN).args(steps)
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Counts the child processes of this test that have this argument, including zombies.
fn children_with(argument: &str) -> usize {
    let parent = format!("\nPPid:\t{}\n", std::process::id());
    let read = |entry: &fs::DirEntry, file| fs::read_to_string(entry.path().join(file)).unwrap_or_default();
    let entries = fs::read_dir("/proc").unwrap().map(Result::unwrap);
    entries.filter(|entry| read(entry, "status").contains(&parent) && read(entry, "cmdline").contains(argument)).count()
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_command_and_a_closure_share_their_checks() {
    let failure = Test::default().seeds(1..=1).failure(|world| async move {
        let report = world.fenced("report");
        let paused = world.start_command("a", &specimen(&["sleep 2000", "print @detcd write report 1", "sleep 98765"]));
        sleep(seconds(1)).await;
        paused.pause();
        sleep(seconds(5)).await;
        report.write("b", 2);
        paused.resume();
        sleep(seconds(1)).await;
    });
    let failure = failure.unwrap();
    assert_eq!(failure.why, "check: report: a writes with token 1, after b has written with token 2");
    assert!(failure.repeats, "{failure}");
    assert_eq!(children_with("sleep 98765"), 0);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_command_has_the_faults_of_any_machine() {
    Test::default().seeds(1..=3).must_run("job").run(|world| async move {
        let job = world.exclusive("job");
        let machine = world.start_command("a", &specimen(&["print @detcd enter job", "sleep 99000"]));
        for (entered, stop) in [(1, detcd_test::Machine::kill as fn(&_)), (2, detcd_test::Machine::power_off)] {
            sleep(seconds(1)).await;
            stop(&machine);
            sleep(seconds(1)).await;
            assert_eq!(job.entered(), entered);
            machine.restart();
        }
        machine.cut_off();
        let echoes = world.applied("echoes");
        world.start_command("server", &specimen(&["listen", "sleep 99000"]));
        let steps = ["sleep 100", "echo server:7000", "print @detcd apply echoes 1"];
        let client = world.start_command("client", &specimen(&steps).must_exit([0]));
        client.cut_off();
        sleep(seconds(2)).await;
        assert_eq!(echoes.count(), 0);
        client.reconnect();
        sleep(seconds(3)).await;
        assert_eq!(echoes.count(), 1);
    });
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_command_that_ends_wrongly_is_a_failure_and_one_that_cannot_run_is_none() {
    let failure = |command: Command| {
        Test::default().seeds(1..=1).failure(move |world| {
            world.start_command("a", &command);
            sleep(seconds(1))
        })
    };
    assert!(failure(specimen(&["exit 3"])).unwrap().why.contains("a ends with exit code 3"));
    assert!(failure(specimen(&["sleep 99000"]).must_exit([0])).unwrap().why.contains("a has not ended"));
    for (command, why) in [
        (specimen(&["unknown-call", "exit 3"]), "the simulator refused mq_getsetattr"),
        (Command::new("./missing"), "a does not start"),
    ] {
        let panic = std::panic::catch_unwind(|| failure(command)).unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains(&format!("proves nothing: {why}")));
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_check_that_is_made_late_knows_what_was_printed_before() {
    Test::default().seeds(1..=1).run(|world| async move {
        world.start_command("a", &specimen(&["print @detcd write report 7", "sleep 99000"]));
        sleep(seconds(1)).await;
        assert_eq!(world.fenced("report").newest(), Some(7));
    });
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_command_can_run_as_root() {
    Test::default().seeds(1..=1).run(|world| async move {
        let command = Command::new("/bin/sh").args(["-c", "echo @detcd write {name} $(id -u)"]).must_exit([0]);
        world.start_command("a", &command);
        world.start_command("b", &command.run_as_root());
        sleep(seconds(1)).await;
        assert_eq!(["a", "b"].map(|name| world.fenced(name).newest()), [Some(1000), Some(0)]);
    });
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_guest_that_never_comes_to_its_next_call_is_named_and_killed() {
    let step = "sleep 87654";
    let command = specimen(&["fork", "spin", step]);
    let failure = Test::default().seeds(1..=1).failure(move |world| {
        world.start_command("a", &command);
        sleep(seconds(11))
    });
    let why = failure.unwrap().why;
    assert!(why.starts_with("check: a hangs: the thread "), "{why}");
    assert_eq!(children_with(step), 0);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_test_begins_again_if_its_guest_counts_while_it_spins() {
    let command = specimen(&["count-until-set", "print @detcd fail it has gone on"]);
    let failure = Test::default().seeds(1..=1).failure(move |world| {
        world.start_command("a", &command);
        sleep(seconds(1))
    });
    assert!(failure.unwrap().why.starts_with("check: a says: it has gone on"));
}

#[test]
fn a_closure_that_opens_a_real_socket_is_told_both_ways() {
    let failure = Test::default().seeds(1..=1).failure(|world| {
        world.start("a", |_| async { drop(tokio::net::TcpListener::bind("127.0.0.1:0").await) });
        sleep(seconds(1))
    });
    let why = failure.unwrap().why;
    assert!(why.contains("network.default_channel()") && why.contains("World::start_command"), "{why}");
}
