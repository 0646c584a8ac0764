//! Lets other tasks and threads see the processes of a guest, signal them and kill them.
use std::{collections::BTreeMap, fmt, fs, io, mem, ptr, sync::Arc};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

use crate::{Child, Command, Container, Exit, Output, Part, container::Spawn};

/// A sentence about a thread, followed by its backtrace. Displaying it can take a second, because that reads the
/// symbols.
pub type Report = Arc<dyn fmt::Display + Send + Sync>;

/// A handle to a guest. Clones refer to the same guest. To pause all its processes, do not poll it. To kill them, drop
/// it.
#[derive(Clone, Default)]
pub struct Control(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    task: Arc<AtomicWaker>,
    /// For each output, the bytes after the last newline.
    lines: Mutex<[Vec<u8>; Output::ALL.len()]>,
}

#[derive(Default)]
struct State {
    /// The signals that have not been sent yet, as `(receiving pid, signal)`. A pid of `None` means the first process.
    signals: Vec<(Option<i32>, i32)>,
    /// Maps the id of each real process to the id that the guest sees. An entry is removed before the host can reuse
    /// the real id for another process.
    processes: BTreeMap<i32, i32>,
    /// The processes that the machine has yet to start.
    spawns: Vec<Spawn>,
    children: Vec<Child>,
    crash: Option<Report>,
    endless_loop: Option<Report>,
}

/// A running process of a guest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessInfo {
    /// The process id, as the guest sees it.
    pub pid: i32,
    /// The command line as `ps` shows it, which a process may have replaced by a title.
    pub command_line: String,
}

impl Control {
    /// Starts a process in a container when the guest runs next. The machine must have no command of its own.
    pub fn spawn(&self, command: Command, container: Container, part: Part) -> Child {
        let child = Child::new(self.0.task.clone());
        let State { spawns, children, .. } = &mut *self.0.state.lock();
        children.retain(|child| child.ending().is_none());
        children.push(child.clone());
        spawns.push(Spawn { command, container, part, child: child.clone() });
        self.wake();
        child
    }

    /// Tells the handles of all spawned processes that these have ended, because their machine has.
    pub fn end_children(&self, exit: Exit) {
        let State { spawns, children, .. } = &mut *self.0.state.lock();
        spawns.clear();
        children.drain(..).for_each(|child| child.end(Ok(exit)));
    }

    /// Lets the guest notice that its volumes have changed.
    pub fn wake(&self) {
        self.0.task.wake();
    }

    /// Sends a signal to the guest's first process, or to the main process of each of its containers. It arrives when
    /// the guest runs next.
    pub fn signal(&self, signal: i32) {
        self.0.state.lock().signals.push((None, signal));
        self.0.task.wake();
    }

    /// Sends a signal to one of [`Control::processes`], if that process still runs.
    pub fn signal_process(&self, pid: i32, signal: i32) {
        self.0.state.lock().signals.push((Some(pid), signal));
        self.0.task.wake();
    }

    /// Returns the running processes, ordered by their ids.
    pub fn processes(&self) -> Vec<ProcessInfo> {
        let describe = |(real, pid): (&i32, &i32)| {
            let words = fs::read(format!("/proc/{real}/cmdline")).unwrap_or_default();
            let command_line = String::from_utf8_lossy(&words).replace('\0', " ").trim_end().to_owned();
            ProcessInfo { pid: *pid, command_line }
        };
        let mut processes: Vec<_> = self.0.state.lock().processes.iter().map(describe).collect();
        processes.sort();
        processes
    }

    /// Takes the lines that the guest has begun to print, but has not ended with a newline.
    pub fn take_unfinished_lines(&self) -> Vec<(Output, String)> {
        let lines = Output::ALL.into_iter().zip(mem::take(&mut *self.0.lines.lock()));
        let begun = lines.filter(|(_, line)| !line.is_empty());
        begun.map(|(output, line)| (output, String::from_utf8_lossy(&line).into_owned())).collect()
    }

