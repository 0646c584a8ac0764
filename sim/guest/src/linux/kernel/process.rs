//! The state of a process.
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};

use super::{
    pending::{Pending, SIGNAL_MAX, SigInfo, SignalSet},
    thread::Thread,
};
use crate::{
    Child, Container, Exit, Output, Part,
    linux::{
        abi::{Pid, bits_if},
        code::Code,
        files::{Descriptors, Lines, Object, PipeEnd, Timer},
        fs::{Credentials, Inode},
        tracee::Tracee,
        wait::{Events, READABLE, WaitQueue, Wakeup},
    },
};

pub struct Process {
    pub identity: Identity,
    pub image: Image,
    pub settings: Settings,
    pub descriptors: Descriptors,
    pub threads: BTreeMap<Pid, Box<Thread>>,
    pub timers: BTreeMap<TimerId, SignalTimer>,
    /// The signals for the process as a whole. The first thread that does not block such a signal gets it.
    pub pending: Pending,
    /// A signal that will kill the process the next time it is scheduled.
    pub fatal_signal: Option<i32>,
    /// The thread to which that signal was sent.
    pub fatal_thread: Option<Pid>,
    pub is_stopped: bool,
    /// A stop or a continuation that the parent has not yet waited for.
    pub change: Option<Change>,
    /// `exit_signal` is sent to the parent when this process ends. `parent_death_signal` is sent to this process when
    /// the parent ends. 0 means no signal.
    pub exit_signal: i32,
    pub parent_death_signal: i32,
    /// Wakes a parent that waits in `vfork(2)`.
    pub vfork_parent: Option<Rc<Wakeup>>,
    /// This is woken when a child ends, stops or continues.
    pub children: WaitQueue,
    pub pidfd: Rc<PidFd>,
    pub started_ns: u64,
    /// The CPU time of this process, and the total CPU time of the children that it has reaped.
    pub cpu_ns: u64,
    pub children_cpu_ns: u64,
}

/// The ids of a process and of its parent, process group and session. See `credentials(7)`.
#[derive(Debug, Clone, Copy)]
pub struct Identity {
    pub pid: Pid,
    pub parent: Pid,
    pub group: Pid,
    pub session: Pid,
}

/// The program that a process runs. `execve` replaces it by a new real process.
pub struct Image {
    pub tracee: Rc<Tracee>,
    /// Processes that share their memory also share this.
    pub code: Rc<RefCell<Code>>,
    /// The number of turns for which the host still traps `cpuid`. It is `None` until the process starts a thread.
    pub cpuid_turns: Option<u32>,
    pub inode: Arc<Inode>,
    pub path: Vec<u8>,
    /// Whether the process loaded this program with `execve`, rather than inheriting it through `fork`.
    pub is_own: bool,
}

/// What a child inherits from its parent.
#[derive(Clone)]
pub struct Settings {
    /// Set if the process runs in a container.
    pub spawned: Option<Rc<Spawned>>,
    pub user: Credentials,
    pub directory: Arc<Inode>,
    pub umask: u32,
    pub nice: i32,
    /// The cores that the process has asked for. One thread runs at a time, so this has no effect.
    pub affinity: u64,
    /// The limits by resource. Only those on the stack, on descriptors and on the size of files have an effect.
    pub limits: [Limit; 16],
    /// The actions by signal number.
    pub actions: [Action; SIGNAL_MAX as usize + 1],
    /// The options of `prctl(2)` that were set, by the number of the request that sets them.
    pub options: BTreeMap<i32, u64>,
}

/// A process that the simulator has started in a container, and what its descendants share with it.
pub struct Spawned {
    pub pid: Pid,
    pub container: Container,
    pub part: Part,
    pub child: Child,
    pub outputs: [Rc<Lines>; Output::ALL.len()],
    /// The writing end of its standard input, until that is closed.
    pub input: RefCell<Option<PipeEnd>>,
}

#[derive(Debug, Clone, Copy)]
pub struct Limit {
    pub soft: u64,
    pub hard: u64,
}

/// The kernel's `struct sigaction`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Action {
    pub handler: u64,
    pub flags: u64,
    pub restorer: u64,
    pub mask: SignalSet,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerId {
    /// One of the three timers of `setitimer(2)`.
    Interval(i32),
    /// A timer of `timer_create(2)`.
    Posix(i32),
}

