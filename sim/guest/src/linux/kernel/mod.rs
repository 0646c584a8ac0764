//! The state of a running machine, and the operations that several system calls share.
//!
//! `process` and `thread` hold the state of each, `lifecycle` creates and ends them, and `exec` loads programs.
//! `memory` accesses the current process's memory, `open` its paths and descriptors, and `disk` the stored files.
//! `signals` sends signals and runs their handlers. `futex` and `timers` wake threads. `proc` generates
//! `/proc` and `/sys`, and `post_mortem` describes crashes. `containers` runs the containers of a pod.
mod containers;
mod disk;
mod exec;
mod futex;
mod lifecycle;
mod memory;
mod open;
mod pending;
mod post_mortem;
mod proc;
mod process;
mod signals;
mod thread;
mod timers;

use std::{
    collections::BTreeMap,
    fs,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    rc::{Rc, Weak},
    sync::Arc,
};

use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{RngCore, SeedableRng},
};

pub use self::{
    exec::Invocation,
    futex::{ALL_BITS, Scope},
    lifecycle::CloneArgs,
    memory::Exchange,
    pending::{SIGNAL_MAX, SigInfo, SignalFd, SignalSet, SignalWatch, UNBLOCKABLE, bit},
    proc::{CORES, MEMORY_BYTES, RELEASE},
    process::{Action, Change, Identity, Limit, PidFd, Process, Settings, SignalTimer, TimerId, Zombie},
    thread::{AltStack, Call, OnSignal, SplitUpdate, Thread},
};
use self::{futex::Futexes, process::Spawned};
use super::{
    abi::{Answer, Errno, Fd, Flags, Halt, Pid, Refused},
    clock::{Clock, ClockKind},
    code::Code,
    files::{Inotify, Lines, Locks, Pipe, Timer},
    fs::{Credentials, Device, Disk, Follow, Inode, Kind, memory_file},
    net::{NAME_SERVER, Network},
    tracee::{Tracee, Vdso, check_host, prepare_host},
};
use crate::{ASSERTIONS, Command, Control, Error, Exit, Machine, Output, Part};

/// The parent of the first process and of all orphans. It is no real process, and reaps its children at once.
pub const INIT: Pid = 1;

/// The environment variables that every guest has, unless its command says otherwise.
const VARIABLES: [(&str, &str); 9] = [
    ("PATH", "/usr/local/bin:/usr/bin:/bin"),
    ("TMPDIR", "/machine/.temporary"),
    ("TZ", "UTC"),
    ("LANG", "C.UTF-8"),
    // `.pyc` files would be lost at the end of the run, and each would use up a host file descriptor until then.
    ("PYTHONDONTWRITEBYTECODE", "1"),
    ("PYTHONUNBUFFERED", "1"),
    // Older versions of OpenSSL have `cpuid` and `rdrand` in functions that the simulator cannot find.
    ("OPENSSL_ia32cap", "~0x4000000000000000:~0x40000"),
    ("ANTITHESIS_SDK_LOCAL_OUTPUT", ASSERTIONS),
    ("ANTITHESIS_OUTPUT_DIR", "/dev/antithesis"),
];

pub struct Kernel {
    pub machine: Rc<dyn Machine>,
    pub control: Control,
    /// The files of the machine, as the current process sees them.
    pub disk: Disk,
    pub network: Rc<Network>,
    pub vdso: Rc<Vdso>,
    pub clock: Clock,
    random: Xoshiro256PlusPlus,

    pub processes: BTreeMap<Pid, Box<Process>>,
    /// The processes that have ended and that their parents have not yet waited for.
    pub zombies: BTreeMap<Pid, Zombie>,
    /// The process that the command has started.
    pub first: Pid,
    /// Whether the machine has a first process. Otherwise it runs containers.
    pub has_command: bool,
    spawned: Vec<Rc<Spawned>>,
    /// The exit status of the first process, once it has ended. The whole machine then stops.
    pub exit: Option<Exit>,
    last_id: Pid,
    /// The process and the thread whose call is being answered.
    pub pid: Pid,
    pub tid: Pid,
    pub exchange: Exchange,
    /// If the latest calls were all `sched_yield` of one thread, that thread and their number.
    pub yields: (Pid, u64),

