//! Keeps the simulator and its guests on one core, because a switch to a process on the same core takes a fraction of
//! the time that waking another core does.
use std::{mem, sync::LazyLock};

/// The cores that the simulator was given.
static ALLOWED_CORES: LazyLock<libc::cpu_set_t> = LazyLock::new(|| {
    // SAFETY: a set of cores may be zero, and the pointer is valid.
    unsafe {
        let mut cores: libc::cpu_set_t = mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&cores), &raw mut cores);
        cores
    }
});

/// Pins a real thread to the core on which the caller runs. The id 0 stands for the caller.
pub(super) fn pin(host_id: i32) {
    LazyLock::force(&ALLOWED_CORES);
    // SAFETY: a set of cores may be zero, and the pointer is valid. After an error the guest is only slower.
    unsafe {
        let mut cores: libc::cpu_set_t = mem::zeroed();
        if let Ok(core @ ..1024) = usize::try_from(libc::sched_getcpu()) {
            libc::CPU_SET(core, &mut cores);
            libc::sched_setaffinity(host_id, size_of_val(&cores), &raw const cores);
        }
    }
}

/// Calls `act` while the host may put this thread, and a process that it forks, on any core.
pub fn unpin<R>(act: impl FnOnce() -> R) -> R {
    // SAFETY: the sets are plain bits, and the pointers are valid.
    unsafe {
        let mut own: libc::cpu_set_t = mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&own), &raw mut own);
        libc::sched_setaffinity(0, size_of_val(&own), &raw const *ALLOWED_CORES);
        let pid = libc::getpid();
        let result = act();
        if libc::getpid() == pid {
            libc::sched_setaffinity(0, size_of_val(&own), &raw const own);
        } else {
            pin(0);
        }
        result
    }
}
