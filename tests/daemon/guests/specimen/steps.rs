//! The steps that the command-line arguments can ask for.
use std::{
    env, fs,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    os::fd::AsRawFd,
    process, ptr, thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use super::{chance, kernel};

pub fn take_all() -> io::Result<()> {
    for step in env::args().skip(1) {
        let (verb, rest) = step.split_once(' ').unwrap_or((&step, ""));
        match verb {
            "print" => println!("{rest}"),
            "sleep" => thread::sleep(Duration::from_millis(rest.parse().unwrap())),
            "clock" => println!("wall {}", SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()),
            "count" => count(if rest.is_empty() { "starts" } else { rest })?,
            "listen" => listen()?,
            "echo" => echo(rest)?,
            "knock" => drop(TcpStream::connect(rest)),
            "hold" => hold(rest)?,
            // SAFETY: the handler only aborts.
            "abort-at-term" => {
                _ = unsafe { libc::signal(libc::SIGTERM, libc::abort as unsafe extern "C" fn() -> ! as usize) }
            }
            "await-term" => await_term(),
            "exit" => process::exit(rest.parse().unwrap()),
            "abort" => process::abort(),
            "panic" => drop(thread::spawn(|| panic!("in another thread")).join()),
            "spin" => loop {
                std::hint::spin_loop();
            },
            // SAFETY: these calls touch no memory except the signal set.
            "fork" => _ = unsafe { libc::fork() },
            "alarm" => _ = unsafe { libc::alarm(1) },
            "signalfd" => _ = unsafe { libc::signalfd(-1, &kernel::set_of(libc::SIGTERM), 0) },
            "kernel" => kernel::ask()?,
            "chance" => chance::show()?,
            _ => panic!("there is no step {step:?}"),
        }
    }
    Ok(())
}

/// Counts in a file how often the program has started.
fn count(file: &str) -> io::Result<()> {
    let start = fs::read(file).unwrap_or_default().len() + 1;
    println!("start {start}");
    fs::write(file, vec![b'.'; start])
}

/// Runs an echo server.
fn listen() -> io::Result<()> {
    let listener = TcpListener::bind("0.0.0.0:7000")?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    Ok(())
}

fn echo(address: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])?;
    println!("echoed");
    Ok(())
}

/// Takes `ADDRESS [SECONDS]`, keeps an idle connection to that address, and prints how it ends. If SECONDS is given,
/// TCP keepalive probes begin after that time.
fn hold(arguments: &str) -> io::Result<()> {
    let (address, idle_s) =
        arguments.split_once(' ').map_or((arguments, None), |(address, idle)| (address, idle.parse().ok()));
    let mut stream = TcpStream::connect(address)?;
    if let Some(idle_s) = idle_s {
        for (level, name, value) in
            [(libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1), (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, idle_s)]
        {
            // SAFETY: the value has this size.
            unsafe { libc::setsockopt(stream.as_raw_fd(), level, name, ptr::from_ref::<i32>(&value).cast(), 4) };
        }
    }
    // Send the HTTP/2 preface, because a member closes a connection that never starts HTTP/2.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")?;
    println!("connected");
    match io::copy(&mut stream, &mut io::sink()) {
        Ok(_) => println!("closed"),
        Err(error) => println!("{:?}", error.kind()),
    }
    Ok(())
}

fn await_term() {
    let set = kernel::set_of(libc::SIGTERM);
    // SAFETY: the pointers are valid.
    unsafe {
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut());
        libc::sigwait(&raw const set, &mut 0);
    }
    println!("terminated");
}
