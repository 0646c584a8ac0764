//! Helpers that the test cases use to make system calls and print the results.
//!
//! Simple kernel structures are written as arrays. For example, a `timespec` is `[seconds, nanoseconds]`.
use std::{
    ffi::CStr,
    io, mem, panic, ptr,
    sync::atomic::{AtomicU32, Ordering::SeqCst},
    thread,
    time::Duration,
};

use libc::*;

pub type Cases = &'static [(&'static str, fn())];

pub const MOMENT: Duration = Duration::from_millis(20);
/// A `timespec` of one millisecond.
pub const BRIEF: [i64; 2] = [0, 1_000_000];
/// One day in seconds, for timeouts that must not expire during a test case.
pub const DAY: i64 = 86_400;
pub const PAGE: usize = 4096;
/// A descriptor that no case opens.
pub const CLOSED: i32 = 60;
/// A pid that is higher than any that Linux assigns.
pub const NO_PROCESS: i32 = 1 << 30;
/// An address at which nothing is mapped.
pub const UNMAPPED: usize = 8;
pub const ALL_EVENTS: i16 = POLLIN | POLLOUT | POLLRDHUP;

macro_rules! cases {
    ($($case:ident),+ $(,)?) => {
        pub const CASES: Cases = &[$((stringify!($case), $case)),+];
    };
}

/// Makes a system call, and returns its result or the negated errno. Missing arguments are zero.
///
/// The compiler cannot check the call: what the kernel writes to must be passed as `&mut`, and be large enough.
macro_rules! call {
    ($number:expr $(, $argument:expr)*) => {
        match ($number, &[$(Word::word($argument)),*]) {
            // SAFETY: callers pass large enough `&mut` buffers for the kernel to write to, and the temporary values
            // live until the end of the match.
            (number, words) => unsafe { raw(number, words) },
        }
    };
}

/// Makes a system call that must succeed, such as one that sets up a test case. Panics if it fails.
macro_rules! must {
    ($($argument:expr),+) => { succeeded(call!($($argument),+)) };
}

/// Makes a call, prints it with its result, and returns the result.
macro_rules! show {
    ($($argument:expr),+) => { shown(stringify!($($argument),+), call!($($argument),+)) };
}

/// Prints each expression with its value.
macro_rules! see {
    ($($value:expr),+) => {{ $(say(stringify!($value), &$value);)+ }};
}

/// Returns a structure of libc that is filled with zeros.
macro_rules! blank {
    ($structure:ident) => {
        // SAFETY: the structures of libc consist of numbers and of pointers that may be null.
        unsafe { std::mem::zeroed::<libc::$structure>() }
    };
}

/// A value that can be passed in a register.
pub trait Word {
    fn word(self) -> usize;
}

macro_rules! words {
    ($($number:ty),+) => {
        $(impl Word for $number {
            fn word(self) -> usize {
                self as usize
            }
        })+
    };
}
words!(i32, u32, i64, u64, usize);

impl<T: ?Sized> Word for &T {
    fn word(self) -> usize {
        ptr::from_ref(self).expose_provenance()
    }
}

impl<T: ?Sized> Word for &mut T {
    fn word(self) -> usize {
        ptr::from_mut(self).expose_provenance()
    }
}

/// # Safety
///
/// The call must not change memory that the caller may not change.
pub unsafe fn raw(number: i64, words: &[usize]) -> i64 {
    let word = |index: usize| words.get(index).copied().unwrap_or(0);
    // SAFETY: the caller vouches for the arguments.
    match unsafe { syscall(number, word(0), word(1), word(2), word(3), word(4), word(5)) } {
        -1 => -i64::from(io::Error::last_os_error().raw_os_error().unwrap()),
        result => result,
    }
}

#[track_caller]
pub fn succeeded(result: i64) -> i32 {
    assert!(result >= 0, "{}", io::Error::from_raw_os_error(-result as i32));
    result as i32
}

#[track_caller]
pub fn shown(call: &str, result: i64) -> i32 {
    match result {
        0.. => say(call, &result),
        _ => say(call, &format_args!("{}", io::Error::from_raw_os_error(-result as i32))),
    }
    result as i32
}

#[track_caller]
pub fn say(question: &str, answer: &dyn std::fmt::Debug) {
    let place = panic::Location::caller();
    let file = place.file().rsplit('/').next().unwrap();
    println!("{file}:{}: {} -> {answer:?}", place.line(), question.replace('\n', " "));
}

/// Runs `body` in a new process. The caller must have no other threads.
pub fn child(body: impl FnOnce()) -> i32 {
    // SAFETY: there is no other thread that could hold a lock.
    let pid = succeeded(unsafe { fork() }.into());
    if pid == 0 {
        let has_panicked = panic::catch_unwind(panic::AssertUnwindSafe(body)).is_err();
        leave(has_panicked.into());
    }
    pid
}

pub fn leave(code: i32) {
    call!(SYS_exit_group, code);
}

pub fn idle() {
    call!(SYS_nanosleep, &[DAY, 0]);
}

