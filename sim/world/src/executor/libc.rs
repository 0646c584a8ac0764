//! Simulated clocks and random numbers for libraries that get them from libc.
//!
//! These functions replace those of libc in the whole program. In the thread of a simulation they answer with simulated
//! time and with numbers that depend on the seed. Elsewhere they ask the kernel.
use std::{cell::Cell, collections::hash_map::RandomState, ffi::c_int, slice, time::Duration};

use libc::{clockid_t, timespec};

use super::Process;

const SECOND_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy)]
pub struct Clocks {
    pub now_ns: u64,
    /// Seconds from the Unix epoch to the start of the simulation.
    pub start_s: u64,
}

thread_local! {
    // Neither variable needs a destructor or allocates memory, because an allocator may read the clock.
    static CLOCKS: Cell<Option<Clocks>> = const { Cell::new(None) };
    static HASH_KEYS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Sets this thread's simulated clocks. With `None`, the thread gets the kernel's clocks and random numbers.
pub fn set_clocks(clocks: Option<Clocks>) {
    CLOCKS.set(clocks);
}

/// The kernel's monotonic time, in any thread.
pub fn real_time() -> Duration {
    let mut time = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid.
    let result = unsafe { kernel::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    assert_eq!(result, 0, "every kernel has this clock");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Makes the order of std's hash maps in this thread depend on the seed. This has no effect if the thread has already
/// created a hash map.
pub fn choose_hash_keys(seed: u64) {
    HASH_KEYS.set(Some(seed));
    let _ = RandomState::new();
    HASH_KEYS.set(None);
    // These calls keep the linker from dropping the libc replacements, which might have no other references.
    let mut time = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointers are valid, and no random byte is written.
    unsafe {
        clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time);
        #[cfg(target_os = "linux")]
        getrandom((&raw mut time).cast(), 0, 0);
        #[cfg(target_os = "macos")]
        CCRandomGenerateBytes((&raw mut time).cast(), 0);
    }
}

/// Fills `bytes` with simulated numbers. Returns false outside of a simulation.
fn draw(bytes: &mut [u8]) -> bool {
    if let Some(seed) = HASH_KEYS.take() {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&seed.to_le_bytes()[..chunk.len()]);
        }
        return true;
    }
    if CLOCKS.get().is_none() {
        return false;
    }
    Process::current().world().random.lock().fill(bytes);
    true
}

/// # Safety
/// The caller must meet the requirements of `clock_gettime(2)`.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(Clocks { now_ns, start_s }) = CLOCKS.get() else {
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { kernel::clock_gettime(clock, time) };
    };
    let since_s = match clock {
        libc::CLOCK_REALTIME => start_s,
        #[cfg(target_os = "linux")]
        libc::CLOCK_REALTIME_COARSE => start_s,
        // The CPU time of a thread or process is not simulated.
        libc::CLOCK_THREAD_CPUTIME_ID | libc::CLOCK_PROCESS_CPUTIME_ID => {
            // SAFETY: the caller's arguments are passed on unchanged.
            return unsafe { kernel::clock_gettime(clock, time) };
        }
        _ => 0,
    };
    let simulated = timespec { tv_sec: (since_s + now_ns / SECOND_NS) as _, tv_nsec: (now_ns % SECOND_NS) as _ };
    // SAFETY: the caller's pointer is valid.
    unsafe { time.write(simulated) };
    0
}

/// # Safety
/// The caller must meet the requirements of `getrandom(2)`.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, flags: u32) -> isize {
    // SAFETY: the caller's buffer has this length.
    if len > 0 && !draw(unsafe { slice::from_raw_parts_mut(buffer, len) }) {
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) as isize };
    }
    len as isize
}

#[cfg(target_os = "linux")]
mod kernel {
    use super::*;

    pub unsafe fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
        // SAFETY: the caller's arguments are passed on unchanged.
        unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int }
    }
}

/// On macOS, std gets its random numbers from this function.
///
/// # Safety
/// The caller must meet the requirements of CommonCrypto's function of the same name.
#[cfg(target_os = "macos")]
#[unsafe(no_mangle)]
unsafe extern "C" fn CCRandomGenerateBytes(buffer: *mut u8, len: usize) -> c_int {
    // SAFETY: the caller's buffer has this length. The kernel gives at most 256 bytes at a time.
    let bytes = unsafe { slice::from_raw_parts_mut(buffer, len) };
    if !draw(bytes) {
        for chunk in bytes.chunks_mut(256) {
            // SAFETY: the chunk is valid.
            if unsafe { libc::getentropy(chunk.as_mut_ptr().cast(), chunk.len()) } != 0 {
                return -1;
            }
        }
    }
    0
}

#[cfg(target_os = "macos")]
mod kernel {
    use super::*;

    unsafe extern "C" {
        fn clock_gettime_nsec_np(clock: clockid_t) -> u64;
    }

    pub unsafe fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
        // SAFETY: this function reads no memory, and the caller's pointer is valid.
        unsafe {
            let ns = clock_gettime_nsec_np(clock);
            time.write(timespec { tv_sec: (ns / SECOND_NS) as _, tv_nsec: (ns % SECOND_NS) as _ });
        }
        0
    }
}
