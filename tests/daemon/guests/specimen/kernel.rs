//! Asks the kernel questions whose answers do not depend on the machine, and prints a line for each.
//!
//! Every pointer that this file passes to libc points to a local value of the right type.
use std::{
    fmt::Debug,
    fs,
    io::{self, Read, Write},
    mem,
    net::{Shutdown, TcpListener, TcpStream},
    os::{
        fd::AsRawFd,
        unix::{net::UnixStream, thread::JoinHandleExt},
    },
    ptr,
    sync::{
        Condvar, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

const MOMENT: Duration = Duration::from_millis(20);

pub fn ask() -> io::Result<()> {
    pipes()?;
    epoll()?;
    timers();
    spin("a loop that reads the time", || _ = Instant::now());
    spin("a loop that yields", thread::yield_now);
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 CPU has this instruction.
    spin("a loop that counts cycles", || _ = unsafe { std::arch::x86_64::_rdtsc() });
    signals()?;
    connections()?;
    streams()?;
    blocked_calls()?;
    files()
}

fn say(question: &str, answer: impl Debug) {
    println!("{question}: {answer:?}");
}

fn kind<T>(result: io::Result<T>) -> Result<T, io::ErrorKind> {
    result.map_err(|error| error.kind())
}

/// Converts the return value of a libc call into the value itself, or into `errno` if it is negative.
fn errno(result: impl TryInto<u64>) -> Result<u64, i32> {
    result.try_into().map_err(|_| io::Error::last_os_error().raw_os_error().unwrap_or(0))
}

pub fn set_of(signal: i32) -> libc::sigset_t {
    // SAFETY: all pointers point to local values of the right type.
    unsafe {
        let mut set = mem::zeroed();
        libc::sigaddset(&raw mut set, signal);
        set
    }
}

fn poll(fd: &impl AsRawFd, events: i16, timeout_ms: i32) -> i16 {
    let mut entry = libc::pollfd { fd: fd.as_raw_fd(), events, revents: 0 };
    // SAFETY: all pointers point to local values of the right type.
    unsafe { libc::poll(&raw mut entry, 1, timeout_ms) };
    entry.revents
}

fn pipes() -> io::Result<()> {
    let all = libc::POLLIN | libc::POLLOUT | libc::POLLRDHUP;
    let (mut reader, mut writer) = io::pipe()?;
    say("an empty pipe", [poll(&reader, all, 0), poll(&writer, all, 0)]);
    let copy = writer.try_clone()?;
    writer.write_all(b"abc")?;
    drop(writer);
    say("a pipe with a second writer", poll(&reader, all, 0));
    drop(copy);
    say("a pipe without writers", poll(&reader, all, 0));
    say("its rest", io::read_to_string(&mut reader)?);
    let (mut reader, mut writer) = io::pipe()?;
    let writes = thread::spawn(move || (kind(writer.write(&vec![7; 300_000])), writer));
    reader.read_exact(&mut vec![0; 300_000])?;
    let (written, mut writer) = writes.join().unwrap();
    say("a write of more than fits", written);
    drop(reader);
    say("a pipe without readers", (poll(&writer, all, 0), kind(writer.write(b"x"))));
    let (mut near, mut far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;
    say("an empty pair", kind(near.read(&mut [0])));
    far.write_all(b"xy")?;
    far.shutdown(Shutdown::Write)?;
    say("a pair that is shut down", (poll(&near, all, 0), io::read_to_string(&mut near)?, kind(near.write(b"z"))));
    // SAFETY: all pointers point to local values of the right type.
    unsafe {
        let mut set: libc::fd_set = mem::zeroed();
        libc::FD_SET(far.as_raw_fd(), &raw mut set);
        let mut time = libc::timeval { tv_sec: 0, tv_usec: 20_000 };
        let mut select =
            || libc::select(far.as_raw_fd() + 1, &raw mut set, ptr::null_mut(), ptr::null_mut(), &raw mut time);
        say("select with a byte", select());
        (&far).read_exact(&mut [0])?;
        say("select without", (select(), time.tv_usec));
    }
    Ok(())
}

fn epoll() -> io::Result<()> {
    // SAFETY: all pointers point to local values of the right type.
    unsafe {
        let control = |epoll, operation, fd, events: i32| {
            errno(libc::epoll_ctl(epoll, operation, fd, &mut libc::epoll_event { events: events as u32, u64: 7 }))
        };
        let events = |epoll| {
            let mut events = [libc::epoll_event { events: 0, u64: 0 }; 4];
            let count = libc::epoll_wait(epoll, events.as_mut_ptr(), 4, 0);
            events[..count as usize].iter().map(|event| (event.events, event.u64)).collect::<Vec<_>>()
        };
        for (name, mode) in [("level", 0), ("edge", libc::EPOLLET), ("once", libc::EPOLLONESHOT)] {
            let epoll = libc::epoll_create1(0);
            let counter = libc::eventfd(0, libc::EFD_NONBLOCK);
            let add = || control(epoll, libc::EPOLL_CTL_ADD, counter, libc::EPOLLIN | mode);
            say(name, (add(), add(), events(epoll)));
            libc::eventfd_write(counter, 2);
            say(name, [events(epoll), events(epoll)]);
            libc::eventfd_write(counter, 3);
            say(name, events(epoll));
            say(name, (control(epoll, libc::EPOLL_CTL_MOD, counter, libc::EPOLLIN | mode), events(epoll)));
            let mut count = 0;
            say(
                name,
                (
                    libc::eventfd_read(counter, &raw mut count),
                    count,
                    errno(libc::eventfd_read(counter, &raw mut count)),
                ),
            );
            libc::eventfd_write(counter, 1);
            libc::close(counter);
            say(name, events(epoll));
        }
        let [outer, inner] = [0, 0].map(|flags| libc::epoll_create1(flags));
        let (reader, mut writer) = io::pipe()?;
        say(
            "nested",
            [
                control(outer, libc::EPOLL_CTL_ADD, inner, libc::EPOLLIN),
                control(inner, libc::EPOLL_CTL_ADD, reader.as_raw_fd(), libc::EPOLLIN),
            ],
        );
        say("nested", events(outer));
        writer.write_all(b"x")?;
        say("nested", events(outer));
        say("not watched", control(outer, libc::EPOLL_CTL_DEL, reader.as_raw_fd(), 0));
        say("a file", control(outer, libc::EPOLL_CTL_ADD, fs::File::create("file")?.as_raw_fd(), libc::EPOLLIN));
    }
    Ok(())
}

fn timers() {
    let began = Instant::now();
    let timed_out = Condvar::new().wait_timeout(Mutex::new(()).lock().unwrap(), MOMENT).unwrap().1.timed_out();
    say("a condition", (timed_out, began.elapsed() >= MOMENT));
    // SAFETY: all pointers point to local values of the right type.
    unsafe {
        let timer = libc::timerfd_create(libc::CLOCK_MONOTONIC, 0);
        let time = |ms: i64| libc::timespec { tv_sec: ms / 1_000, tv_nsec: ms % 1_000 * 1_000_000 };
        let set = |value, interval| {
            libc::timerfd_settime(
                timer,
                0,
                &libc::itimerspec { it_value: time(value), it_interval: time(interval) },
                ptr::null_mut(),
            )
        };
        let mut count = 0;
        let began = Instant::now();
        say("a timer", (set(20, 0), libc::eventfd_read(timer, &raw mut count), count, began.elapsed() >= MOMENT));
        set(1, 1);
        thread::sleep(MOMENT);
        say(
            "a timer that repeats",
            (poll(&timer, libc::POLLIN, 0), libc::eventfd_read(timer, &raw mut count), count >= 19),
        );
        say("a timer that is off", (set(0, 0), poll(&timer, libc::POLLIN, 20)));
        let mut wall: libc::timespec = mem::zeroed();
        libc::clock_gettime(libc::CLOCK_REALTIME, &raw mut wall);
        say(
            "a sleep until the past",
            libc::clock_nanosleep(libc::CLOCK_REALTIME, libc::TIMER_ABSTIME, &raw const wall, ptr::null_mut()),
        );
        say("a wrong time", errno(libc::nanosleep(&time(-1), ptr::null_mut())));
    }
}

/// Busy-waits for another thread, and reads a clock in each iteration.
fn spin(name: &str, read_clock: fn()) {
    let flag = AtomicU32::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(Duration::from_millis(1));
            flag.store(1, SeqCst);
        });
        while flag.load(SeqCst) == 0 {
            read_clock();
        }
    });
    say(name, "has ended");
}