    futexes: Futexes,
    pub signal_watch: Rc<SignalWatch>,
    pub timer_files: Vec<Weak<Timer>>,
    pub watchers: Vec<Weak<Inotify>>,
    /// The open pipes and the locks, by the number of their inode.
    pipes: BTreeMap<u64, Weak<Pipe>>,
    locks: BTreeMap<u64, Weak<Locks>>,
    /// The copies of an image's programs that name its loader, by the host's paths of the originals.
    redirected: BTreeMap<PathBuf, Arc<fs::File>>,
    /// Maps the host path of each memory-mapped file to the path that the guest sees.
    mapped_paths: BTreeMap<String, String>,
    /// The files that have had a shared mapping that could be writable, by the inode number of their real file.
    pub mapped_files: BTreeMap<u64, std::sync::Weak<Inode>>,
    /// The segments of `shmget(2)`, by their ids.
    pub segments: BTreeMap<i32, Segment>,
    pub outputs: [Rc<Lines>; Output::ALL.len()],
    /// Set while a process that crashes is saved for a debugger.
    pub core_folder: Option<PathBuf>,
    /// The time of the crash that [`Control::crash`] describes.
    crash_ns: Option<u64>,
}

pub struct Segment {
    pub key: i32,
    pub inode: Arc<Inode>,
    pub creator: Pid,
    /// Whether the segment ends as soon as no process has it attached.
    pub is_removed: bool,
}

impl Kernel {
    /// Starts a machine with its first process, if it has a command.
    pub fn boot(
        command: Option<&Command>,
        disk: Disk,
        machine: Rc<dyn Machine>,
        control: Control,
        seed: u64,
    ) -> Result<Kernel, Error> {
        prepare_host();
        let vdso = memory_file(b"[vdso]").and_then(Vdso::new).map_err(|error| Error::Host(error.to_string()))?;
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let first = 1_000 + (random.next_u32() % 30_000) as Pid;
        let mut kernel = Kernel {
            network: Network::new(machine.clone(), random.next_u32()),
            outputs: Output::ALL.map(|output| Rc::new(Lines::new(machine.clone(), control.clone(), output))),
            machine,
            control,
            disk,
            vdso: Rc::new(vdso),
            clock: Clock::default(),
            random,
            processes: BTreeMap::new(),
            zombies: BTreeMap::new(),
            first,
            has_command: command.is_some(),
            spawned: Vec::new(),
            exit: None,
            last_id: first,
            pid: first,
            tid: first,
            exchange: Exchange::default(),
            yields: (0, 0),
            futexes: Futexes::default(),
            signal_watch: Rc::default(),
            timer_files: Vec::new(),
            watchers: Vec::new(),
            pipes: BTreeMap::new(),
            locks: BTreeMap::new(),
            redirected: BTreeMap::new(),
            mapped_paths: BTreeMap::new(),
            mapped_files: BTreeMap::new(),
            segments: BTreeMap::new(),
            core_folder: None,
            crash_ns: None,
        };
        kernel.clock.follow(&*kernel.machine);
        command.map_or(Ok(()), |command| kernel.start(command, None)).and(Ok(kernel))
    }

    /// Starts a process without a parent. It gets the id of the current process, which must be free.
    fn start(&mut self, command: &Command, spawned: Option<Rc<Spawned>>) -> Result<(), Error> {
        match self.try_to_start(command, spawned) {
            Ok(()) => Ok(()),
            Err(Halt::Broken(error)) => Err(*error),
            Err(Refused(libc::ENOEXEC)) => {
                Err(Error::Start("it is a program with 32 bits; build it for x86-64".into()))
            }
            Err(Errno(number) | Refused(number)) => {
                check_host()?;
                let explain =
                    if self.disk.image.is_some() { exec::explain_failure_in_image } else { exec::explain_failure };
                Err(Error::Start(explain(&command.program, number)))
            }
            Err(Halt::Wait) => unreachable!("a start never waits"),
        }
    }

