//! Keeps the simulator and its guests on one core, because a switch to a process on the same core takes a fraction of
//! the time that waking another core does.
//!
//! The host cannot move a pinned simulation to an idle core. So simulations claim their cores, and avoid each other.
use std::{
    cell::{Cell, RefCell},
    mem,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    sync::LazyLock,
};

/// The cores that the simulator was given.
static ALLOWED_CORES: LazyLock<libc::cpu_set_t> = LazyLock::new(|| {
    // SAFETY: a set of cores may be zero, and the pointer is valid.
    unsafe {
        let mut cores: libc::cpu_set_t = mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&cores), &raw mut cores);
        cores
    }
});

thread_local! {
    /// The claim of this thread's simulation, which a branch inherits. It is an abstract socket (see `unix(7)`),
    /// because its name is unique in the network namespace and leaves no file. The socket carries no data.
    static CLAIM: RefCell<Option<UnixDatagram>> = const { RefCell::new(None) };
    static IS_PINNED: Cell<bool> = const { Cell::new(false) };
}

/// Pins the calling thread on the first call only, because the thread must stay on the core of its guests.
pub(super) fn pin_once() {
    if !IS_PINNED.replace(true) {
        claim_core();
    }
}

/// Pins the calling thread to a core that no other simulation has claimed, or else to its current core. A thread that
/// has a claim stays where it is.
pub fn claim_core() {
    if CLAIM.with_borrow(Option::is_some) {
        return;
    }
    // SAFETY: the number is within the set.
    let allowed = (0..libc::CPU_SETSIZE as usize).filter(|core| unsafe { libc::CPU_ISSET(*core, &ALLOWED_CORES) });
    let mut cores = Vec::from_iter(allowed);
    let current = current_core();
    cores.sort_by_key(|core| Some(*core) != current);
    let claim = |core| UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("detcd-sim/core/{core}"))?);
    for core in cores {
        if let Ok(socket) = claim(core) {
            CLAIM.set(Some(socket));
            return pin_to(0, core);
        }
    }
    pin(0);
}

/// Pins a real thread to the core on which the caller runs.
pub(super) fn pin(host_id: i32) {
    if let Some(core) = current_core() {
        pin_to(host_id, core);
    }
}

fn current_core() -> Option<usize> {
    // SAFETY: the call touches no memory.
    usize::try_from(unsafe { libc::sched_getcpu() }).ok().filter(|core| *core < libc::CPU_SETSIZE as usize)
}

/// The id 0 stands for the caller. After an error the guest is only slower.
fn pin_to(host_id: i32, core: usize) {
    // SAFETY: a set of cores may be zero, and the pointer is valid.
    unsafe {
        let mut cores: libc::cpu_set_t = mem::zeroed();
        libc::CPU_SET(core, &mut cores);
        libc::sched_setaffinity(host_id, size_of_val(&cores), &raw const cores);
    }
}
