//! Starts the real process, so that nothing of the real machine reaches it except through a traced call.
use std::{
    io, mem,
    os::unix::process::CommandExt,
    process::{self, Stdio},
    ptr,
};

use super::{ptrace::Tracee, vdso};
use crate::{Command, Control, Error, Exit, HOME, Mounts};

/// The system calls that are not traced, because their results depend only on what the guest itself did before.
const UNTRACED: [i64; 11] = [
    libc::SYS_mmap,
    libc::SYS_munmap,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_madvise,
    libc::SYS_brk,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_arch_prctl,
    libc::SYS_set_robust_list,
];

/// The environment variables that every guest has, unless its command says otherwise.
const VARIABLES: [(&str, &str); 8] = [
    ("PATH", "/usr/local/bin:/usr/bin:/bin"),
    ("HOME", HOME),
    ("TMPDIR", "/machine/.temporary"),
    ("TZ", "UTC"),
    ("LANG", "C.UTF-8"),
    // Otherwise a second run would find the compiled files of the first.
    ("PYTHONDONTWRITEBYTECODE", "1"),
    ("PYTHONUNBUFFERED", "1"),
    // Otherwise OpenSSL and its forks would get random numbers from the instructions `rdrand` and `rdseed`.
    ("OPENSSL_ia32cap", "~0x4000000000000000:~0x40000"),
];

/// # Errors
/// Fails if no guest can run on this machine.
pub fn check_host() -> Result<(), Error> {
    let mut trial = process::Command::new("/");
    // SAFETY: `isolate` is safe between fork and exec. The closure always returns an error, so the child never reaches
    // the exec.
    unsafe { trial.pre_exec(|| isolate().and(Err(io::Error::from_raw_os_error(libc::ECANCELED)))) };
    match trial.status() {
        Err(error) if error.raw_os_error() != Some(libc::ECANCELED) => Err(Error::Host(error.to_string())),
        _ => Ok(()),
    }
}

/// Starts the process, and stops it at its first instruction. `random` are the bytes that the kernel gives to each new
/// program (`AT_RANDOM` in `getauxval(3)`).
pub fn launch(command: &Command, mounts: &Mounts, control: Control, random: &[u8; 16]) -> Result<Tracee, Error> {
    stay_on_core();
    let mut child = process::Command::new(&command.program);
    child.args(&command.args).env_clear().envs(VARIABLES).envs(&command.env).current_dir(&mounts.home);
    child.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // SAFETY: `isolate` is safe between fork and exec.
    unsafe { child.pre_exec(isolate) };
    let pid = match child.spawn() {
        Ok(child) => child.id() as i32,
        Err(error) => return check_host().and(Err(Error::Start(format!("{}: {error}", command.program.display())))),
    };
    let mut tracee = Tracee::adopt(pid, control).map_err(died)?;
    prepare_program(&mut tracee, random)?;
    install_filter(&mut tracee)?;
    Ok(tracee)
}

fn died(exit: Exit) -> Error {
    Error::Start(format!("it ends before its first instruction, with {exit}"))
}

/// Pins this thread to its current core, because a switch to a process on the same core takes a fraction of the time
/// that waking another core does.
fn stay_on_core() {
    // SAFETY: a set of cores may be zero, and the pointer is valid. After an error the guest is only slower.
    unsafe {
        let mut cores: libc::cpu_set_t = mem::zeroed();
        if let Ok(core @ ..1024) = usize::try_from(libc::sched_getcpu()) {
            libc::CPU_SET(core, &mut cores);
            libc::sched_setaffinity(0, size_of_val(&cores), &raw const cores);
        }
    }
}

/// Runs in the child, and makes it independent of how the simulator was started.
fn isolate() -> io::Result<()> {
    let check = |result: i64| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    // SAFETY: these are plain system calls with valid pointers.
    unsafe {
        check(libc::setsid().into())?;
        check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL).into())?;
        check(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0).into())?;
        check(libc::personality(libc::ADDR_NO_RANDOMIZE as _).into())?;
        libc::umask(0o022);
        // Set fixed limits, because the stack limit affects the whole memory layout. `setrlimit` fails if the hard
        // limit is lower, and the guest then keeps the limit that it has inherited.
        for (resource, limit) in [(libc::RLIMIT_STACK, 8 << 20), (libc::RLIMIT_NOFILE, 4096)] {
            libc::setrlimit(resource, &libc::rlimit { rlim_cur: limit, rlim_max: limit });
        }
        // Kernels before 5.11 lack this call. Then a guest may inherit descriptors.
        libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
        for signal in 1..32 {
            libc::signal(signal, libc::SIG_DFL);
        }
        let none: libc::sigset_t = mem::zeroed();
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, ptr::null_mut());
        check(libc::prctl(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV).into())?;
        check(libc::syscall(libc::SYS_ptrace, 0, 0, 0, 0)) // Request 0 is `PTRACE_TRACEME`.
    }
}