    fn try_to_start(&mut self, command: &Command, spawned: Option<Rc<Spawned>>) -> Answer<()> {
        if spawned.as_ref().is_none_or(|spawned| spawned.part == Part::Main) {
            self.disk.configure(&*self.machine, *NAME_SERVER.ip())?;
        }
        let path = command.program.as_os_str().as_bytes();
        let args: Vec<_> =
            [path].into_iter().chain(command.args.iter().map(|arg| arg.as_bytes())).map(Vec::from).collect();
        let mut env = BTreeMap::from(VARIABLES.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        let home = self.disk.owner.home.clone();
        env.insert(b"HOME", home.as_bytes());
        env.extend(command.env.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        let folders = env[&b"PATH"[..]];
        let env: Vec<_> = env.into_iter().map(|(name, value)| [name, b"=", value].concat()).collect();
        args.iter().chain(&env).for_each(|text| self.disk.expose(text));
        let groups = spawned.as_ref().map(|spawned| spawned.container.groups.clone()).unwrap_or_default();
        let user = Credentials { groups, ..Credentials::of(&self.disk.owner) };
        let settings = Settings { spawned, ..Settings::new(user, self.disk.directory_at(&self.disk.directory)) };
        let path = self.find_program(path, folders, &settings)?;
        let entry = self.resolver_for(&settings).resolve(&settings.directory, &path, Follow::Always)?;
        let (image, thread) = self.load(Invocation { entry, path, args, env }, &settings)?;
        let identity = Identity { pid: self.pid, parent: INIT, group: self.pid, session: INIT };
        self.processes.insert(self.pid, Process::new(identity, image, settings, thread, self.clock.now_ns));
        self.open(Fd::CWD, b"/dev/null", Flags::NONE, 0)?;
        for output in [Output::Stdout, Output::Stderr] {
            let inode = self.create_inode(Kind::Device(Device::Output(output)), libc::S_IFIFO | 0o666);
            let file = self.open_inode(&inode, format!("pipe:[{}]", inode.number).into(), Flags(libc::O_WRONLY))?;
            self.install(file, Flags::NONE)?;
        }
        Ok(())
    }

    pub fn process(&self) -> &Process {
        &self.processes[&self.pid]
    }

    pub fn process_mut(&mut self) -> &mut Process {
        self.processes.get_mut(&self.pid).expect("the current process lives")
    }

    pub fn thread(&self) -> &Thread {
        &self.process().threads[&self.tid]
    }

    pub fn thread_mut(&mut self) -> &mut Thread {
        let tid = self.tid;
        self.process_mut().threads.get_mut(&tid).expect("the current thread lives")
    }

    /// Gives access to the real process of the current thread, and to its code.
    pub fn with_code<R>(&mut self, act: impl FnOnce(&Tracee, &mut Code, &mut Thread) -> R) -> R {
        let tid = self.tid;
        let Process { image, threads, .. } = self.process_mut();
        act(&image.tracee, &mut image.code.borrow_mut(), threads.get_mut(&tid).expect("the current thread lives"))
    }

    /// Whether anything on the machine could end a loop of the current thread.
    pub fn can_interrupt(&self) -> bool {
        self.processes.len() > 1 || self.process().threads.len() > 1 || !self.process().timers.is_empty()
    }

    /// Whether a timer or a sleep of the current process ends when the process has used some CPU time.
    pub fn waits_for_cpu_time(&self) -> bool {
        let sleeps = self.process().threads.values().filter_map(|thread| thread.wait()?.deadline);
        sleeps.chain(self.timer_deadlines()).any(|deadline| deadline.clock == ClockKind::Cpu)
    }

    /// Identifies the current thread or, in a Go program, the current goroutine. Go keeps the address of the goroutine
    /// in the register R14 (`cmd/compile/abi-internal.md` in Go's source).
    pub fn thread_or_goroutine(&self) -> u64 {
        let goroutine = if self.process().image.code.borrow().is_go() { self.thread().registers.r14 } else { 0 };
        let task = if goroutine == 0 { self.tid } else { self.pid };
        (task as u64) << 48 ^ goroutine
    }

    /// Returns whether the current thread still exists.
    pub fn has_thread(&self) -> bool {
        self.processes.get(&self.pid).is_some_and(|process| process.threads.contains_key(&self.tid))
    }

    pub fn user(&self) -> &Credentials {
        &self.process().settings.user
    }

    /// Returns the process that has this id, or a thread with this id. The id 0 stands for the current process.
    pub fn find_process(&mut self, id: Pid) -> Answer<&mut Process> {
        let id = if id == 0 { self.pid } else { id };
        let mut processes = self.processes.values_mut();
        let found = processes.find(|process| process.identity.pid == id || process.threads.contains_key(&id));
        found.map(Box::as_mut).ok_or(Errno(libc::ESRCH))
    }

    /// Returns all processes, including those that have ended and were not yet waited for.
    pub fn identities(&self) -> impl Iterator<Item = Identity> {
        self.processes
            .values()
            .map(|process| process.identity)
            .chain(self.zombies.values().map(|zombie| zombie.identity))
    }

    /// Lets simulated time pass, during which the current process is busy.
    pub fn spend(&mut self, ns: u64) {
        self.clock.now_ns += ns;
        if let Some(process) = self.processes.get_mut(&self.pid) {
            process.cpu_ns += ns;
        }
    }

    /// Returns a random number less than `bound`.
    pub fn draw(&mut self, bound: usize) -> usize {
        (self.random.next_u64() % bound as u64) as usize
    }

    pub fn draw_word(&mut self) -> u64 {
        self.random.next_u64()
    }

    pub fn draw_bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.random.fill_bytes(&mut bytes);
        bytes
    }
}
