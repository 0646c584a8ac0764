//! The requests of `ptrace(2)` that the simulator uses.
//!
//! A request fails only if its thread was killed. That is ignored, except by [`Tid::resume`], which always follows.
use std::{
    cell::RefCell,
    ffi::{c_uint, c_void},
    mem, ptr,
};

pub type Registers = libc::user_regs_struct;

/// The register set of the floating-point and vector units, in the format of the instruction `xsave`.
const NT_X86_XSTATE: u64 = 0x202;
/// The part of that register set that a guest can see, including AVX-512. It is the same on every CPU, so that the
/// layout of stacks does not depend on the host.
pub const VECTOR_BYTES: usize = 2_696;
/// The flag with which the CPU ignores a hardware breakpoint once. The kernel sets it at such a breakpoint.
const RESUME_FLAG: u64 = 1 << 16;
/// Room for that register set on any CPU.
const XSTATE_BYTES_MAX: usize = 16 << 10;

thread_local! {
    /// The host's id for each [`Tid`]. Only the thread that has started a process can trace it.
    static HOST_IDS: RefCell<Vec<i32>> = const { RefCell::new(Vec::new()) };
}

/// A real thread. It is not the host's id itself, because in a branch of the run it stands for the thread's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tid(usize);

impl Tid {
    pub(super) fn new(host_id: i32) -> Tid {
        HOST_IDS.with_borrow_mut(|ids| {
            ids.push(host_id);
            Tid(ids.len() - 1)
        })
    }

    pub(super) fn host_id(self) -> i32 {
        HOST_IDS.with_borrow(|ids| ids[self.0])
    }

    /// Lets this value stand for another thread of the host, and returns the id of the previous one.
    pub(super) fn rebind(self, host_id: i32) -> i32 {
        HOST_IDS.with_borrow_mut(|ids| mem::replace(&mut ids[self.0], host_id))
    }

    /// Begins to trace the thread, which then stops. Returns false if the host forbids that.
    pub(super) fn attach(self) -> bool {
        // SAFETY: this request has no data.
        unsafe { self.request(libc::PTRACE_ATTACH, 0, ptr::null_mut()) }
    }

    /// Lets the thread run, and no longer traces it.
    pub(super) fn detach(self) {
        // SAFETY: the data of this request is a number.
        unsafe { self.request(libc::PTRACE_DETACH, 0, ptr::null_mut()) };
    }

    /// Traces all threads and processes that this thread starts, and lets none of them outlive the simulator.
    pub fn set_options(self) {
        let options = libc::PTRACE_O_TRACESECCOMP
            | libc::PTRACE_O_TRACECLONE
            | libc::PTRACE_O_TRACEFORK
            | libc::PTRACE_O_EXITKILL;
        // SAFETY: the data of this request is a number.
        unsafe { self.request(libc::PTRACE_SETOPTIONS, 0, options as usize as _) };
    }

    /// Lets the thread run, without the signal at which it may have stopped. Returns false if it was killed.
    pub fn resume(self) -> bool {
        // SAFETY: the data of this request is a number.
        unsafe { self.request(libc::PTRACE_CONT, 0, ptr::null_mut()) }
    }

    /// Like [`Tid::resume`], but the thread stops again after one instruction.
    pub fn step(self) -> bool {
        // SAFETY: the data of this request is a number.
        unsafe { self.request(libc::PTRACE_SINGLESTEP, 0, ptr::null_mut()) }
    }

    /// Sets or clears a hardware breakpoint, which stops the thread before it executes the instruction at this address.
    pub fn set_breakpoint(self, address: Option<u64>) -> bool {
        let set = |number: usize, value: u64| {
            let offset = mem::offset_of!(libc::user, u_debugreg) + 8 * number;
            // SAFETY: the data of this request is a number.
            unsafe { self.request(libc::PTRACE_POKEUSER, offset as u64, value as _) }
        };
        // The register 0 has the address, and the lowest bit of the register 7 enables it.
        address.is_none_or(|address| set(0, address)) && set(7, address.is_some().into())
    }

    pub fn registers(self) -> Registers {
        // SAFETY: the registers are integers, and the request fills in this type.
        unsafe {
            let mut registers: Registers = mem::zeroed();
            self.request(libc::PTRACE_GETREGS, 0, (&raw mut registers).cast());
            Registers { eflags: registers.eflags & !RESUME_FLAG, ..registers }
        }
    }

    /// Sets the registers. If the thread is stopped at a system call, the host's kernel skips that call.
    pub fn set_registers(self, registers: &Registers) {
        let mut registers = Registers { orig_rax: u64::MAX, ..*registers };
        // SAFETY: the request reads this type.
        unsafe { self.request(libc::PTRACE_SETREGS, 0, (&raw mut registers).cast()) };
    }

    pub fn vector_registers(self) -> Vec<u8> {
        self.transfer_vector_registers(libc::PTRACE_GETREGSET, &[])
    }

    /// Sets the vector registers. Those that lie beyond the end of `state` become zero.
    pub fn set_vector_registers(self, state: &[u8]) {
        self.transfer_vector_registers(libc::PTRACE_SETREGSET, state);
    }

    fn transfer_vector_registers(self, request: c_uint, state: &[u8]) -> Vec<u8> {
        let mut bytes = state.to_vec();
        bytes.resize(XSTATE_BYTES_MAX, 0);
        let mut buffer = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: bytes.len() };
        // SAFETY: both requests take an `iovec`, and stay within it.
        unsafe { self.request(request, NT_X86_XSTATE, (&raw mut buffer).cast()) };
        bytes
    }

    /// Returns the code and the address of the signal at which the thread has stopped (see `sigaction(2)`).
    pub fn signal_cause(self) -> (i32, u64) {
        // SAFETY: a `siginfo_t` consists of integers, and the request fills in this type.
        unsafe {
            let mut info: libc::siginfo_t = mem::zeroed();
            self.request(libc::PTRACE_GETSIGINFO, 0, (&raw mut info).cast());
            (info.si_code, info.si_addr() as u64)
        }
    }

    /// Writes to the thread's memory, even if that memory is read-only.
    pub fn patch(self, address: u64, bytes: [u8; 8]) {
        // SAFETY: the data of this request is a number.
        unsafe { self.request(libc::PTRACE_POKETEXT, address, usize::from_le_bytes(bytes) as _) };
    }

    /// # Safety
    /// If the request takes a pointer, `data` must point to the type that it expects.
    unsafe fn request(self, request: c_uint, address: u64, data: *mut c_void) -> bool {
        // SAFETY: the caller guarantees that `data` is valid for this request.
        unsafe { libc::syscall(libc::SYS_ptrace, u64::from(request), i64::from(self.host_id()), address, data) == 0 }
    }
}

pub fn arguments(registers: &Registers) -> [u64; 6] {
    [registers.rdi, registers.rsi, registers.rdx, registers.r10, registers.r8, registers.r9]
}

pub fn with_arguments(registers: &Registers, [rdi, rsi, rdx, r10, r8, r9]: [u64; 6]) -> Registers {
    Registers { rdi, rsi, rdx, r10, r8, r9, ..*registers }
}
