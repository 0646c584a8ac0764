//! The real process of a guest, whose threads are stopped unless one is resumed. See `ptrace(2)`.
//!
//! The process leads a group of its own. So a wait for that group reports all its threads, and no other child.
use std::{
    collections::BTreeSet,
    ffi::{c_int, c_uint, c_void},
    fs, io, mem, ptr,
};

use crate::{Control, Exit};

pub type Registers = libc::user_regs_struct;

/// The kernel's id of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tid(pub i32);

/// The reason why a resumed thread has stopped again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The thread is about to make a system call.
    Call,
    /// The kernel has performed the call.
    Return,
    /// The call has created a thread.
    Cloned(Tid),
    /// The call has replaced the program.
    Executed,
    /// The thread is about to get a signal.
    Signal(i32),
    /// The thread has exited, but the process has not.
    Ended,
}

#[derive(Clone, Copy)]
pub enum Until {
    NextCall,
    Return,
}

/// A traced process, which is killed when this is dropped.
pub struct Tracee {
    pid: i32,
    control: Control,
    /// New threads whose first ptrace stop was reported before the `clone` event of the thread that created them.
    born: BTreeSet<Tid>,
    is_gone: bool,
}

impl Tracee {
    /// Takes over a child that has asked to be traced, and waits until it stops at its first instruction.
    pub fn adopt(pid: i32, control: Control) -> Result<Tracee, Exit> {
        control.set_pid(Some(pid));
        let mut tracee = Tracee { pid, control, born: BTreeSet::new(), is_gone: false };
        tracee.wait(Tid(pid))?;
        let options = libc::PTRACE_O_TRACESECCOMP
            | libc::PTRACE_O_TRACECLONE
            | libc::PTRACE_O_TRACEEXEC
            | libc::PTRACE_O_TRACESYSGOOD
            | libc::PTRACE_O_EXITKILL;
        request(libc::PTRACE_SETOPTIONS, Tid(pid), 0, options as usize);
        Ok(tracee)
    }

    pub fn first_thread(&self) -> Tid {
        Tid(self.pid)
    }

    /// Lets a thread run, with this signal or 0. An error means that the process has died unexpectedly.
    pub fn resume(&mut self, thread: Tid, until: Until, signal: i32) -> Result<Stop, Exit> {
        let how = match until {
            Until::NextCall => libc::PTRACE_CONT,
            Until::Return => libc::PTRACE_SYSCALL,
        };
        request(how, thread, 0, signal as usize);
        let stop = self.wait(thread)?;
        if let Stop::Cloned(child) = stop
            && !self.born.remove(&child)
        {
            self.wait(child)?;
        }
        Ok(stop)
    }

    fn wait(&mut self, thread: Tid) -> Result<Stop, Exit> {
        loop {
            let (tid, status) = self.next_status().ok_or(Exit::Signal(libc::SIGKILL))?;
            if libc::WIFSIGNALED(status) {
                return Err(Exit::Signal(libc::WTERMSIG(status)));
            }
            if tid != thread {
                self.born.insert(tid);
                continue;
            }
            if !libc::WIFSTOPPED(status) {
                return Ok(Stop::Ended);
            }
            return Ok(match status >> 16 {
                libc::PTRACE_EVENT_SECCOMP => Stop::Call,
                libc::PTRACE_EVENT_EXEC => Stop::Executed,
                libc::PTRACE_EVENT_CLONE => Stop::Cloned(Tid(fetch::<u64>(libc::PTRACE_GETEVENTMSG, thread, 0) as i32)),
                _ if libc::WSTOPSIG(status) == libc::SIGTRAP | 0x80 => Stop::Return,
                _ => Stop::Signal(libc::WSTOPSIG(status)),
            });
        }
    }

    /// Waits for the next status of any thread. Returns `None` once the process is gone. The kernel reports the exit of
    /// the process's first thread last.
    fn next_status(&mut self) -> Option<(Tid, c_int)> {
        while !self.is_gone {
            let mut status = 0;
            // SAFETY: the pointer is valid.
            let tid = unsafe { libc::waitpid(-self.pid, &raw mut status, libc::__WALL | libc::__WNOTHREAD) };
            if tid < 0 && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted {
                continue;
            }
            if tid < 0 || (tid == self.pid && !libc::WIFSTOPPED(status)) {
                self.is_gone = true;
                self.control.set_pid(None);
            }
            return (tid > 0).then_some((Tid(tid), status));
        }
        None
    }

    pub fn registers(&self, thread: Tid) -> Registers {
        fetch(libc::PTRACE_GETREGS, thread, 0)
    }

