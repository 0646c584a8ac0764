//! Copies a real process with all its threads, and hands the copy to a forked simulator.
//!
//! `fork(2)` copies the memory, but only one thread. A thread of a guest is just its registers, so the other threads
//! are started anew. The simulator sets their general registers before each turn anyway.
use std::{
    cell::RefCell,
    ops::Range,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
    process, ptr,
    rc::{Rc, Weak},
};

use super::{Mapping, Registers, Sharing, Tracee, affinity::pin, vdso};
use crate::{Error, linux::abi::Answer};

/// The marks in `/proc/PID/smaps` of memory that a child would not get, each with the advice that sets and clears it.
const NOT_INHERITED: [(&str, i32, i32); 2] =
    [("dc", libc::MADV_DONTFORK, libc::MADV_DOFORK), ("wf", libc::MADV_WIPEONFORK, libc::MADV_KEEPONFORK)];

thread_local! {
    static TRACEES: RefCell<Vec<Weak<Tracee>>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn register(tracee: Tracee) -> Rc<Tracee> {
    let tracee = Rc::new(tracee);
    TRACEES.with_borrow_mut(|tracees| {
        tracees.retain(|other| other.strong_count() > 0);
        tracees.push(Rc::downgrade(&tracee));
    });
    tracee
}

/// Returns the living processes of all guests of this thread, the oldest first.
pub fn all() -> Vec<Rc<Tracee>> {
    let tracees = TRACEES.with_borrow(|tracees| Vec::from_iter(tracees.iter().filter_map(Weak::upgrade)));
    tracees.into_iter().filter(|tracee| tracee.control.has_process(tracee.pid())).collect()
}

/// The copy of a process. It is killed when this is dropped, unless it was adopted.
pub struct ProcessCopy {
    original: Rc<Tracee>,
    pid: i32,
    /// Unlike the id, this cannot come to stand for another process.
    pidfd: Option<OwnedFd>,
    vector_registers: Vec<Vec<u8>>,
}

impl ProcessCopy {
    /// Copies a process. If it shares its memory with one that was copied `earlier`, so do their copies.
    pub fn of(original: Rc<Tracee>, earlier: &[ProcessCopy]) -> Answer<ProcessCopy> {
        let vector_registers = original.threads.borrow().iter().map(|thread| thread.vector_registers()).collect();
        let sharer = earlier.iter().find(|copy| copy.original.memory == original.memory);
        let marked = if sharer.is_some() { Vec::new() } else { not_inherited(&original) };
        let advise = |tracee: &Tracee, pick: fn(&(Range<u64>, i32, i32)) -> i32| {
            marked.iter().try_for_each(|region| {
                let args = [region.0.start, region.0.end - region.0.start, pick(region) as u64, 0, 0, 0];
                tracee.inject(tracee.first_thread(), libc::SYS_madvise, args).map(drop)
            })
        };
        advise(&original, |(_, _, clear)| *clear)?;
        let pid = match sharer {
            Some(copy) => copy.act(|tracee| tracee.clone_thread(tracee.first_thread(), Sharing::Memory)),
            None => original.clone_thread(original.first_thread(), Sharing::Nothing),
        };
        advise(&original, |(_, set, _)| *set)?;
        let pid = pid?;
        // SAFETY: the call touches no memory, and nothing else owns the new descriptor.
        let pidfd = unsafe {
            Some(libc::syscall(libc::SYS_pidfd_open, pid, 0) as i32)
                .filter(|fd| *fd >= 0)
                .map(|fd| OwnedFd::from_raw_fd(fd))
        };
        let copy = ProcessCopy { original, pid, pidfd, vector_registers };
        copy.act(|tracee| {
            let prctl = |option: i32, value| {
                tracee.inject(tracee.first_thread(), libc::SYS_prctl, [option as u64, value, 0, 0, 0, 0])
            };
            // The copy is not traced while it changes hands, and must not outlive the simulator then.
            prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as u64)?;
            // Yama lets a process trace its sibling only with this permission. Without Yama, the call fails.
            let _ = prctl(libc::PR_SET_PTRACER, process::id().into());
            advise(tracee, |(_, set, _)| *set)
        })?;
        Ok(copy)
    }

    /// Calls `act` while the original's first thread stands for that of the copy.
    fn act<R>(&self, act: impl FnOnce(&Tracee) -> R) -> R {
        let own = self.original.first_thread().rebind(self.pid);
        let result = act(&self.original);
        self.original.first_thread().rebind(own);
        result
    }

    /// Lets the copy sleep without a tracer, so that another one can take it.
    pub fn release(&self) {
        self.act(|tracee| {
            let thread = tracee.first_thread();
            thread.set_registers(&Registers {
                rip: vdso::CALL_STUB,
                rax: libc::SYS_pause as u64,
                ..thread.registers()
            });
            thread.detach();
        });
    }

    /// Called in the forked simulator. From now on, the original and its threads stand for the copy and its threads.
    pub fn adopt(mut self) -> Answer<()> {
        let tracee = self.original.clone();
        let first = tracee.first_thread();
        tracee.control.replace_process(first.rebind(self.pid), self.pid);
        if !first.attach() {
            return Err(Error::Host("the copy of a process may not be traced".into()).into());
        }
        tracee.wait(self.pid)?;
        first.set_options();
        self.pidfd = None;
        pin(self.pid);
        tracee.become_independent()?;
        for (thread, registers) in tracee.threads.borrow().iter().zip(&self.vector_registers) {
            if *thread != first {
                thread.rebind(tracee.clone_thread(first, Sharing::Process)?);
            }
            thread.set_vector_registers(registers);
        }
        Ok(())
    }
}

impl Drop for ProcessCopy {
    fn drop(&mut self) {
        if let Some(pidfd) = &self.pidfd {
            // SAFETY: the call reads no memory without a `siginfo_t`.
            unsafe {
                libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), libc::SIGKILL, ptr::null::<()>(), 0)
            };
        }
    }
}

/// Returns the regions that a child would not get, each with the advice that sets and clears that. OpenSSL, for
/// example, notices a fork by such a page, and would draw new random numbers.
fn not_inherited(tracee: &Tracee) -> Vec<(Range<u64>, i32, i32)> {
    let text = tracee.proc_file("smaps");
    let mut regions = Vec::new();
    let mut header = "";
    let text = String::from_utf8_lossy(&text);
    for line in text.lines() {
        if let Some(marks) = line.strip_prefix("VmFlags:") {
            let found = NOT_INHERITED.iter().filter(|(mark, ..)| marks.split(' ').any(|own| own == *mark));
            regions.extend(found.filter_map(|(_, set, clear)| Some((Mapping::parse(header)?.range, *set, *clear))));
        } else if !line.starts_with(|first: char| first.is_ascii_uppercase()) {
            header = line;
        }
    }
    regions
}
