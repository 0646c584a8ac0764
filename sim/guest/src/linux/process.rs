//! The state of a guest, and the helpers with which each system call is answered.
use std::{collections::BTreeMap, mem, rc::Rc, slice};

use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{RngCore, SeedableRng},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    answer::{Answer, Halt, Wait, WaitOn, errno},
    files::{File, Files},
    launch::launch,
    ptrace::{Registers, Stop, Tid, Tracee, Until, with_arguments},
    signals::Signals,
};
use crate::{Command, Control, Error, Exit, Machine, Mounts};

pub const SECOND_NS: u64 = 1_000_000_000;
/// The value of the monotonic clock when a run begins. It is not 0, because programs use 0 to mean "never".
const UPTIME_NS: u64 = 1_000 * SECOND_NS;

pub struct Process {
    pub tracee: Tracee,
    pub machine: Rc<dyn Machine>,
    pub mounts: Mounts,
    /// The process id that the guest sees. The ids of its threads follow it.
    pub pid: i32,
    pub threads: BTreeMap<ThreadNumber, Thread>,
    threads_started: u32,
    /// The thread whose call is being answered.
    pub current: ThreadNumber,
    pub files: Files,
    pub signals: Signals,
    pub clock: Clock,
    random: Xoshiro256PlusPlus,
    /// A running hash of the bytes that the current system call has read from or written to the guest's memory.
    pub digest: u64,
}

/// The number of a thread in its process, counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ThreadNumber(pub u32);

pub struct Thread {
    pub tid: Tid,
    /// The system call at which the thread is stopped. `None` if it is stopped elsewhere.
    pub call: Option<Call>,
    /// When the thread exits, a zero is written to this address and its futex is woken (`clear_child_tid` in
    /// `set_tid_address(2)`).
    pub clears: u64,
    /// The signals that the thread gets when it runs next.
    pub signals: Vec<i32>,
    /// `Some` if one of `signals` has a handler, so that a waiting call must be interrupted. The value says whether
    /// that handler lets the call restart (`SA_RESTART`).
    pub interrupt: Option<bool>,
}

/// A system call at which a thread is stopped.
pub struct Call {
    pub registers: Registers,
    /// The time at which the simulator first handled the call. The call's timeout counts from this time.
    pub began_ns: Option<u64>,
    pub wait: Option<Wait>,
    /// Whether another thread has woken the call's futex.
    pub is_woken: bool,
    /// The number of bytes that the call has read or written so far.
    pub done: usize,
    /// The simulated file that the call uses, kept open while the call waits. See [`Process::file_of_call`].
    file: Option<Rc<File>>,
}

impl Call {
    pub fn new(registers: Registers) -> Call {
        Call { registers, began_ns: None, wait: None, is_woken: false, done: 0, file: None }
    }

    /// Returns whether this call is the only thing that keeps its file open.
    pub fn closes_file(&self) -> bool {
        self.file.as_ref().is_some_and(|file| Rc::strong_count(file) == 1)
    }
}

#[derive(Default)]
pub struct Clock {
    /// The guest's monotonic time. It is ahead of the simulated machine's clock while the guest is busy.
    pub now_ns: u64,
    /// The wall time minus the monotonic time, modulo 2^64.
    pub wall_offset_ns: u64,
    /// The wall time at the start of the process.
    pub started_s: u64,
    /// The time for which the guest was busy.
    pub cpu_ns: u64,
}

impl Clock {
    /// Updates the guest's clock from the simulated machine's clocks. Returns the machine's monotonic time.
    pub fn follow(&mut self, machine: &dyn Machine) -> u64 {
        let clocks = machine.clocks();
        let monotonic_ns = UPTIME_NS + clocks.monotonic.as_nanos() as u64;
        self.now_ns = self.now_ns.max(monotonic_ns);
        self.wall_offset_ns = (clocks.wall.as_nanos() as u64).wrapping_sub(monotonic_ns);
        monotonic_ns
    }

