//! A real process of a guest, whose threads are stopped unless one is resumed.
//!
//! The real process has only memory and registers. It has no descriptors and no signal handlers, and the simulator is
//! its parent. It leads a process group of its own, so a wait for that group reports its threads and nothing else.
mod affinity;
mod copy;
mod launch;
mod loader;
mod maps;
mod ptrace;
mod vdso;

use std::{cell::RefCell, ffi::c_void, fs, io, ops::Range, os::fd::AsRawFd, process, rc::Rc, time::Duration};

use self::ptrace::with_arguments;
pub use self::{
    affinity::claim_core,
    copy::{ProcessCopy, all},
    launch::{Program, check_host, prepare_host},
    loader::LoaderName,
    maps::Mapping,
    ptrace::{Registers, Tid, VECTOR_BYTES, arguments},
    vdso::{PAGE, READS_MAX, ROUNDS, SAVED, Vdso, is_in_vdso},
};
use super::abi::{Address, Answer, Errno, Pid};
use crate::{Control, Error};

/// The CPU time of a process between two [`Stop::Tick`]s.
pub const TICK: Duration = Duration::from_millis(100);

/// The reason why a resumed thread has stopped again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The thread is about to make a system call.
    Call,
    /// An instruction has trapped, for example with a segmentation fault.
    Trap { signal: i32, code: i32, address: u64 },
    /// The host's timer has interrupted the thread, at an instruction that differs from run to run.
    Tick,
}

/// What a new thread shares with the thread that has created it.
#[derive(Clone, Copy)]
enum Sharing {
    Process = (libc::CLONE_VM | libc::CLONE_SIGHAND | libc::CLONE_THREAD | libc::CLONE_FILES) as isize,
    Memory = (libc::CLONE_VM | libc::CLONE_PARENT) as isize,
    Nothing = libc::CLONE_PARENT as isize,
}

/// A traced process, which is killed when this is dropped.
pub struct Tracee {
    /// The first thread comes first. Its id is that of the process.
    threads: RefCell<Vec<Tid>>,
    /// The first thread of the process that has made this address space. A child of `vfork(2)` uses its parent's.
    memory: Tid,
    control: Control,
    vdso: Rc<Vdso>,
    /// The auxiliary vector with which the program has started (see `getauxval(3)`).
    pub auxiliary_vector: Vec<u8>,
}

impl Tracee {
    pub fn first_thread(&self) -> Tid {
        self.threads.borrow()[0]
    }

    fn pid(&self) -> i32 {
        self.first_thread().host_id()
    }

    /// Lets a thread run from these registers until it stops again, and updates them.
    pub fn run(&self, thread: Tid, registers: &mut Registers) -> Result<Stop, Error> {
        self.run_with(thread, registers, Tid::resume)
    }

    /// Executes one instruction, which must not be a system call. Returns false if it has trapped.
    pub fn step(&self, thread: Tid, registers: &mut Registers) -> Result<bool, Error> {
        loop {
            match self.run_with(thread, registers, Tid::step)? {
                Stop::Tick => {}
                stop => return Ok(matches!(stop, Stop::Trap { signal: libc::SIGTRAP, code: libc::TRAP_TRACE, .. })),
            }
        }
    }

    fn run_with(&self, thread: Tid, registers: &mut Registers, request: fn(Tid) -> bool) -> Result<Stop, Error> {
        thread.set_registers(registers);
        // If the process is killed, the host reports its first thread only after all the others.
        let awaited = if thread == self.first_thread() { -self.pid() } else { thread.host_id() };
        let stop = self.resume(thread, awaited, request)?;
        *registers = thread.registers();
        Ok(stop)
    }

    /// Resumes a thread until its next stop. Signals that other processes of the host send are dropped.
    fn resume(&self, thread: Tid, awaited: i32, request: fn(Tid) -> bool) -> Result<Stop, Error> {
        while request(thread) {
            let status = self.wait(awaited)?;
            match status >> 16 {
                libc::PTRACE_EVENT_SECCOMP => return Ok(Stop::Call),
                0 if libc::WSTOPSIG(status) == libc::SIGPROF => return Ok(Stop::Tick),
                0 => {
                    if let (code @ 1.., address) = thread.signal_cause() {
                        return Ok(Stop::Trap { signal: libc::WSTOPSIG(status), code, address });
                    }
                }
                _ => {}
            }
        }
        Err(killed())
    }

