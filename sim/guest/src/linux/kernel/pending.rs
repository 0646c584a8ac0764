//! Signals that have been sent and not yet delivered. See `signal(7)`.
use std::{cell::Cell, rc::Rc};

use crate::linux::{
    abi::{Pid, bits_if, pack, padded},
    files::Object,
    wait::{Events, READABLE, WaitQueue},
};

/// The highest signal number. The lowest is 1.
pub const SIGNAL_MAX: i32 = 64;
/// The lowest real-time signal. Only real-time signals can be pending more than once.
const REAL_TIME: i32 = 32;
const QUEUED_MAX: usize = 4096;
pub const UNBLOCKABLE: SignalSet = bit(libc::SIGKILL) | bit(libc::SIGSTOP);

pub type SignalSet = u64;

/// Returns the set that has only this signal.
pub const fn bit(signal: i32) -> SignalSet {
    1 << (signal - 1)
}

/// A signal and its cause, as in a `siginfo_t` (see `sigaction(2)`).
#[derive(Debug, Clone, Copy, Default)]
pub struct SigInfo {
    pub signal: i32,
    pub code: i32,
    /// Depending on the cause, this is the sender's `[pid, uid]`, a timer's `[id, overruns]`, or a fault address split
    /// into two halves.
    pub source: [u32; 2],
    /// The value that was sent along, or the status of a child.
    pub value: u64,
}

impl SigInfo {
    pub fn from_kernel(signal: i32) -> SigInfo {
        SigInfo { signal, code: libc::SI_KERNEL, ..SigInfo::default() }
    }

    pub fn from_process(signal: i32, code: i32, pid: Pid, uid: u32) -> SigInfo {
        SigInfo { signal, code, source: [pid as u32, uid], value: 0 }
    }

    pub fn encode(self) -> Vec<u8> {
        padded(&pack!([self.signal, 0, self.code, 0], self.source, self.value), size_of::<libc::siginfo_t>())
    }

    /// Returns the `signalfd_siginfo` of `signalfd(2)`.
    pub fn encode_for_file(self) -> Vec<u8> {
        let [timer, overruns] = bits_if(self.code == libc::SI_TIMER, self.source);
        let sender = bits_if(self.code != libc::SI_TIMER, self.source);
        let status = bits_if(self.signal == libc::SIGCHLD, self.value as u32);
        let value = bits_if(self.signal != libc::SIGCHLD, self.value);
        let fields =
            pack!([self.signal, 0, self.code], sender, [0, timer, 0, overruns, 0, status, value as u32], value);
        padded(&fields, size_of::<libc::signalfd_siginfo>())
    }
}

#[derive(Default)]
pub struct Pending {
    queue: Vec<SigInfo>,
    set: SignalSet,
}

impl Pending {
    pub fn set(&self) -> SignalSet {
        self.set
    }

    pub fn add(&mut self, info: SigInfo) {
        let is_same_timer = |other: &&mut SigInfo| other.code == libc::SI_TIMER && other.source[0] == info.source[0];
        if let Some(earlier) = self.queue.iter_mut().find(is_same_timer).filter(|_| info.code == libc::SI_TIMER) {
            earlier.source[1] = earlier.source[1].saturating_add(info.source[1]).saturating_add(1);
        } else if self.set & bit(info.signal) == 0 || (info.signal >= REAL_TIME && self.queue.len() < QUEUED_MAX) {
            self.queue.push(info);
            self.set |= bit(info.signal);
        }
    }

    /// Takes the signal of this set that has the lowest number.
    pub fn take(&mut self, set: SignalSet) -> Option<SigInfo> {
        let signal = (self.set & set).trailing_zeros() as i32 + 1;
        let info = self.queue.remove(self.queue.iter().position(|info| info.signal == signal)?);
        self.set = self.queue.iter().fold(0, |set, info| set | bit(info.signal));
        Some(info)
    }

    pub fn discard(&mut self, set: SignalSet) {
        self.queue.retain(|info| set & bit(info.signal) == 0);
        self.set &= !set;
    }
}

/// The shared state through which a call, such as a read of a signalfd, waits for blocked signals.
#[derive(Default)]
pub struct SignalWatch {
    /// The signals that are pending for the current thread. A signalfd reports the signals of whichever thread polls
    /// it.
    pub pending: Cell<SignalSet>,
    /// This is woken whenever a signal is sent.
    pub queue: WaitQueue,
}

/// The object of `signalfd(2)`.
pub struct SignalFd {
    pub set: Cell<SignalSet>,
    pub watch: Rc<SignalWatch>,
}

impl Object for SignalFd {
    fn events(&self) -> Events {
        bits_if(self.watch.pending.get() & self.set.get() != 0, READABLE)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.watch.queue)
    }
}