static HANDLED: AtomicU32 = AtomicU32::new(0);

extern "C" fn handle(_: i32) {
    HANDLED.fetch_add(1, SeqCst);
}

fn signals() -> io::Result<()> {
    // SAFETY: all pointers point to local values of the right type, and the handler only counts.
    unsafe {
        for (name, flags) in [("a read that restarts", libc::SA_RESTART), ("a read that is interrupted", 0)] {
            let action = libc::sigaction {
                sa_sigaction: handle as extern "C" fn(i32) as usize,
                sa_flags: flags,
                ..mem::zeroed()
            };
            libc::sigaction(libc::SIGUSR1, &raw const action, ptr::null_mut());
            let (mut reader, mut writer) = io::pipe()?;
            let reads = thread::spawn(move || kind(reader.read(&mut [0])));
            // On a busy machine the thread may not be blocked in its read yet when the first signals arrive.
            for round in 0.. {
                if reads.is_finished() || (flags != 0 && round == 3) {
                    break;
                }
                libc::pthread_kill(reads.as_pthread_t(), libc::SIGUSR1);
                thread::sleep(MOMENT);
            }
            let _ = writer.write(b"x"); // The reader may be gone.
            say(name, reads.join().unwrap());
        }
        let set = set_of(libc::SIGUSR1);
        HANDLED.store(0, SeqCst);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut());
        libc::raise(libc::SIGUSR1);
        say("a blocked signal", HANDLED.load(SeqCst));
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const set, ptr::null_mut());
        say("a signal that was blocked", HANDLED.load(SeqCst));
        libc::kill(libc::getpid(), libc::SIGUSR1);
        say("a signal to the process", HANDLED.load(SeqCst));
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut());
        let wait = || {
            errno(libc::sigtimedwait(&raw const set, ptr::null_mut(), &libc::timespec { tv_sec: 0, tv_nsec: 1_000 }))
        };
        say("a wait for no signal", wait());
        libc::kill(libc::getpid(), libc::SIGUSR1);
        say("a wait for a signal", wait());
    }
    Ok(())
}