    pub fn spend(&mut self, ns: u64) {
        self.now_ns += ns;
        self.cpu_ns += ns;
    }

    pub fn wall_ns(&self) -> u64 {
        self.now_ns.wrapping_add(self.wall_offset_ns)
    }
}

/// A type that the kernel and a guest exchange as raw bytes.
///
/// # Safety
/// Every bit pattern must be a valid value of the type, and the type must have no padding.
pub unsafe trait Plain: Copy {}

// SAFETY: these are integers, and arrays and structs of integers without padding.
unsafe impl Plain for u8 {}
unsafe impl Plain for i32 {}
unsafe impl Plain for u32 {}
unsafe impl Plain for i64 {}
unsafe impl Plain for u64 {}
unsafe impl Plain for libc::epoll_event {}
unsafe impl Plain for libc::pollfd {}
unsafe impl Plain for libc::sockaddr_in {}
unsafe impl Plain for libc::stat {}
unsafe impl Plain for libc::statfs {}
unsafe impl<T: Plain, const N: usize> Plain for [T; N] {}

pub fn zeroed<T: Plain>() -> T {
    // SAFETY: see `Plain`.
    unsafe { mem::zeroed() }
}

pub fn bytes_of<T: Plain>(values: &[T]) -> &[u8] {
    // SAFETY: see `Plain`.
    unsafe { slice::from_raw_parts(values.as_ptr().cast(), size_of_val(values)) }
}

impl From<Exit> for Halt {
    fn from(exit: Exit) -> Halt {
        Halt::End(Ok(exit))
    }
}

impl Process {
    pub fn start(
        command: &Command,
        mounts: Mounts,
        machine: Rc<dyn Machine>,
        control: Control,
        seed: u64,
    ) -> Result<Process, Error> {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut bytes = [0; 16];
        random.fill_bytes(&mut bytes);
        let tracee = launch(command, &mounts, control, &bytes)?;
        let mut process = Process {
            clock: Clock { started_s: machine.clocks().wall.as_secs(), ..Clock::default() },
            files: Files::new(machine.clone()),
            tracee,
            machine,
            mounts,
            pid: 1_000 + (random.next_u32() % 30_000) as i32,
            threads: BTreeMap::new(),
            threads_started: 0,
            current: ThreadNumber(0),
            signals: Signals::new(),
            random,
            digest: 0,
        };
        process.add_thread(process.tracee.first_thread());
        Ok(process)
    }

    pub fn add_thread(&mut self, tid: Tid) -> ThreadNumber {
        let number = ThreadNumber(self.threads_started);
        self.threads_started += 1;
        self.threads.insert(number, Thread { tid, call: None, clears: 0, signals: Vec::new(), interrupt: None });
        number
    }

    /// Returns the id of a thread, as the guest sees it.
    pub fn id_of(&self, thread: ThreadNumber) -> i32 {
        self.pid + thread.0 as i32
    }

    pub fn thread(&mut self) -> &mut Thread {
        self.threads.get_mut(&self.current).expect("the current thread lives")
    }

    pub fn call(&mut self) -> &mut Call {
        self.thread().call.as_mut().expect("the current thread is in a call")
    }

    /// Returns the simulated file to which the call's first argument refers, if there is one. A waiting call keeps the
    /// file, even if another thread closes the descriptor.
    pub fn file_of_call(&mut self) -> Option<Rc<File>> {
        if self.call().wait.is_none() {
            let fd = self.call().registers.rdi as i32;
            self.call().file = self.files.get(fd);
        }
        self.call().file.clone()
    }

    /// Returns the time at which the current system call began, on the monotonic clock.
    pub fn began_ns(&mut self) -> u64 {
        let now_ns = self.clock.now_ns;
        *self.call().began_ns.get_or_insert(now_ns)
    }

    pub fn has_passed(&self, deadline_ns: Option<u64>) -> bool {
        deadline_ns.is_some_and(|deadline_ns| deadline_ns <= self.clock.now_ns)
    }

