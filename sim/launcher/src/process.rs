//! Child processes that end when they are dropped, and at the latest when this process ends. Signals go to these
//! children only.
use std::{
    env, io,
    mem::MaybeUninit,
    os::unix::process::CommandExt,
    process::{Child, ChildStdin, ChildStdout, Command, ExitStatus},
    sync::{
        OnceLock,
        mpsc::{Sender, channel},
    },
    thread,
    time::{Duration, Instant},
};

const POLL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub struct Process {
    child: Child,
    leads_group: bool,
    /// The exit status, once the child has been waited for. Until then, the kernel does not reuse the child's id for
    /// another process or group.
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts `command` without passing on this process's `ETCD_*` and `ETCDCTL_*` environment variables. The kernel
    /// kills the child when this process ends.
    pub fn spawn(mut command: Command) -> io::Result<Process> {
        let given: Vec<_> = command.get_envs().map(|(name, _)| name.to_owned()).collect();
        for (name, _) in env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD") && !given.contains(&name) {
                command.env_remove(name);
            }
        }
        die_with_parent(&mut command);
        // The kernel kills a child when the *thread* that started it ends. The thread of a test ends with the test, so
        // all children are started by one thread that never ends.
        static SPAWNER: OnceLock<Sender<(Command, Sender<io::Result<Child>>)>> = OnceLock::new();
        let spawner = SPAWNER.get_or_init(|| {
            let (sender, jobs) = channel::<(Command, Sender<io::Result<Child>>)>();
            thread::spawn(move || jobs.into_iter().for_each(|(mut command, reply)| drop(reply.send(command.spawn()))));
            sender
        });
        let (reply, answer) = channel();
        spawner.send((command, reply)).expect("the spawner never ends");
        Ok(Process { child: answer.recv().expect("the spawner answers")?, leads_group: false, status: None })
    }

    /// Like `spawn`, but puts the child in a new process group. Signals go to the whole group, so they reach the member
    /// even if `command` is a wrapper script.
    pub fn spawn_group(mut command: Command) -> io::Result<Process> {
        command.process_group(0);
        let mut process = Process::spawn(command)?;
        process.leads_group = true;
        Ok(process)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Returns the exit status, or `None` while the process runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.status = self.child.try_wait().expect("a child can be waited for");
        self.status
    }

    /// Waits until the process ends. Returns `None` if it still runs after `bound`.
    pub fn wait(&mut self, bound: Duration) -> Option<ExitStatus> {
        let start = Instant::now();
        loop {
            match self.ended() {
                Some(status) => return Some(status),
                None if start.elapsed() > bound => return None,
                None => thread::sleep(POLL),
            }
        }
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(&mut self, signal: i32) {
        if self.status.is_none() {
            let id = self.id() as libc::pid_t;
            let target = if self.leads_group { -id } else { id };
            // SAFETY: kill(2) takes two integers and touches no memory of this process.
            let result = unsafe { libc::kill(target, signal) };
            assert_eq!(result, 0, "kill: {}", io::Error::last_os_error());
        }
    }

    /// Suspends the process until `resume`. When this returns, none of its threads runs, not even in the kernel.
    pub fn pause(&mut self) {
        self.signal(libc::SIGSTOP);
        let mut info = MaybeUninit::<libc::siginfo_t>::zeroed();
        // SAFETY: `info` is of the type that waitid(2) fills in, and outlives the call.
        let result = unsafe { libc::waitid(libc::P_PID, self.child.id(), info.as_mut_ptr(), libc::WSTOPPED) };
        assert_eq!(result, 0, "waitid: {}", io::Error::last_os_error());
    }

    pub fn resume(&mut self) {
        self.signal(libc::SIGCONT);
    }

    pub fn kill9(&mut self) {
        self.signal(libc::SIGKILL);
        self.status = Some(self.child.wait().expect("a child can be waited for"));
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill9();
    }
}

fn die_with_parent(command: &mut Command) {
    let parent = std::process::id();
    let ask_kernel = move || {
        // SAFETY: both calls take integers only and are async-signal-safe, as required between fork and exec.
        let orphan =
            unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 || libc::getppid() as u32 != parent };
        if orphan { Err(io::Error::from_raw_os_error(libc::ESRCH)) } else { Ok(()) }
    };
    // SAFETY: the closure allocates nothing and takes no lock.
    unsafe { command.pre_exec(ask_kernel) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{io::Read, os::unix::process::ExitStatusExt, process::Stdio};

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(Stdio::piped());
        command
    }

    #[test]
    fn a_process_outlives_the_thread_that_asked_for_it() {
        let mut process = thread::spawn(|| Process::spawn(shell("exec sleep 60")).unwrap()).join().unwrap();
        assert_eq!(process.wait(Duration::from_millis(50)), None);
        process.signal(libc::SIGTERM);
        assert_eq!(process.wait(Duration::from_secs(60)).unwrap().signal(), Some(libc::SIGTERM));
    }

    #[test]
    fn dropping_a_group_kills_the_children_of_a_script() {
        let mut process = Process::spawn_group(shell("(echo; sleep 60; echo alive) & wait")).unwrap();
        let mut output = process.take_stdout().unwrap();
        output.read_exact(&mut [0]).unwrap();
        drop(process);
        assert_eq!(io::read_to_string(output).unwrap(), "");
    }
}