pub struct SignalTimer {
    pub timer: Rc<Timer>,
    /// The signal to send. Its number is 0 if the timer sends none.
    pub info: SigInfo,
    pub thread: Option<Pid>,
    /// The number of extra expirations that were merged into the last delivered signal (see `timer_getoverrun(2)`).
    pub overruns: u32,
}

/// What `wait(2)` reports about a child.
#[derive(Debug, Clone, Copy)]
pub enum Change {
    Ended(Exit),
    Stopped(i32),
    Continued,
}

pub struct Zombie {
    pub identity: Identity,
    pub exit: Exit,
    pub name: Vec<u8>,
    pub uid: u32,
    pub started_ns: u64,
    pub cpu_ns: u64,
    pub pidfd: Rc<PidFd>,
}

/// The object of `pidfd_open(2)`.
pub struct PidFd {
    pub pid: Pid,
    has_ended: Cell<bool>,
    queue: WaitQueue,
}

impl Process {
    pub fn new(identity: Identity, image: Image, settings: Settings, thread: Thread, now_ns: u64) -> Box<Process> {
        Box::new(Process {
            identity,
            image,
            settings,
            descriptors: Descriptors::default(),
            threads: BTreeMap::from([(identity.pid, Box::new(thread))]),
            timers: BTreeMap::new(),
            pending: Pending::default(),
            fatal_signal: None,
            fatal_thread: None,
            is_stopped: false,
            change: None,
            exit_signal: libc::SIGCHLD,
            parent_death_signal: 0,
            vfork_parent: None,
            children: WaitQueue::default(),
            pidfd: Rc::new(PidFd { pid: identity.pid, has_ended: false.into(), queue: WaitQueue::default() }),
            started_ns: now_ns,
            cpu_ns: 0,
            children_cpu_ns: 0,
        })
    }

    pub fn name(&self) -> &[u8] {
        self.threads.values().next().map_or(&[], |thread| &thread.name)
    }

    pub fn action(&self, signal: i32) -> Action {
        self.settings.actions[signal as usize]
    }
}

impl Settings {
    pub fn new(user: Credentials, directory: Arc<Inode>) -> Settings {
        let mut limits = [Limit { soft: u64::MAX, hard: u64::MAX }; _];
        limits[libc::RLIMIT_CORE as usize].soft = 0;
        limits[libc::RLIMIT_STACK as usize].soft = 8 << 20;
        limits[libc::RLIMIT_NOFILE as usize] = Limit { soft: 4096, hard: 65_536 };
        let actions = [Action::default(); _];
        Settings {
            spawned: None,
            user,
            directory,
            umask: 0o022,
            nice: 0,
            affinity: u64::MAX,
            limits,
            actions,
            options: BTreeMap::new(),
        }
    }

    pub fn descriptors_max(&self) -> u64 {
        self.limits[libc::RLIMIT_NOFILE as usize].soft
    }
}

impl Action {
    pub fn has(self, flag: i32) -> bool {
        self.flags as i32 & flag != 0
    }

    pub fn is_ignore(self) -> bool {
        self.handler as usize == libc::SIG_IGN
    }
}

impl Change {
    /// Returns the status that `wait(2)` gives.
    pub fn status(self) -> i32 {
        match self {
            Change::Ended(Exit::Code(code)) => code << 8,
            Change::Ended(Exit::Signal(signal)) => signal,
            Change::Stopped(signal) => signal << 8 | 0x7f,
            Change::Continued => 0xffff,
        }
    }

    /// Returns the SIGCHLD that tells of this change of a child.
    pub fn info(self, child: Pid, uid: u32) -> SigInfo {
        let (code, status) = match self {
            Change::Ended(Exit::Code(code)) => (libc::CLD_EXITED, code),
            Change::Ended(Exit::Signal(signal)) => (libc::CLD_KILLED, signal),
            Change::Stopped(signal) => (libc::CLD_STOPPED, signal),
            Change::Continued => (libc::CLD_CONTINUED, libc::SIGCONT),
        };
        SigInfo { value: status as u64, ..SigInfo::from_process(libc::SIGCHLD, code, child, uid) }
    }
}

impl PidFd {
    pub fn end(&self) {
        self.has_ended.set(true);
        self.queue.wake(READABLE);
    }
}

impl Object for PidFd {
    fn events(&self) -> Events {
        bits_if(self.has_ended.get(), READABLE)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.queue)
    }
}
