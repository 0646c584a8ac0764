//! The steps that the command-line arguments can ask for.
mod etcd;
mod network;
mod store;

use std::{
    env, fs,
    io::{self, Write},
    mem,
    net::TcpStream,
    process, ptr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use super::chance;

pub fn take_all() -> io::Result<()> {
    for step in env::args().skip(1) {
        let (verb, rest) = step.split_once(' ').unwrap_or((&step, ""));
        match verb {
            "print" => println!("{rest}"),
            "print-in-thread" => thread::scope(|scope| drop(scope.spawn(|| println!("{rest}")))),
            "print-without-newline" => eprint!("{rest}"),
            "assert" => assert(rest)?,
            "etcd" => etcd::take(rest),
            "idle" => thread::sleep(Duration::MAX),
            "sleep" => thread::sleep(Duration::from_millis(rest.parse().unwrap())),
            "clock" => println!("wall {}", SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()),
            "count" => count("starts")?,
            "read" => drop(fs::read(rest)),
            "store" => store::run(rest)?,
            "listen" => network::listen()?,
            "accept" => network::accept(rest)?,
            "echo" => network::echo(rest)?,
            "exchange" => network::exchange(rest)?,
            "knock" => drop(TcpStream::connect(rest)),
            "hold" => network::hold(rest)?,
            "write" => network::write(rest)?,
            "listen-udp" => network::listen_udp()?,
            "ping" => network::ping(rest)?,
            "await-wall" => await_wall(rest),
            #[cfg(target_arch = "x86_64")]
            "rdrand" => rdrand(),
            // SAFETY: the handler only aborts.
            "abort-at-term" => {
                _ = unsafe { libc::signal(libc::SIGTERM, libc::abort as unsafe extern "C" fn() -> ! as usize) }
            }
            "await-term" => await_term(),
            "exit" => process::exit(rest.parse().unwrap()),
            "allocate" => mem::forget(std::hint::black_box(vec![1_u8; rest.parse::<usize>().unwrap() << 20])),
            "direct" => store::write_directly()?,
            "abort" => process::abort(),
            "panic" => drop(thread::spawn(|| panic!("in another thread")).join()),
            "count-until-set" => count_until_set(),
            "busy" => loop {
                std::hint::black_box(process::id());
            },
            "spin" => loop {
                std::hint::spin_loop();
            },
            // SAFETY: these calls touch no memory.
            "fork" => _ = unsafe { libc::fork() },
            "die-at-sigpipe" => _ = unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) },
            "unknown-call" => _ = unsafe { libc::syscall(libc::SYS_mq_getsetattr, -1_i64, 0_i64, 0_i64) },
            #[cfg(target_arch = "x86_64")]
            "kernel" => super::calls::run(rest),
            #[cfg(target_arch = "x86_64")]
            "machine" => super::calls::machine::ask(rest)?,
            "chance" => chance::show()?,
            _ => panic!("there is no step {step:?}"),
        }
    }
    Ok(())
}

/// Takes `TYPE HIT CONDITION`, and reports an assertion as the SDK of Antithesis for Go does.
fn assert(arguments: &str) -> io::Result<()> {
    let [kind, hit, condition] = arguments.split(' ').collect::<Vec<_>>()[..] else { panic!("{arguments:?}") };
    let mut file = fs::File::options().write(true).open(env::var("ANTITHESIS_SDK_LOCAL_OUTPUT").unwrap())?;
    file.set_len(0)?;
    let fields = format!(r#""assert_type":"{kind}","hit":{hit},"condition":{condition},"must_hit":true"#);
    writeln!(file, r#"{{"antithesis_assert":{{"message":"it is {kind} so",{fields}}}}}"#)
}

/// Counts in a file how often the program has started.
fn count(file: &str) -> io::Result<()> {
    let start = fs::read(file).unwrap_or_default().len() + 1;
    println!("start {start}");
    fs::write(file, vec![b'.'; start])?;
    [file, "."].into_iter().try_for_each(|path| fs::File::open(path)?.sync_all())
}

/// Takes `METHOD SECONDS`, and waits until the wall clock has advanced by SECONDS. METHOD is `sleep`, `condition` (a
/// condition variable) or `timerfd`.
fn await_wall(arguments: &str) {
    let (way, seconds) = arguments.split_once(' ').unwrap();
    let zero = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    let mut deadline = zero;
    // SAFETY: the pointers are valid, and the mutex and the condition variable do not move.
    unsafe {
        libc::clock_gettime(libc::CLOCK_REALTIME, &mut deadline);
        deadline.tv_sec += seconds.parse::<libc::time_t>().unwrap();
        match way {
            "sleep" => _ = libc::clock_nanosleep(libc::CLOCK_REALTIME, libc::TIMER_ABSTIME, &deadline, ptr::null_mut()),
            "condition" => {
                let mut mutex = libc::PTHREAD_MUTEX_INITIALIZER;
                let mut condition = libc::PTHREAD_COND_INITIALIZER;
                libc::pthread_mutex_lock(&mut mutex);
                while libc::pthread_cond_timedwait(&mut condition, &mut mutex, &deadline) == 0 {}
            }
            "timerfd" => {
                let timer = libc::timerfd_create(libc::CLOCK_REALTIME, 0);
                let once = libc::itimerspec { it_interval: zero, it_value: deadline };
                libc::timerfd_settime(timer, libc::TFD_TIMER_ABSTIME, &once, ptr::null_mut());
                libc::read(timer, [0_u8; 8].as_mut_ptr().cast(), 8);
            }
            _ => panic!("there is no way {way:?}"),
        }
    }
    println!("awake");
}

/// Prints a random number from the CPU. The instruction is in generated code, where the simulator cannot find it.
#[cfg(target_arch = "x86_64")]
fn rdrand() {
    /// This is `rdrand rax; ret`.
    const CODE: [u8; 5] = [0x48, 0x0f, 0xc7, 0xf0, 0xc3];
    let protection = libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC;
    // SAFETY: the code is written to a new page, and follows the calling convention.
    let number = unsafe {
        let page = libc::mmap(ptr::null_mut(), CODE.len(), protection, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1, 0);
        page.cast::<[u8; 5]>().write(CODE);
        mem::transmute::<*mut libc::c_void, extern "C" fn() -> u64>(page)()
    };
    println!("drawn {number}");
}

/// Counts without a system call until another thread has slept for a while.
fn count_until_set() {
    static IS_SET: AtomicBool = AtomicBool::new(false);
    thread::spawn(|| {
        thread::sleep(Duration::from_millis(10));
        IS_SET.store(true, Relaxed);
    });
    let mut rounds = 0_u64;
    while !IS_SET.load(Relaxed) {
        rounds = rounds.wrapping_add(1);
    }
    println!("counted {rounds}");
}

fn await_term() {
    // SAFETY: the pointers are valid.
    unsafe {
        let mut set = mem::zeroed();
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut());
        libc::sigwait(&raw const set, &mut 0);
    }
    println!("terminated");
}