fn connections() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    say("a port in use", kind(TcpListener::bind(address)).err());
    listener.set_nonblocking(true)?;
    say("no connection", kind(listener.accept()).err());
    let client = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    say("a connection waits", poll(&listener, libc::POLLIN, 5_000));
    let (server, peer) = listener.accept()?;
    say("addresses", [peer == client.local_addr()?, client.peer_addr()? == address, server.local_addr()? == address]);
    client.set_nodelay(true)?;
    say("options", (client.nodelay()?, server.nodelay()?, client.take_error()?.is_none()));
    drop(listener);
    say("nothing listens", kind(TcpStream::connect(address)).err());
    say("nothing listens", kind(TcpStream::connect_timeout(&address, Duration::from_secs(5))).err());
    Ok(())
}

fn streams() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (mut server, _) = listener.accept()?;
    server.set_read_timeout(Some(MOMENT))?;
    say("a read with a timeout", kind(server.read(&mut [0])));
    server.set_read_timeout(None)?;
    say("parts", kind(client.write_vectored(&[io::IoSlice::new(b"ab"), io::IoSlice::new(b"c")])));
    say("a peek", (kind(server.peek(&mut [0; 9])), kind(server.read(&mut [0; 9]))));
    let sent: Vec<u8> = (0..2_000_000u32).map(|number| (number % 251) as u8).collect();
    let mut received = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| say("a long write", (kind((&client).write(&sent)), kind(client.shutdown(Shutdown::Write)))));
        server.read_to_end(&mut received)
    })?;
    say("a long read", received == sent);
    say("half closed", poll(&server, libc::POLLIN | libc::POLLOUT | libc::POLLRDHUP, 0));
    say("a write after the shutdown", kind(client.write(b"x")));
    server.set_nonblocking(true)?;
    say("a full window", (0..10_000).find_map(|_| kind(server.write(&[0; 1 << 16])).err()));
    drop(client);
    server.set_nonblocking(false)?;
    say("a reader that is gone", (0..10_000).any(|_| server.write(&[0; 1 << 16]).is_err()));
    Ok(())
}

fn blocked_calls() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let connects = [(); 3].map(|()| thread::spawn(move || TcpStream::connect(address)));
    let clients = connects.map(|connect| connect.join().unwrap().unwrap());
    let (server, _) = listener.accept()?;
    let write_all = |bytes: &[u8]| clients.iter().try_for_each(|mut client| client.write_all(bytes));
    write_all(b"a")?;
    let fd = server.as_raw_fd();
    // SAFETY: all pointers point to local values of the right type.
    let reads =
        thread::spawn(move || errno(unsafe { libc::recv(fd, [0u8; 3].as_mut_ptr().cast(), 3, libc::MSG_WAITALL) }));
    // Once the reader has taken the first byte, it is known to be inside its `recv` call.
    poll(&server, libc::POLLIN, 200);
    thread::sleep(MOMENT);
    while poll(&server, libc::POLLIN, 0) != 0 {
        thread::sleep(MOMENT);
    }
    drop(server);
    write_all(b"bc")?;
    say("a read for all, whose number is closed meanwhile", reads.join().unwrap());
    Ok(())
}

fn files() -> io::Result<()> {
    let folder = std::env::current_dir()?.join("folder");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("a"), "text")?;
    fs::rename(folder.join("a"), folder.join("b"))?;
    std::os::unix::fs::symlink(folder.join("b"), "link")?;
    say("a link", (fs::read_to_string("link")?, fs::read_link("link")? == folder.join("b")));
    say("a real path", fs::canonicalize("link")? == folder.join("b"));
    say("a copy", (fs::copy("link", "copy")?, fs::File::open("copy")?.sync_all().is_ok()));
    say("a missing file", kind(fs::metadata(folder.join("a"))).err());
    fs::remove_dir_all(&folder)?;
    say("a removed folder", folder.exists());
    Ok(())
}
