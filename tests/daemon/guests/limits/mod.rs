//! Tests that the simulator reports mistakes and nondeterministic runs, and that no guest process outlives its run.
mod refusals;

use std::{
    fs,
    io::{self, BufRead, BufReader},
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Child, Stdio},
};

use detcd_tests::support::wait;

use super::{Scenario, program, shell};

/// A running simulator process with one guest. The guest is known to have started, because it has printed a line.
pub struct Running {
    simulator: Child,
    pub guest: u32,
}

impl Running {
    pub fn start(scenario: &Scenario) -> Running {
        let mut command = scenario.command(&["run", "in/scenario.toml", "--log", "programs=info"]);
        let mut simulator = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        BufReader::new(simulator.stderr.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        Running { guest: *descendants(simulator.id()).first().expect("the guest runs"), simulator }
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

/// Returns the children of a process, each followed by its own descendants.
pub fn descendants(id: u32) -> Vec<u32> {
    let parent = format!("\nPPid:\t{id}\n");
    let ids = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let children = ids.filter(|id: &u32| status(*id).contains(&parent));
    children.flat_map(|child| [vec![child], descendants(child)].concat()).collect()
}

/// Sends a signal to `target`, which is the simulator or its process group. Then checks that the simulator leaves no
/// processes and no temporary files behind.
fn interrupt(scenario: &Scenario, simulator: &mut Child, target: i32, signal: i32) {
    let processes = descendants(simulator.id());
    assert!(processes.len() >= 3, "{processes:?}");
    // SAFETY: the call touches no memory, and the simulator is a child that was not waited for.
    unsafe { libc::kill(target, signal) };
    assert_eq!(simulator.wait().unwrap().signal(), Some(signal));
    wait::until("all processes have ended", || processes.iter().copied().all(has_ended));
    // The scenario's folder is also the simulator's `TMPDIR`, so leftover temporary files would be here.
    let names = fs::read_dir(&scenario.dir).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| !name.to_string_lossy().starts_with("core")).collect::<Vec<_>>(), ["in"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn no_process_of_a_guest_outlives_a_simulator_that_is_killed() {
    let script = "sleep 999 & (sleep 999; true) & sleep 1; exec ./specimen 'print here' busy";
    let scenario = Scenario::new(&(shell("a", script) + "files = ['specimen']"));
    for signal in [libc::SIGKILL, libc::SIGTERM, libc::SIGABRT] {
        let mut running = Running::start(&scenario);
        let id = running.simulator.id() as i32;
        interrupt(&scenario, &mut running.simulator, id, signal);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn an_interrupted_sweep_reports_what_it_has_and_leaves_nothing() {
    let scenario = Scenario::of_steps(&["fork", "busy"], "");
    // A sign of -1 negates the pid, which sends the signal to the whole process group, as a terminal does.
    for (sign, signal) in [(-1, libc::SIGTERM), (1, libc::SIGTERM), (1, libc::SIGKILL)] {
        let mut command = scenario.command(&["sweep", "in/scenario.toml", "--seeds", "1..1"]);
        let mut sweep = command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        wait::until("the guest has forked", || descendants(sweep.id()).len() >= 3);
        let target = sign * sweep.id() as i32;
        interrupt(&scenario, &mut sweep, target, signal);
        let summary = io::read_to_string(sweep.stdout.take().unwrap()).unwrap();
        assert_eq!(summary.contains("0 hold, 0 violated"), signal != libc::SIGKILL, "{summary}");
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_run_that_does_not_repeat_names_the_first_call_that_differs() {
    let call = "] write(1, \"drawn ";
    let sweep = |scenario: &Scenario, seeds| scenario.sim(&["sweep", "in/scenario.toml", "--seeds", seeds]);
    let failing = Scenario::of_steps(&["rdrand", "exit 1"], "");
    failing.run().expect(1, &["THIS RUN DOES NOT REPEAT", call, "again: 2.5"]);
    sweep(&failing, "1..2").expect(1, &["2 runs, of which 2 DID NOT REPEAT", call]);
    // A sweep runs some of the passing seeds twice, to check that they repeat.
    let passing = sweep(&Scenario::of_steps(&["rdrand"], "on_exit = 'done'"), "1..20");
    assert!(passing.code != 0 && passing.text.contains("THIS RUN DOES NOT REPEAT"), "{}", passing.text);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_trace_reads_like_strace_and_does_not_change_the_run() {
    let scenario = Scenario::of_steps(&["read /etc/missing"], "on_exit = 'done'");
    scenario.sim(&["run", "in/scenario.toml", "--verbose", "--trace", "trace.txt"]).expect(0, &[&scenario.hash(1)]);
    let trace = fs::read_to_string(scenario.dir.path().join("trace.txt")).unwrap();
    let line = regex::Regex::new(r#"(?m)^2\.5\d+s a \[\d+\] openat\(.*"/etc/missing".*\) = -1 ENOENT"#).unwrap();
    assert!(line.is_match(&trace), "{:?}", trace.lines().find(|line| line.contains("missing")));
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn where_guests_cannot_run_the_error_names_serve() {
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
    check(&format!("world = 'fast'\n{a}"), "the fast world does not have programs");
    check(&format!("{a}user = 'postgres'"), "guest, root");
    check(&fault("kind = 'kill'\non = 'n1'\nprocess = 'x'"), "a member is a single process");
    check(&fault("kind = 'pause'\non = 'a'\nprocess = '('"), "expected a regular expression");
    check(&fault("kind = 'kill'\non = 'b'"), "n7, a");
    check(
        &fault("kind = 'misdirected_write'\non = 'a'"),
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

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_guest_that_needs_too_much_memory_leaves_the_run_undecided() {
    let report = Scenario::of_steps(&["allocate 100", "busy"], "memory_mib = 50").run();
    report.expect(2, &["a needs more than 50 MiB of memory; if it should, raise its memory_mib"]);
    let forks = Scenario::new(&(shell("a", "while :; do sleep 999 & done") + "memory_mib = 10"));
    forks.run().expect(2, &["a needs more than 10 MiB of memory"]);
    let reserves = Scenario::new(&shell("a", "fallocate --length 8G file"));
    reserves.run().expect(2, &["the simulator refused fallocate(", "ENOSPC"]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "takes long; needs Linux on x86-64, and ptrace")]
fn a_flood_of_output_is_checked_but_not_kept() {
    let scenario = Scenario::new(&shell("a", "yes | head -n 300000; echo the last line; exit 1"));
    let report = scenario.sim(&["run", "in/scenario.toml", "--no-save"]);
    report.expect(1, &["a has printed too much", "| the last line"]);
}