/// Waits for a child and returns its wait status, with the core dump flag cleared.
pub fn reap(pid: i32) -> i32 {
    let mut status = 0;
    must!(SYS_wait4, pid, &mut status);
    status & !0x80
}

/// Calls `wait`, while another thread calls `wake` after a moment.
pub fn woken_by<T, U>(wake: impl FnOnce() -> U + Send, wait: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(MOMENT);
            wake();
        });
        wait()
    })
}

pub fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        thread::sleep(MOMENT);
    }
}

/// Creates a file with this content, and returns a descriptor positioned at offset 0.
pub fn file(name: &CStr, content: &str) -> i32 {
    let fd = must!(SYS_open, name, O_RDWR | O_CREAT | O_TRUNC, 0o666);
    must!(SYS_pwrite64, fd, content, content.len(), 0);
    fd
}

pub fn new_pipe(flags: i32) -> [i32; 2] {
    let mut ends = [0; 2];
    must!(SYS_pipe2, &mut ends, flags);
    ends
}

pub fn pair(kind: i32) -> [i32; 2] {
    let mut ends = [0; 2];
    must!(SYS_socketpair, AF_UNIX, kind, 0, &mut ends);
    ends
}

pub fn put(fd: i32, text: &str) -> i64 {
    call!(SYS_write, fd, text, text.len())
}

/// Passes a buffer of 256 bytes to `call`. Returns the text that the call has written, or the errno if it fails.
pub fn text(call: impl FnOnce(&mut [u8]) -> i64) -> Result<String, i64> {
    let mut buffer = [0; 256];
    let result = call(&mut buffer);
    usize::try_from(result).map(|length| String::from_utf8_lossy(&buffer[..length]).into()).map_err(|_| -result)
}

pub fn take(fd: i32) -> Result<String, i64> {
    text(|buffer| call!(SYS_read, fd, buffer, 256))
}

pub fn content(fd: i32) -> Result<String, i64> {
    text(|buffer| call!(SYS_pread64, fd, buffer, 256, 0))
}

/// Reads the counter of an eventfd or a timerfd, or else returns the negated errno.
pub fn counter(fd: i32) -> i64 {
    let mut count = 0_i64;
    let result = call!(SYS_read, fd, &mut count, 8);
    if result == 8 { count } else { result }
}

pub fn status_of(path: &CStr) -> stat {
    let mut status = blank!(stat);
    must!(SYS_lstat, path, &mut status);
    status
}

pub fn events_within(fd: i32, events: i16, timeout_ms: i32) -> i16 {
    let mut entry = pollfd { fd, events, revents: 0 };
    must!(SYS_poll, &mut entry, 1, timeout_ms);
    entry.revents
}

pub fn events(fd: i32) -> i16 {
    events_within(fd, ALL_EVENTS, 0)
}

/// Waits for one of these poll events, an error or a hangup. Waiting is necessary because even on loopback, a packet
/// may arrive after the call that sent it has returned.
pub fn await_events(fd: i32, events: i16) -> i16 {
    events_within(fd, events, -1)
}

/// Maps a page that is never unmapped, and returns a reference to its first 32 bits.
pub fn map(flags: i32, fd: i32) -> &'static AtomicU32 {
    let address = call!(SYS_mmap, 0, PAGE, PROT_READ | PROT_WRITE, flags, fd, 0);
    succeeded(address);
    // SAFETY: the page is aligned and writable, and is never unmapped.
    unsafe { AtomicU32::from_ptr(address as *mut u32) }
}

pub fn shared_word() -> &'static AtomicU32 {
    map(MAP_SHARED | MAP_ANONYMOUS, -1)
}

pub fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

pub fn mask(how: i32, signal: i32) {
    must!(SYS_rt_sigprocmask, how, &bit(signal), 0, 8);
}

pub fn pending() -> u64 {
    let mut set = 0;
    must!(SYS_rt_sigpending, &mut set, 8);
    set
}

/// Waits for a blocked signal, and returns its `siginfo_t` as an array. Index 2 is `si_code`, 4 is `si_pid`, and 6 is
/// `si_value` or `si_status`.
pub fn await_signal(signal: i32) -> [i32; 32] {
    let mut info = [0; 32];
    must!(SYS_rt_sigtimedwait, &bit(signal), &mut info, 0, 8);
    info
}

pub fn set_action(signal: i32, handler: usize, flags: i32) {
    // SAFETY: zeros are a valid action, and the handlers of the cases take no locks.
    unsafe {
        let action = sigaction { sa_sigaction: handler, sa_flags: flags, ..mem::zeroed() };
        assert_eq!(sigaction(signal, &action, ptr::null_mut()), 0);
    }
}

static HANDLED: AtomicU32 = AtomicU32::new(0);

/// Installs a signal handler that counts its calls. [`handled`] returns the count.
pub fn count_signal(signal: i32, flags: i32) {
    extern "C" fn count(_: i32) {
        HANDLED.fetch_add(1, SeqCst);
    }
    set_action(signal, count as *const () as usize, flags);
}

pub fn handled() -> u32 {
    HANDLED.load(SeqCst)
}