    /// Waits until a simulated descriptor changes, or a timer among them expires.
    pub fn wait_for_files<T>(&self, deadline_ns: Option<u64>, restarts: bool) -> Answer<T> {
        let deadline_ns = deadline_ns.into_iter().chain(self.files.next_timer_ns()).min();
        Err(Halt::Wait(Wait { on: WaitOn::Files(self.files.changes()), deadline_ns, restarts }))
    }

    /// Returns a random number less than `bound`.
    pub fn draw(&mut self, bound: usize) -> usize {
        (self.random.next_u64() % bound as u64) as usize
    }

    pub fn draw_bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.random.fill_bytes(&mut bytes);
        bytes
    }

    /// Lets the kernel perform the current call, or another one in its place.
    pub fn pass_on_as(&mut self, number: i64, args: [u64; 6]) -> Answer {
        let tid = self.thread().tid;
        let registers = Registers { orig_rax: number as u64, ..with_arguments(self.call().registers, args) };
        self.tracee.set_registers(tid, &registers);
        let stop = self.tracee.resume(tid, Until::Return, 0)?;
        assert_eq!(stop, Stop::Return, "calls that start or end something are not passed on in this way");
        self.result_of_kernel()
    }

    pub fn pass_on(&mut self, args: [u64; 6]) -> Answer {
        let number = self.call().registers.orig_rax as i64;
        self.pass_on_as(number, args)
    }

    /// Returns the result of the system call that the real kernel has just performed for the current thread.
    pub fn result_of_kernel(&mut self) -> Answer {
        let tid = self.thread().tid;
        match self.tracee.registers(tid).rax as i64 {
            error @ -4095..0 => errno(-error as i32),
            result => Ok(result),
        }
    }

    /// Adds bytes to the digest of the current system call, which is a hash of the data that the call exchanges with
    /// the guest.
    pub fn note(&mut self, bytes: &[u8]) {
        self.digest = xxh3_64_with_seed(bytes, self.digest);
    }

    /// Reads guest memory without adding it to the digest. This is for bytes that may differ between two identical
    /// runs, such as the padding of a struct.
    pub fn peek_all<T: Plain>(&self, address: u64, count: usize) -> Answer<Vec<T>> {
        let mut values = vec![zeroed::<T>(); count];
        // SAFETY: see `Plain`.
        let bytes = unsafe { slice::from_raw_parts_mut(values.as_mut_ptr().cast(), count * size_of::<T>()) };
        if count == 0 || self.tracee.read(address, bytes) == bytes.len() { Ok(values) } else { errno(libc::EFAULT) }
    }

    pub fn peek<T: Plain>(&self, address: u64) -> Answer<T> {
        Ok(self.peek_all(address, 1)?[0])
    }

    /// Writes guest memory without adding it to the digest. This is for bytes that may differ between two identical
    /// runs.
    pub fn poke<T: Plain>(&self, address: u64, value: T) -> Answer<()> {
        if self.tracee.write(address, bytes_of(&[value])) { Ok(()) } else { errno(libc::EFAULT) }
    }

    pub fn get_bytes(&mut self, address: u64, len: usize) -> Answer<Vec<u8>> {
        let bytes = self.peek_all(address, len)?;
        self.note(&bytes);
        Ok(bytes)
    }

    pub fn get<T: Plain>(&mut self, address: u64) -> Answer<T> {
        let value = self.peek(address)?;
        self.note(bytes_of(&[value]));
        Ok(value)
    }

    pub fn put_bytes(&mut self, address: u64, bytes: &[u8]) -> Answer<()> {
        self.note(bytes);
        if bytes.is_empty() || self.tracee.write(address, bytes) { Ok(()) } else { errno(libc::EFAULT) }
    }

    /// Writes a value to guest memory. Does nothing if the address is 0, as for a result that the caller does not want.
    pub fn put<T: Plain>(&mut self, address: u64, value: T) -> Answer<()> {
        if address == 0 { Ok(()) } else { self.put_bytes(address, bytes_of(&[value])) }
    }
}
