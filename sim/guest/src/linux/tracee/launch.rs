//! Starts a real process under ptrace and seccomp, with a memory layout that is the same in every run.
use std::{
    ffi::{CString, c_int, c_void},
    fs, io, mem,
    os::fd::AsRawFd,
    ptr,
    rc::Rc,
};

use super::{
    Tracee,
    affinity::pin_once,
    copy,
    loader::LOADER_FD,
    ptrace::{Registers, Tid},
    tick_timer,
    vdso::{self, Vdso},
};
use crate::{
    Control, Error,
    linux::abi::{Address, Answer, Errno, Pid, Refused, pack},
};

/// The system calls that are not traced, because their results depend only on what the process itself did before. The
/// same holds for an `mmap` without a file and without huge pages.
const UNTRACED: [i64; 6] =
    [libc::SYS_munmap, libc::SYS_mprotect, libc::SYS_mremap, libc::SYS_madvise, libc::SYS_brk, libc::SYS_arch_prctl];
/// The descriptors that the real process has while it starts. Their numbers are fixed, because `PROGRAM_FD` appears on
/// the process's stack, which must be the same in every run.
const PROGRAM_FD: i32 = 0;
const VDSO_FD: i32 = 1;
/// The room that a signal frame needs. It is what Linux reports for a CPU with AVX-512.
const SIGNAL_STACK_BYTES_MIN: u64 = 3_632;

/// An ELF program, and all that it gets from the kernel when it starts.
pub struct Program<'a> {
    pub file: &'a fs::File,
    /// The loader, if `file` is a copy that was made for it. See [`LoaderName`](super::LoaderName).
    pub loader: Option<&'a fs::File>,
    pub args: &'a [Vec<u8>],
    pub env: &'a [Vec<u8>],
    pub pid: Pid,
    pub uid: u32,
    pub gid: u32,
    pub stack_bytes: u64,
    /// The value of `AT_RANDOM` in `getauxval(3)`.
    pub random: &'a [u8],
    /// The value of `AT_HWCAP`.
    pub capabilities: u32,
}

/// # Errors
/// Fails if no guest can run on this machine.
pub fn check_host() -> Result<(), Error> {
    match spawn(&|| isolate().and(Err(io::Error::from_raw_os_error(libc::ECANCELED)))) {
        Err(error) if error.raw_os_error() != Some(libc::ECANCELED) => Err(Error::Host(error.to_string())),
        _ => Ok(()),
    }
}

/// Allows the simulator as many open files as possible, because it holds those of all guests. Also pins this thread to
/// its core.
pub fn prepare_host() {
    set_limit(0, libc::RLIMIT_NOFILE as _, u64::MAX);
    pin_once();
}

/// Sets a soft limit of a real process, as far as the hard limit allows. The id 0 stands for the caller.
fn set_limit(pid: i32, resource: c_int, value: u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointers are valid.
    unsafe {
        libc::prlimit(pid, resource as _, ptr::null(), &raw mut limit);
        limit.rlim_cur = value.min(limit.rlim_max);
        libc::prlimit(pid, resource as _, &raw const limit, ptr::null_mut());
    }
}

impl Tracee {
    /// Starts a program, and returns it with the registers of its first instruction.
    pub fn launch(program: &Program<'_>, vdso: Rc<Vdso>, control: Control) -> Answer<(Rc<Tracee>, Registers)> {
        /// The code segment of 64-bit programs.
        const CODE_64: u64 = 0x33;
        let pid = execute(program, &vdso)?;
        control.add_process(pid, program.pid);
        let first = Tid::new(pid);
        let mut tracee =
            Tracee { threads: vec![first].into(), memory: first, control, vdso, auxiliary_vector: Vec::new() };
        tracee.wait(pid)?;
        tracee.first_thread().set_options();
        let registers = tracee.first_thread().registers();
        if registers.cs != CODE_64 {
            return Err(Refused(libc::ENOEXEC));
        }
        match tracee.map_vdso(registers.rip).and_then(|_| tracee.install_filter()) {
            Err(Errno(number)) => return Err(Error::Host(io::Error::from_raw_os_error(number).to_string()).into()),
            other => other?,
        };
        tracee.auxiliary_vector = tracee.rewrite_auxiliary_vector(registers.rsp, program)?;
        Ok((copy::register(tracee), registers))
    }

    pub fn limit_stack(&self, bytes: u64) {
        set_limit(self.pid(), libc::RLIMIT_STACK as _, bytes);
    }

    /// Returns the address of the program's first instruction, at which its dynamic loader will start it.
    pub fn entry_point(&self) -> u64 {
        let pairs = self.auxiliary_vector.chunks(16).map(bytemuck::pod_read_unaligned::<[u64; 2]>);
        pairs.filter(|[key, _]| *key == libc::AT_ENTRY).map(|[_, value]| value).next_back().unwrap_or(0)
    }

