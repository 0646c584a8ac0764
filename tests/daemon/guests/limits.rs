//! The simulator reports what it cannot simulate, and no guest program outlives its run.
use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Stdio},
};

use detcd_tests::support::wait;

use super::{Scenario, program};

/// A simulator whose only guest has printed a line.
pub struct Running {
    simulator: Child,
    pub guest: u32,
}

impl Running {
    pub fn start(scenario: &Scenario) -> Running {
        let mut command = scenario.command(&["run", "in/scenario.toml", "--log", "programs=info"]);
        let mut simulator = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        BufReader::new(simulator.stderr.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        let parent = format!("\nPPid:\t{}\n", simulator.id());
        let ids = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let mut children = ids.filter(|id: &u32| status(*id).contains(&parent));
        Running { guest: children.next().expect("the guest runs"), simulator }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.simulator.kill().and_then(|()| self.simulator.wait()); // The simulator may already have ended.
    }
}

/// Returns the content of `/proc/ID/status`, which is empty if there is no such process.
fn status(id: u32) -> String {
    fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default()
}

pub fn has_ended(id: u32) -> bool {
    status(id).is_empty() || status(id).contains("State:\tZ")
}

fn has_machines(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with("detcd-machines"))
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn no_guest_outlives_a_simulator_that_is_killed() {
    let scenario = Scenario::of_steps(&["print here", "spin"], "");
    for signal in [libc::SIGKILL, libc::SIGTERM, libc::SIGABRT] {
        let running = Running::start(&scenario);
        assert!(!has_ended(running.guest));
        // SAFETY: the call touches no memory, and the process is a child that was not waited for.
        unsafe { libc::kill(running.simulator.id() as i32, signal) };
        wait::until("the guest has ended", || has_ended(running.guest));
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_call_that_is_not_simulated_ends_the_run_and_says_what_to_do() {
    for (step, advice) in [
        (
            "fork",
            "a calls clone for a child process, which is not simulated. A program may start threads, but no other \
             process",
        ),
        ("alarm", "a calls alarm, which is not simulated. Use a timeout"),
        (
            "signalfd",
            "a calls signalfd4, which is not simulated. Turn off the part of the program that makes this call, or \
             test it with `serve`",
        ),
    ] {
        let scenario = Scenario::of_steps(&["print @detcd enter job", step, "sleep 99000"], "");
        scenario.run().expect(2, &[advice]);
        assert!(!has_machines(scenario.dir.path()));
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_run_that_does_not_repeat_names_the_first_call_that_differs() {
    let outside = tempfile::tempdir().unwrap();
    let count = format!("count {}/starts", outside.path().display());
    let difference = ["THIS RUN DOES NOT REPEAT", "thread 0 of a calls openat, with the result -2", "again: at 2.5"];
    Scenario::of_steps(&[&count, "exit 1"], "").run().expect(1, &difference);
    // A sweep runs some of the passing seeds twice, to check that they repeat.
    let sweep =
        Scenario::of_steps(&[&count], "on_exit = 'done'").sim(&["sweep", "in/scenario.toml", "--seeds", "1..20"]);
    assert!(sweep.code != 0 && sweep.text.contains("THIS RUN DOES NOT REPEAT"), "{}", sweep.text);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn where_guests_cannot_run_the_error_names_serve() {
    use std::os::unix::process::CommandExt;
    let scenario = Scenario::of_steps(&[], "");
    let mut command = scenario.command(&["run", "in/scenario.toml"]);
    // This seccomp filter refuses `personality`, as Docker's default profile does.
    let refuse_personality = || {
        let instruction = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut filter = [
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, libc::SYS_personality as u32),
            instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
            instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: the pointers are valid during the calls.
        unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
            libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program);
        }
        Ok(())
    };
    // SAFETY: the closure makes only system calls.
    let output = unsafe { command.pre_exec(refuse_personality) }.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(64) && error.contains("a cannot run here") && error.contains("use `serve`"),
        "{error}"
    );
}

#[test]
fn mistakes_in_programs_are_named_before_the_run() {
    #[track_caller]
    fn check(fields: &str, error: &str) {
        Scenario::new(fields).run().expect(64, &[error]);
    }
    let a = program("a", &[]);
    let fault = |fields| format!("{a}[[faults]]\nat_ms = [1]\nduration_ms = 1\n{fields}");
    check(
        "[[programs]]\nname = 'a'\ncommand = ['./missing']",
        "a does not start: in/missing does not exist; build it first",
    );
    check("[[programs]]\nname = 'a'\ncommand = ['specimen']", "for a file beside the scenario write ./specimen");
    check("[[programs]]\nname = 'a'\ncommand = ['./scenario.toml']", "is not an executable file");
    check("[[programs]]\nname = 'a'\ncommand = './specimen x'", "expected a list of strings");
    check(&format!("{a}files = ['missing.py']"), "the file in/missing.py");
    check(&format!("{a}files = ['x/config', 'y/config']"), "x/config and y/config would have the same name");
    check(&format!("folder = 'gone'\n{a}"), "folder = \"gone\", relative to the working directory");
    check(&format!("{a}[[checks]]\nkind = 'never'\nline = \"\\d\""), "in single quotes a backslash stays");
    check(&format!("{a}env = {{ PORT = 80 }}"), "expected a table of strings");
    check(&format!("{a}exit_codes = [1]"), "set on_exit to restart, stay or done");
    check(&format!("{a}{a}"), "another program has the name \"a\"");
    check(&program("leader", &[]), "this name is reserved");
    check(&program("My Worker", &[]), "expected a host name");
    check(&format!("workload.clients = 2\n{a}"), "programs replace the simulator's own clients");
    check(&format!("world = 'fast'\n{a}"), "the fast world does not have programs");
    check(&fault("kind = 'kill'\non = 'b'"), "n7, a");
    check(
        &fault("kind = 'disk_full'\non = 'a'"),
        "this fault works only on members; the faults for programs are power_loss, kill",
    );
    check(&fault("kind = 'partition'\non = 'a'\nshape = 'bridge'"), "this shape applies only between members");
    check(&format!("{a}[[checks]]\nkind = 'never'\nline = '('"), "expected a regular expression");
    check(&format!("{a}[[checks]]\nkind = 'fenced'\nname = 'x'\nwrite = 'token'"), "expected a group in parentheses");
    check(
        &format!("{a}[[checks]]\nkind = 'never'\nline = 'x'\nprogram = 'b'"),
        "there is no such program; expected one of a",
    );
}
