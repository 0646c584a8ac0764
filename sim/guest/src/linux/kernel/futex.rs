//! The threads that wait on futexes, from which every lock and condition variable is made. See `futex(2)`.
use std::rc::{Rc, Weak};

use super::Kernel;
use crate::linux::{
    abi::{Address, Answer, Pid},
    wait::{Waiter, Wakeup},
};

pub const ALL_BITS: u32 = u32::MAX;
/// The most entries of a robust list that are followed (`ROBUST_LIST_LIMIT` in Linux).
const ROBUST_MAX: usize = 2048;

#[derive(Default)]
pub struct Futexes(Vec<Sleeper>);

struct Sleeper {
    pid: Pid,
    key: Key,
    bits: u32,
    wakeup: Weak<Wakeup>,
}

/// Whether a futex may be in memory that processes share (see `FUTEX_PRIVATE_FLAG`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Private,
    Shared,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Key {
    Private(Pid, Address),
    /// A futex in shared memory. Its address cannot be the key, because each process may map it at a different one.
    Shared {
        inode: u64,
        offset: u64,
    },
}

impl Futexes {
    /// Wakes all futex waiters of a process that is stopping or exiting, so that they do not consume wakeups that other
    /// processes need. If the process continues later, each thread re-checks its futex and waits again.
    pub(super) fn wake_process(&mut self, pid: Pid) {
        let sleepers = self.0.extract_if(.., |sleeper| sleeper.pid == pid);
        sleepers.filter_map(|sleeper| sleeper.wakeup.upgrade()).for_each(Waiter::wake);
    }
}

impl Kernel {
    fn futex_key(&self, address: Address, scope: Scope) -> Key {
        let mappings = if scope == Scope::Shared { self.process().image.tracee.mappings() } else { Vec::new() };
        match mappings.iter().find(|mapping| mapping.range.contains(&address.0) && mapping.is_shared()) {
            Some(mapping) => {
                Key::Shared { inode: mapping.inode, offset: mapping.offset + address.0 - mapping.range.start }
            }
            None => Key::Private(self.pid, address),
        }
    }

    /// Returns a waiter that sleeps on a futex until it is woken or dropped.
    pub fn sleep_on_futex(&mut self, address: Address, scope: Scope, bits: u32) -> Rc<Wakeup> {
        let wakeup = Rc::default();
        let sleeper =
            Sleeper { pid: self.pid, key: self.futex_key(address, scope), bits, wakeup: Rc::downgrade(&wakeup) };
        self.futexes.0.retain(|sleeper| sleeper.wakeup.strong_count() > 0);
        self.futexes.0.push(sleeper);
        wakeup
    }

    /// Wakes up to `max` threads, and returns their number.
    pub fn wake_futex(&mut self, address: Address, scope: Scope, max: usize, bits: u32) -> i64 {
        let sleepers = self.take_sleepers(address, scope, max, bits);
        sleepers.iter().filter_map(|sleeper| sleeper.wakeup.upgrade()).for_each(Waiter::wake);
        sleepers.len() as i64
    }

    /// Moves up to `max` threads to another futex, and returns their number.
    pub fn requeue_futex(&mut self, from: Address, to: Address, scope: Scope, max: usize) -> i64 {
        let key = self.futex_key(to, scope);
        let sleepers = self.take_sleepers(from, scope, max, ALL_BITS);
        let count = sleepers.len() as i64;
        self.futexes.0.extend(sleepers.into_iter().map(|sleeper| Sleeper { key, ..sleeper }));
        count
    }

    /// Dequeues up to `max` waiters of a futex. Linux promises no order, so the seed decides which ones.
    fn take_sleepers(&mut self, address: Address, scope: Scope, max: usize, bits: u32) -> Vec<Sleeper> {
        // Reading the memory mappings is slow, so skip it if no thread is waiting on a futex in shared memory.
        let is_any_shared = || self.futexes.0.iter().any(|sleeper| matches!(sleeper.key, Key::Shared { .. }));
        let key =
            self.futex_key(address, if scope == Scope::Shared && is_any_shared() { scope } else { Scope::Private });
        let matches =
            |sleeper: &mut Sleeper| sleeper.key == key && sleeper.bits & bits != 0 && sleeper.wakeup.strong_count() > 0;
        let mut sleepers: Vec<_> = self.futexes.0.extract_if(.., matches).collect();
        while sleepers.len() > max {
            let left = sleepers.swap_remove(self.draw(sleepers.len()));
            self.futexes.0.push(left);
        }
        sleepers
    }

    /// Asserts that no wakeup can be lost: each sleeper belongs to a thread that still waits for it.
    pub fn check_futexes(&self) {
        for (sleeper, wakeup) in self.futexes.0.iter().filter_map(|it| Some((it, it.wakeup.upgrade()?))) {
            let threads = self.processes.get(&sleeper.pid).into_iter().flat_map(|process| process.threads.values());
            let waiters = threads.filter_map(|thread| thread.wait()).filter(|wait| Rc::ptr_eq(&wait.wakeup, &wakeup));
            assert_eq!(waiters.count(), 1, "a sleeper on a futex is one thread of its process");
            assert!(!wakeup.is_woken(), "a thread that was woken has left the queue of its futex");
        }
    }

    /// Marks the robust mutexes of an ending thread as abandoned, as `exit_robust_list` does in Linux.
    pub(super) fn abandon_mutexes(&mut self, tid: Pid, head: Address) -> Answer<()> {
        let Some([mut entry, offset, pending]) = self.get_optional::<[u64; 3]>(head)? else { return Ok(()) };
        let mut entries = Vec::new();
        // The lowest bit of a pointer marks a mutex with priority inheritance.
        while entry & !1 != head.0 && entries.len() < ROBUST_MAX {
            entries.push(entry & !1);
            entry = self.get(Address(entry & !1))?;
        }
        for entry in entries.into_iter().chain((pending != 0).then_some(pending & !1)) {
            let address = Address(entry.wrapping_add(offset));
            let word: u32 = self.get(address)?;
            if word & libc::FUTEX_TID_MASK == tid as u32 {
                self.put(address, word & libc::FUTEX_WAITERS | libc::FUTEX_OWNER_DIED)?;
            }
            self.wake_futex(address, Scope::Shared, 1, ALL_BITS);
        }
        Ok(())
    }
}