    pub fn set_registers(&self, thread: Tid, registers: &Registers) {
        request(libc::PTRACE_SETREGS, thread, 0, ptr::from_ref(registers).expose_provenance());
    }

    /// Returns the signals that a thread blocks. Bit 0 is signal 1.
    pub fn signal_mask(&self, thread: Tid) -> u64 {
        fetch(libc::PTRACE_GETSIGMASK, thread, size_of::<u64>())
    }

    pub fn has_handler(&self, signal: i32) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let caught = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:")?.trim(), 16).ok());
        caught.is_none_or(|caught| caught & 1 << (signal - 1) != 0)
    }

    /// Sends a signal, which the thread gets when it is resumed.
    pub fn send_signal(&self, thread: Tid, signal: i32) {
        // SAFETY: the call touches no memory.
        unsafe { libc::syscall(libc::SYS_tgkill, self.pid, thread.0, signal) };
    }

    /// Sets `pid` as the sender of the signal that a thread is about to receive. This applies only to a signal that
    /// [`Tracee::send_signal`] has sent.
    pub fn set_sender(&self, thread: Tid, pid: i32) {
        const CODE: usize = 2;
        const SENDER: usize = 4;
        let mut info: [i32; 32] = fetch(libc::PTRACE_GETSIGINFO, thread, 0);
        if info[CODE] == libc::SI_TKILL {
            info[SENDER] = pid;
            request(libc::PTRACE_SETSIGINFO, thread, 0, info.as_ptr().expose_provenance());
        }
    }

    /// Reads the guest's memory, and returns how many bytes could be read.
    pub fn read(&self, address: u64, into: &mut [u8]) -> usize {
        let own = libc::iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() };
        let theirs = libc::iovec { iov_base: address as *mut c_void, iov_len: into.len() };
        // SAFETY: only `into` is written.
        unsafe { libc::process_vm_readv(self.pid, &raw const own, 1, &raw const theirs, 1, 0) }.max(0) as usize
    }

    /// Writes to the guest's memory, and returns whether all bytes could be written.
    pub fn write(&self, address: u64, bytes: &[u8]) -> bool {
        let own = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let theirs = libc::iovec { iov_base: address as *mut c_void, iov_len: bytes.len() };
        // SAFETY: no memory of this process is written.
        let written = unsafe { libc::process_vm_writev(self.pid, &raw const own, 1, &raw const theirs, 1, 0) };
        written == bytes.len() as isize
    }

    /// Makes the first thread perform this system call. The thread must not be in a call already.
    pub fn inject(&mut self, number: i64, args: [u64; 6]) -> Result<i64, Exit> {
        /// The machine code of `syscall; int3`.
        const CODE: usize = 0xcc_05_0f;
        let thread = self.first_thread();
        let before = self.registers(thread);
        let mut text = [0; 8];
        self.read(before.rip, &mut text);
        request(libc::PTRACE_POKETEXT, thread, before.rip as usize, CODE);
        self.set_registers(thread, &Registers { rax: number as u64, ..with_arguments(before, args) });
        self.resume(thread, Until::NextCall, 0)?;
        let result = self.registers(thread).rax as i64;
        request(libc::PTRACE_POKETEXT, thread, before.rip as usize, usize::from_le_bytes(text));
        self.set_registers(thread, &before);
        Ok(result)
    }
}

impl Drop for Tracee {
    fn drop(&mut self) {
        self.control.abandon();
    }
}

pub fn arguments(registers: &Registers) -> [u64; 6] {
    [registers.rdi, registers.rsi, registers.rdx, registers.r10, registers.r8, registers.r9]
}

pub fn with_arguments(registers: Registers, [rdi, rsi, rdx, r10, r8, r9]: [u64; 6]) -> Registers {
    Registers { rdi, rsi, rdx, r10, r8, r9, ..registers }
}

/// Makes a ptrace request. It fails only if the thread was killed, which the next wait reports.
fn request(what: c_uint, thread: Tid, address: usize, data: usize) {
    // SAFETY: if `data` is a pointer, the caller has made sure that it points to the type that this request expects.
    unsafe { libc::syscall(libc::SYS_ptrace, u64::from(what), i64::from(thread.0), address, data) };
}

/// Makes a ptrace request that fills in a `T`, and returns that value. `T` must consist only of integers.
fn fetch<T>(what: c_uint, thread: Tid, address: usize) -> T {
    // SAFETY: integers may be zero.
    let mut value: T = unsafe { mem::zeroed() };
    request(what, thread, address, (&raw mut value).expose_provenance());
    value
}