    /// Describes the latest crash of one of the guest's processes, if that was within the guest's last second.
    pub fn crash(&self) -> Option<Report> {
        self.0.state.lock().crash.clone()
    }

    /// Describes a thread that has been spinning for [`Options::spin_max`](crate::Options::spin_max).
    pub fn endless_loop(&self) -> Option<Report> {
        self.0.state.lock().endless_loop.clone()
    }

    /// Returns the resident memory of the running processes. A page counts for each process that maps it.
    pub fn resident_bytes(&self) -> u64 {
        self.sum_kibibytes("status", "VmRSS:")
    }

    /// Like [`Control::resident_bytes`], but a page is divided among the processes that map it. This takes far longer.
    pub fn proportional_bytes(&self) -> u64 {
        self.sum_kibibytes("smaps_rollup", "Pss:")
    }

    /// Adds up a field of a file in `/proc/PID` over the running processes, and returns it in bytes.
    fn sum_kibibytes(&self, file: &str, field: &str) -> u64 {
        let kibibytes = |real: i32| {
            let text = fs::read_to_string(format!("/proc/{real}/{file}")).ok()?;
            text.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB")?.parse::<u64>().ok())
        };
        let processes: Vec<_> = self.0.state.lock().processes.keys().copied().collect();
        processes.into_iter().filter_map(kibibytes).sum::<u64>() << 10
    }

    /// Kills the real processes, and waits until they are gone. Any thread may call this, even while the guest is
    /// blocking the thread that runs it.
    pub fn abandon(&self) {
        let processes = mem::take(&mut self.0.state.lock().processes);
        processes.into_keys().for_each(kill_and_reap);
    }
}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
impl Control {
    /// Appends to the unfinished line of this output, and returns its new length.
    pub(crate) fn extend_line(&self, output: Output, bytes: &[u8]) -> usize {
        let line = &mut self.0.lines.lock()[output as usize];
        line.extend_from_slice(bytes);
        line.len()
    }

    pub(crate) fn take_line(&self, output: Output) -> Vec<u8> {
        mem::take(&mut self.0.lines.lock()[output as usize])
    }

    pub(crate) fn set_crash(&self, report: Option<Report>) {
        self.0.state.lock().crash = report;
    }

    pub(crate) fn set_endless_loop(&self, report: Option<Report>) {
        self.0.state.lock().endless_loop = report;
    }

    pub(crate) fn add_process(&self, real: i32, pid: i32) {
        self.0.state.lock().processes.insert(real, pid);
    }

    pub(crate) fn has_process(&self, real: i32) -> bool {
        self.0.state.lock().processes.contains_key(&real)
    }

    pub(crate) fn replace_process(&self, real: i32, copy: i32) {
        let processes = &mut self.0.state.lock().processes;
        let pid = processes.remove(&real).expect("only a living process is copied");
        processes.insert(copy, pid);
    }

    /// Removes a real process from the list, and returns whether it was listed.
    pub(crate) fn forget_process(&self, real: i32) -> bool {
        self.0.state.lock().processes.remove(&real).is_some()
    }

    pub(crate) fn kill_process(&self, real: i32) {
        if self.forget_process(real) {
            kill_and_reap(real);
        }
    }

    pub(crate) fn take_spawns(&self) -> Vec<Spawn> {
        mem::take(&mut self.0.state.lock().spawns)
    }

    /// Takes the signals that were sent since the last call, and registers `task` to be woken by the next signal.
    pub(crate) fn take_signals(&self, task: &std::task::Waker) -> Vec<(Option<i32>, i32)> {
        self.0.task.register(task);
        mem::take(&mut self.0.state.lock().signals)
    }
}

/// Kills and reaps a real process. It leads its own process group, so waiting for that group reaps all its threads.
fn kill_and_reap(real: i32) {
    // SAFETY: the calls touch no memory.
    unsafe {
        libc::kill(real, libc::SIGKILL);
        while libc::waitpid(-real, ptr::null_mut(), 0) > 0
            || io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
        {}
    }
}