/// Installs the simulator's clock (a vDSO) and its random bytes in a program that is stopped at its first instruction.
pub fn prepare_program(tracee: &mut Tracee, random: &[u8; 16]) -> Result<(), Error> {
    /// The code segment of 64-bit programs.
    const CODE_64: u64 = 0x33;
    let registers = tracee.registers(tracee.first_thread());
    if registers.cs != CODE_64 {
        return Err(Error::Start("it is a program with 32 bits; build it for x86-64".into()));
    }
    let writable = (libc::PROT_READ | libc::PROT_WRITE) as u64;
    let executable = (libc::PROT_READ | libc::PROT_EXEC) as u64;
    let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE) as u64;
    let mapped =
        tracee.inject(libc::SYS_mmap, [vdso::BASE, vdso::BYTES, writable, flags, u64::MAX, 0]).map_err(died)?;
    let is_written = mapped as u64 == vdso::BASE && tracee.write(vdso::BASE, &vdso::image());
    let protect = [vdso::BASE, vdso::CODE_BYTES, executable, 0, 0, 0];
    if !is_written || tracee.inject(libc::SYS_mprotect, protect).map_err(died)? != 0 {
        return Err(Error::Host("the simulator may not change the memory of the program".into()));
    }
    let word = |at: u64| {
        let mut bytes = [0; 8];
        tracee.read(at, &mut bytes);
        u64::from_le_bytes(bytes)
    };
    // The stack holds the number of arguments, the arguments, a zero, the variables, a zero, and then the pairs of the
    // auxiliary vector up to `AT_NULL` (see `getauxval(3)`).
    let variables = registers.rsp + 8 * (word(registers.rsp) + 2);
    let pairs = (variables..).step_by(8).find(|at| word(*at) == 0).expect("the range has no end") + 8;
    for pair in (pairs..).step_by(16).take_while(|pair| word(*pair) != libc::AT_NULL) {
        match word(pair) {
            libc::AT_SYSINFO_EHDR => tracee.write(pair + 8, &vdso::BASE.to_le_bytes()),
            libc::AT_RANDOM => tracee.write(word(pair + 8), random),
            _ => continue,
        };
    }
    Ok(())
}

/// Installs the `seccomp(2)` filter. From now on each call stops the guest, except the calls in [`UNTRACED`]. A 32-bit
/// call kills it.
fn install_filter(tracee: &mut Tracee) -> Result<(), Error> {
    const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;
    const LOAD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    const SKIP_IF_EQUAL: u32 = libc::BPF_JMP | libc::BPF_JEQ;
    let instruction =
        |code: u32, skip: usize, value: u32| u64::from(code) | (skip as u64) << 16 | u64::from(value) << 32;
    let mut filter = vec![
        instruction(LOAD, 0, mem::offset_of!(libc::seccomp_data, arch) as u32),
        instruction(SKIP_IF_EQUAL, 1, AUDIT_ARCH_X86_64),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_KILL_PROCESS),
        instruction(LOAD, 0, mem::offset_of!(libc::seccomp_data, nr) as u32),
    ];
    let allow = |(at, call): (usize, &i64)| instruction(SKIP_IF_EQUAL, UNTRACED.len() - at, *call as u32);
    filter.extend(UNTRACED.iter().enumerate().map(allow));
    filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_TRACE));
    filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
    let bytes = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>();
    let [program, instructions] = vdso::SCRATCH;
    tracee.write(instructions, &bytes(&filter));
    tracee.write(program, &bytes(&[filter.len() as u64, instructions]));
    match tracee.inject(libc::SYS_seccomp, [libc::SECCOMP_SET_MODE_FILTER.into(), 0, program, 0, 0, 0]).map_err(died)? {
        0 => Ok(()),
        error => Err(Error::Host(format!("seccomp: {}", io::Error::from_raw_os_error(-error as i32)))),
    }
}