    /// Waits until a thread stops, and returns its status (see `waitpid(2)`).
    fn wait(&self, awaited: i32) -> Result<i32, Error> {
        let mut status = 0;
        loop {
            // SAFETY: the pointer is valid.
            let thread = unsafe { libc::waitpid(awaited, &raw mut status, libc::__WALL | libc::__WNOTHREAD) };
            if thread > 0 && libc::WIFSTOPPED(status) {
                return Ok(status);
            }
            if thread == self.pid() {
                self.control.forget_process(self.pid());
            }
            if thread > 0 || io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
                return Err(killed());
            }
        }
    }

    /// Makes a thread perform a real system call. That overwrites its registers, which [`Tracee::run`] sets again.
    pub fn inject(&self, thread: Tid, number: i64, args: [u64; 6]) -> Answer {
        self.run_stub(thread, vdso::CALL_STUB, number, args)
    }

    fn run_stub(&self, thread: Tid, stub: u64, number: i64, args: [u64; 6]) -> Answer {
        thread.set_registers(&Registers { rip: stub, rax: number as u64, ..with_arguments(&thread.registers(), args) });
        let mut stop = Stop::Tick;
        while stop == Stop::Tick {
            stop = self.resume(thread, thread.host_id(), Tid::resume)?;
        }
        if !matches!(stop, Stop::Trap { signal: libc::SIGTRAP, .. }) {
            return Err(Error::Lost("it has unmapped the simulator's code from its memory".into()).into());
        }
        match thread.registers().rax as i64 {
            error @ -4095..0 => Err(Errno(-error as i32)),
            result => Ok(result),
        }
    }

    /// Performs `mmap(2)` for a file that the simulator holds open. The descriptor in `args` is ignored.
    pub fn map(&self, thread: Tid, file: &fs::File, is_writable: bool, args: [u64; 6]) -> Answer {
        const HUGE_PAGE_BYTES: u64 = 2 << 20;
        let [hint, len, protection, flags, fd, offset] = args;
        if len < HUGE_PAGE_BYTES || flags as i32 & (libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE) != 0 {
            return self.map_directly(thread, file, is_writable, args);
        }
        // Only some file systems align large mappings. Reserve the address with an anonymous mapping first, so that it
        // does not depend on the host's file system.
        let anonymous = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
        let place = self.inject(thread, libc::SYS_mmap, [hint, len, 0, anonymous, u64::MAX, 0])? as u64;
        let fixed = [place, len, protection, flags | libc::MAP_FIXED as u64, fd, offset];
        let mapped = self.map_directly(thread, file, is_writable, fixed);
        if mapped.is_err() {
            self.inject(thread, libc::SYS_munmap, fixed)?;
        }
        mapped
    }

    fn map_directly(&self, thread: Tid, file: &fs::File, is_writable: bool, args: [u64; 6]) -> Answer {
        self.vdso.set_scratch(format!("/proc/{}/fd/{}\0", process::id(), file.as_raw_fd()).as_bytes());
        let access = if is_writable { libc::O_RDWR } else { libc::O_RDONLY };
        let mapped = self.run_stub(thread, vdso::MAP_STUB, access.into(), args);
        self.vdso.set_scratch(&[]);
        if mapped == Err(Errno(libc::EBADF)) {
            return Err(Error::Host("a program may not open the simulator's descriptors in /proc".into()).into());
        }
        mapped
    }

    pub fn start_thread(&self, parent: Tid) -> Answer<Tid> {
        let thread = Tid::new(self.clone_thread(parent, Sharing::Process)?);
        self.threads.borrow_mut().push(thread);
        Ok(thread)
    }

    /// Starts a copy of this process, which the guest knows as `pid`.
    pub fn fork(&self, parent: Tid, shares_memory: bool, pid: Pid) -> Answer<Rc<Tracee>> {
        let first =
            Tid::new(self.clone_thread(parent, if shares_memory { Sharing::Memory } else { Sharing::Nothing })?);
        let child = Tracee {
            threads: vec![first].into(),
            memory: if shares_memory { self.memory } else { first },
            control: self.control.clone(),
            vdso: self.vdso.clone(),
            auxiliary_vector: self.auxiliary_vector.clone(),
        };
        self.control.add_process(child.pid(), pid);
        child.become_independent()?;
        Ok(copy::register(child))
    }

    /// Gives a new process what it does not inherit: a process group of its own, and its timer.
    fn become_independent(&self) -> Answer {
        self.inject(self.first_thread(), libc::SYS_setpgid, [0; 6])?;
        self.vdso.set_scratch(bytemuck::bytes_of(&tick_timer()));
        self.inject(self.first_thread(), libc::SYS_setitimer, [libc::ITIMER_PROF as u64, vdso::SCRATCH, 0, 0, 0, 0])
    }

    /// Makes `cpuid` trap in this thread and in those that it starts, or stops that. Many hosts cannot do this.
    pub fn trap_cpuid(&self, thread: Tid, traps: bool) -> bool {
        const ARCH_SET_CPUID: u64 = 0x1012;
        self.inject(thread, libc::SYS_arch_prctl, [ARCH_SET_CPUID, u64::from(!traps), 0, 0, 0, 0]).is_ok()
    }

    /// Returns the host's id of the new thread, which is stopped.
    fn clone_thread(&self, parent: Tid, sharing: Sharing) -> Answer<i32> {
        let child = match self.inject(parent, libc::SYS_clone, [sharing as u64, 0, 0, 0, 0, 0]) {
            Err(Errno(number)) => return Err(io::Error::from_raw_os_error(number).into()),
            child => child? as i32,
        };
        self.wait(child)?;
        Ok(child)
    }

    /// Ends a thread. The first thread is left stopped instead, because its id is needed to access the process's
    /// memory.
    pub fn end_thread(&self, thread: Tid) {
        if thread != self.first_thread() {
            let _ = self.inject(thread, libc::SYS_exit, [0; 6]); // The call never returns, which counts as an error.
            self.threads.borrow_mut().retain(|other| *other != thread);
        }
    }

    /// Reads the process's memory, and returns how many bytes could be read.
    pub fn read(&self, address: Address, into: &mut [u8]) -> usize {
        let own = libc::iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() };
        let theirs = libc::iovec { iov_base: address.0 as *mut c_void, iov_len: into.len() };
        // SAFETY: only `into` is written.
        unsafe { libc::process_vm_readv(self.pid(), &raw const own, 1, &raw const theirs, 1, 0) }.max(0) as usize
    }

    /// Returns as many bytes of this range as can be read.
    pub fn read_range(&self, range: &Range<u64>) -> Vec<u8> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let len = self.read(Address(range.start), &mut bytes);
        bytes.truncate(len);
        bytes
    }

    /// Writes to the process's memory through a stopped thread, even if that memory is read-only.
    pub fn patch(&self, thread: Tid, address: u64, bytes: &[u8]) {
        let start = address - address % 8;
        let mut words = self.read_range(&(start..(address + bytes.len() as u64).next_multiple_of(8)));
        if let Some(part) = words.get_mut((address - start) as usize..).and_then(|rest| rest.get_mut(..bytes.len())) {
            part.copy_from_slice(bytes);
            (start..).step_by(8).zip(words.as_chunks().0).for_each(|(address, word)| thread.patch(address, *word));
        }
    }

    /// Writes to the process's memory, and returns whether all bytes could be written.
    pub fn write(&self, address: Address, bytes: &[u8]) -> bool {
        let own = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let theirs = libc::iovec { iov_base: address.0 as *mut c_void, iov_len: bytes.len() };
        // SAFETY: no memory of this process is written.
        let written = unsafe { libc::process_vm_writev(self.pid(), &raw const own, 1, &raw const theirs, 1, 0) };
        written == bytes.len() as isize
    }

    /// Grows the stack of the first thread down to this address. The host does that only for the process's own
    /// accesses, and not for [`Tracee::write`].
    pub fn grow_stack(&self, thread: Tid, address: Address) -> bool {
        self.inject(thread, libc::SYS_rt_sigpending, [address.0, 8, 0, 0, 0, 0]).is_ok()
    }

    /// Returns one of the process's files in the host's `/proc`.
    pub fn proc_file(&self, name: &str) -> Vec<u8> {
        fs::read(format!("/proc/{}/{name}", self.pid())).unwrap_or_default()
    }
}

impl Drop for Tracee {
    fn drop(&mut self) {
        self.control.kill_process(self.pid());
    }
}

/// Returns the `struct itimerval` that makes a process stop after each [`TICK`].
fn tick_timer() -> [i64; 4] {
    [0, TICK.as_micros() as i64, 0, TICK.as_micros() as i64]
}

fn killed() -> Error {
    Error::Lost("the host has killed one of its processes, perhaps for lack of memory".into())
}
