//! Prints every value that differs from run to run on a real machine.
use std::{
    env, fs,
    io::{self, Read},
    net::TcpListener,
    process,
    sync::Mutex,
    thread,
    time::{Instant, SystemTime},
};

pub fn show() -> io::Result<()> {
    let mut bytes = [0u8; 16];
    // SAFETY: the buffer has this length, and the kernel gives each program 16 random bytes.
    unsafe {
        libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0);
        println!("getrandom: {bytes:?}");
        println!("at_random: {:?}", *(libc::getauxval(libc::AT_RANDOM) as *const [u8; 16]));
        println!("core: {}", libc::sched_getcpu());
        libc::gethostname(bytes.as_mut_ptr().cast(), bytes.len());
    }
    let host = String::from_utf8_lossy(&bytes[..bytes.iter().position(|byte| *byte == 0).unwrap_or(0)]).into_owned();
    println!("place: {} on {host}", env::current_dir()?.display());
    fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    println!("urandom: {bytes:?}");
    let [local, own] = ["127.0.0.1:80", "a:80"].map(TcpListener::bind);
    println!("listeners: {:?} {:?}", local?.local_addr()?, own?.local_addr()?);
    println!("pid: {}", process::id());
    println!("clocks: {:?} {:?}", Instant::now(), SystemTime::now());
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 CPU has this instruction.
    println!("rdtsc: {}", unsafe { std::arch::x86_64::_rdtsc() });
    println!("addresses: {:p} {:p} {:p}", &bytes, host.as_ptr(), show as fn() -> _);
    let file = env::temp_dir().join("file");
    fs::write(&file, "text")?;
    println!("file: {:?} {:?}", fs::canonicalize(&file)?, fs::metadata(&file)?.modified()?);
    let order = Mutex::new(String::new());
    thread::scope(|scope| {
        for name in ['a', 'b', 'c', 'd'] {
            let order = &order;
            scope.spawn(move || {
                for _ in 0..40 {
                    order.lock().unwrap().push(name);
                    std::hint::black_box(process::id());
                }
            });
        }
    });
    println!("threads: {}", order.into_inner().unwrap());
    Ok(())
}