    fn word(&self, address: u64) -> u64 {
        let mut bytes = [0; 8];
        self.read(Address(address), &mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Maps the two vDSO pages into the process. The stub for injecting system calls is in the first page, so that page
    /// is mapped by a temporary stub patched over the program's entry point.
    fn map_vdso(&self, entry: u64) -> Answer {
        /// The machine code of `syscall; int3`.
        const STUB: u64 = 0xcc_05_0f;
        let page = |address: u64, protection: i32| {
            let flags = (libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE) as u64;
            [address, vdso::PAGE, (libc::PROT_READ | protection) as u64, flags, VDSO_FD as u64, address - vdso::BASE]
        };
        let thread = self.first_thread();
        let instructions = self.word(entry);
        thread.patch(entry, STUB.to_le_bytes());
        self.run_stub(thread, entry, libc::SYS_mmap, page(vdso::BASE, libc::PROT_EXEC))?;
        thread.patch(entry, instructions.to_le_bytes());
        self.inject(thread, libc::SYS_mmap, page(vdso::DATA, libc::PROT_WRITE))?;
        self.inject(thread, libc::SYS_close, [VDSO_FD as u64, 0, 0, 0, 0, 0])
    }

    /// Rewrites the auxiliary vector on the new process's stack with the simulated vDSO address, user and group ids,
    /// features of the CPU, and `AT_RANDOM` bytes. Returns the new vector.
    fn rewrite_auxiliary_vector(&self, stack: u64, program: &Program<'_>) -> Answer<Vec<u8>> {
        // The stack holds the number of arguments, the arguments, a zero, the variables, a zero, and then the pairs of
        // the vector up to `AT_NULL`.
        let start = stack + 8 * (self.word(stack) + program.env.len() as u64 + 3);
        let mut vector = Vec::new();
        for pair in (start..).step_by(16) {
            let key = self.word(pair);
            let value = match key {
                libc::AT_SYSINFO_EHDR => vdso::BASE,
                libc::AT_UID | libc::AT_EUID => program.uid.into(),
                libc::AT_GID | libc::AT_EGID => program.gid.into(),
                libc::AT_HWCAP => program.capabilities.into(),
                libc::AT_HWCAP2 => 0,
                libc::AT_MINSIGSTKSZ => SIGNAL_STACK_BYTES_MIN,
                libc::AT_EXECFN => self.word(stack + 8),
                _ => self.word(pair + 8),
            };
            vector.extend(pack!(key, value));
            match key {
                libc::AT_RANDOM => _ = self.write(Address(value), program.random),
                libc::AT_NULL => break,
                _ => {}
            }
        }
        if !self.write(Address(start), &vector) {
            return Err(Error::Host("the simulator may not change the memory of the program".into()).into());
        }
        Ok(vector)
    }

    /// Installs the `seccomp(2)` filter. From now on each call stops the process, except those in [`UNTRACED`], an
    /// anonymous `mmap`, and the calls of the stubs. A 32-bit call kills it.
    fn install_filter(&self) -> Answer {
        const AUDIT_ARCH_X86_64: u64 = 0xc000_003e;
        // A BPF jump skips `skips[0]` instructions if its test is true, and `skips[1]` otherwise.
        let instruction = |code: u32, skips: [u8; 2], value: u64| pack!(code as u16, skips, value as u32);
        let load = |offset: usize| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, [0, 0], offset as u64);
        let jump = |test: u32, value: u64, skips: [u8; 2]| instruction(libc::BPF_JMP | test, skips, value);
        let answer = |action: u32| instruction(libc::BPF_RET, [0, 0], action.into());
        let caller = mem::offset_of!(libc::seccomp_data, instruction_pointer);
        let mut filter = vec![
            load(mem::offset_of!(libc::seccomp_data, arch)),
            jump(libc::BPF_JEQ, AUDIT_ARCH_X86_64, [1, 0]),
            answer(libc::SECCOMP_RET_KILL_PROCESS),
            load(caller + 4),
            jump(libc::BPF_JEQ, vdso::BASE >> 32, [0, 4]),
            load(caller),
            jump(libc::BPF_JGE, vdso::CALL_STUB, [0, 2]),
            jump(libc::BPF_JGE, vdso::DATA, [1, 0]),
            answer(libc::SECCOMP_RET_ALLOW),
            load(mem::offset_of!(libc::seccomp_data, nr)),
        ];
        let rest = [
            jump(libc::BPF_JEQ, libc::SYS_mmap as u64, [0, 3]),
            load(mem::offset_of!(libc::seccomp_data, args) + 3 * 8),
            jump(libc::BPF_JSET, libc::MAP_HUGETLB as u64, [1, 0]),
            jump(libc::BPF_JSET, libc::MAP_ANONYMOUS as u64, [1, 0]),
            answer(libc::SECCOMP_RET_TRACE),
        ];
        for (later, call) in UNTRACED.into_iter().enumerate().rev() {
            filter.push(jump(libc::BPF_JEQ, call as u64, [(later + rest.len()) as u8, 0]));
        }
        filter.extend(rest);
        filter.push(answer(libc::SECCOMP_RET_ALLOW));
        self.vdso.set_scratch(&[pack!(filter.len(), vdso::SCRATCH + 16), filter.concat()].concat());
        let args = [libc::SECCOMP_SET_MODE_FILTER.into(), 0, vdso::SCRATCH, 0, 0, 0];
        self.inject(self.first_thread(), libc::SYS_seccomp, args)
    }
}

/// Starts the real process, and returns its id.
fn execute(program: &Program<'_>, vdso: &Vdso) -> io::Result<i32> {
    let strings = |texts: &[Vec<u8>]| texts.iter().cloned().map(CString::new).collect::<Result<Vec<_>, _>>();
    let strings = [strings(program.args)?, strings(program.env)?];
    let pointers =
        |texts: &Vec<CString>| texts.iter().map(|text| text.as_ptr()).chain([ptr::null()]).collect::<Vec<_>>();
    let [args, env] = strings.each_ref().map(pointers);
    spawn(&|| {
        isolate()?;
        // The stack limit affects the whole memory layout.
        set_limit(0, libc::RLIMIT_STACK as _, program.stack_bytes);
        // SAFETY: these are plain system calls, and both lists of pointers end with null.
        unsafe {
            check(libc::dup3(program.file.as_raw_fd(), PROGRAM_FD, libc::O_CLOEXEC).into())?;
            check(libc::dup2(vdso.file.as_raw_fd(), VDSO_FD).into())?;
            if let Some(loader) = program.loader {
                check(libc::dup3(loader.as_raw_fd(), LOADER_FD, libc::O_CLOEXEC).into())?;
            }
            // Kernels before 5.9 lack this call. Then the process may inherit descriptors, which it cannot use.
            libc::syscall(libc::SYS_close_range, LOADER_FD + i32::from(program.loader.is_some()), u32::MAX, 0);
            let flags = libc::AT_EMPTY_PATH;
            check(libc::syscall(libc::SYS_execveat, PROGRAM_FD, c"".as_ptr(), args.as_ptr(), env.as_ptr(), flags))
        }
    })
}

/// Runs `child` in a new process until it executes a program or fails. As in `posix_spawn(3)`, the two processes share
/// their memory meanwhile, because a copy of the simulator's would take milliseconds. So `child` must not allocate.
fn spawn(child: &dyn Fn() -> io::Result<()>) -> io::Result<i32> {
    struct Shared<'a> {
        child: &'a dyn Fn() -> io::Result<()>,
        result: io::Result<()>,
    }
    extern "C" fn start(shared: *mut c_void) -> c_int {
        // SAFETY: the parent has passed this type, and is suspended.
        let shared = unsafe { &mut *shared.cast::<Shared<'_>>() };
        shared.result = (shared.child)();
        1
    }
    let mut shared = Shared { child, result: Ok(()) };
    let mut stack = vec![0_u128; 4 << 10];
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
    // SAFETY: the stack and `shared` outlive their use by the child, because `CLONE_VFORK` suspends this thread.
    let pid = unsafe { libc::clone(start, stack.as_mut_ptr_range().end.cast(), flags, (&raw mut shared).cast()) };
    check(pid.into())?;
    if shared.result.is_err() {
        // SAFETY: the call touches no memory.
        unsafe { libc::waitpid(pid, ptr::null_mut(), 0) };
    }
    shared.result.and(Ok(pid))
}

/// Runs in the child, and makes it independent of how the simulator was started.
fn isolate() -> io::Result<()> {
    // SAFETY: these are plain system calls with valid pointers.
    unsafe {
        check(libc::setpgid(0, 0).into())?;
        check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL).into())?;
        check(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0).into())?;
        check(libc::personality(libc::ADDR_NO_RANDOMIZE as _).into())?;
        let none: libc::sigset_t = mem::zeroed();
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, ptr::null_mut());
        // The timer survives `execve`. Its signal cannot come earlier, because a tick is far longer than a start.
        check(libc::syscall(libc::SYS_setitimer, libc::ITIMER_PROF, &tick_timer(), 0_usize))?;
        check(libc::prctl(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV).into())?;
        check(libc::syscall(libc::SYS_ptrace, 0, 0, 0, 0)) // Request 0 is `PTRACE_TRACEME`.
    }
}

fn check(result: i64) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
