//! A thread, the system call at which it is stopped, and how that call waits.
use std::{ops::Range, rc::Rc};

use super::{
    Kernel,
    pending::{Pending, SignalSet},
};
use crate::linux::{
    abi::{Address, Answer, Fd, Halt, Pid},
    clock::{ClockKind, Deadline},
    code::loops::Watch,
    files::File,
    tracee::{Registers, Tid},
    wait::Wakeup,
};
use crate::{DiskOpKind, linux::fs::BegunSync};

pub struct Thread {
    pub real: Tid,
    /// The register values with which the thread will resume.
    pub registers: Registers,
    /// The system call at which the thread is stopped. `None` if it is stopped elsewhere.
    pub call: Option<Call>,
    /// The scheduler does not run the thread before this time.
    pub held_until_ns: u64,
    /// Set while the thread waits in a loop, which only a change of this memory or a signal can end.
    pub watch: Option<Watch>,
    /// The time at which such a thread runs again in any case, because other threads can see its rounds.
    pub watch_until_ns: u64,
    pub split_update: Option<SplitUpdate>,
    pub name: Vec<u8>,
    /// When the thread exits, a zero is written to this address and its futex is woken (see `set_tid_address(2)`).
    pub clear_tid: Address,
    /// The list of the robust mutexes that the thread holds (see `set_robust_list(2)`).
    pub robust_list: Address,
    pub pending: Pending,
    pub blocked: SignalSet,
    /// The thread's own mask, while a call such as `ppoll(2)` has replaced it.
    pub saved_blocked: Option<SignalSet>,
    pub alt_stack: AltStack,
}

/// What the instruction at `at` has read from `address`, before its thread was held back ahead of the write.
pub struct SplitUpdate {
    pub at: u64,
    pub address: u64,
    pub bytes: Vec<u8>,
}

/// The stack for signal handlers. Its size is 0 if there is none. See `sigaltstack(2)`.
#[derive(Debug, Clone, Copy, Default)]
pub struct AltStack {
    pub base: u64,
    pub size: u64,
}

#[derive(Default)]
pub struct Call {
    /// The time at which the call was first answered. Its timeout counts from this time.
    pub began_ns: u64,
    /// The call's latest wait.
    pub wait: Option<Wait>,
    /// What the call has done before it waited, such as the number of bytes that it has written.
    pub progress: usize,
    /// The files that the call uses. They stay open while the call waits, even if another thread closes a descriptor.
    pub files: Vec<(Fd, Rc<File>)>,
    /// The end of a named pipe that the call has opened, while it waits for the other end.
    pub opened: Option<Rc<File>>,
    /// The process whose lock on a file the call waits for.
    pub lock_holder: Option<Pid>,
    pub disk: DiskProgress,
}

/// What a call has done on the disk before it waited.
#[derive(Default)]
pub struct DiskProgress {
    pub announced: Option<DiskOpKind>,
    pub sync: Option<Syncing>,
    /// The bytes of a write that has only its sync left.
    pub written: Option<Range<u64>>,
}

#[derive(Clone)]
pub struct Syncing {
    /// `None` if the whole disk is synced.
    pub begun: Option<BegunSync>,
    pub end: Deadline,
}

pub struct Wait {
    pub wakeup: Rc<Wakeup>,
    pub deadline: Option<Deadline>,
    pub on_signal: OnSignal,
}

/// What a waiting call does when a signal handler is to run (see `signal(7)`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnSignal {
    /// It fails with `EINTR`.
    Fail,
    /// It starts again after a handler with `SA_RESTART`, and fails otherwise.
    Restart,
    /// It goes on waiting, and the handler runs afterwards.
    Finish,
}

impl Thread {
    pub fn new(real: Tid, registers: Registers, name: Vec<u8>) -> Thread {
        Thread {
            real,
            registers,
            call: None,
            held_until_ns: 0,
            watch: None,
            watch_until_ns: 0,
            split_update: None,
            name,
            clear_tid: Address::NULL,
            robust_list: Address::NULL,
            pending: Pending::default(),
            blocked: 0,
            saved_blocked: None,
            alt_stack: AltStack::default(),
        }
    }

    pub fn wait(&self) -> Option<&Wait> {
        self.call.as_ref()?.wait.as_ref()
    }
}

impl AltStack {
    pub fn contains(self, pointer: u64) -> bool {
        pointer > self.base && pointer - self.base <= self.size
    }

    /// Returns the `stack_t` that `sigaltstack(2)` reports. The stack pointer `pointer` decides whether `SS_ONSTACK` is
    /// set.
    pub fn encode(self, pointer: u64) -> [u64; 3] {
        let flags =
            if self.size == 0 { libc::SS_DISABLE } else { libc::SS_ONSTACK * i32::from(self.contains(pointer)) };
        [self.base, flags as u64, self.size]
    }
}

impl Kernel {
    pub fn call(&mut self) -> &mut Call {
        self.thread_mut().call.as_mut().expect("the current thread is in a call")
    }

    /// Returns whether the current call has waited before.
    pub fn has_waited(&self) -> bool {
        self.thread().wait().is_some()
    }

    /// Makes the current call wait until it is woken or its deadline has passed.
    pub fn wait<T>(&mut self, wakeup: Rc<Wakeup>, deadline: Option<Deadline>, on_signal: OnSignal) -> Answer<T> {
        self.call().wait = Some(Wait { wakeup, deadline, on_signal });
        Err(Halt::Wait)
    }

    /// Returns the deadline that is `ns` nanoseconds after the start of the current call.
    pub fn after(&mut self, ns: u64) -> Deadline {
        Deadline { clock: ClockKind::Monotonic, ns: self.call().began_ns + ns }
    }

    pub fn left_ns(&self, deadline: Deadline) -> u64 {
        self.clock.left_ns(deadline, self.process().cpu_ns)
    }

    pub fn has_passed(&self, deadline: Option<Deadline>) -> bool {
        deadline.is_some_and(|deadline| self.left_ns(deadline) == 0)
    }

    /// Makes the current call take `ns` nanoseconds of simulated time. Other threads run meanwhile.
    pub fn take_time(&mut self, ns: u64) -> Answer {
        let deadline = Some(self.after(ns));
        if self.has_passed(deadline) { Ok(0) } else { self.wait(Rc::default(), deadline, OnSignal::Finish) }
    }
}
