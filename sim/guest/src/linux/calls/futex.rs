//! Futexes, from which every lock and condition variable is made. See `futex(2)`.
use syscalls::Sysno;

use super::Args;
use crate::linux::{
    answer::{Answer, Halt, Wait, WaitOn, errno, not_simulated},
    process::{Call, Process},
};

pub const ALL_BITS: u32 = u32::MAX;

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    (call == Sysno::futex).then(|| process.futex(args))
}

impl Process {
    fn futex(&mut self, [address, operation, value, timeout, other, third]: Args) -> Answer {
        let is_wall = operation as i32 & libc::FUTEX_CLOCK_REALTIME != 0;
        let clock = if is_wall { libc::CLOCK_REALTIME } else { libc::CLOCK_MONOTONIC };
        let count = |count: u64| (count as i32).max(0) as usize;
        match operation as i32 & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAIT_BITSET | libc::FUTEX_WAKE_BITSET if third as u32 == 0 => errno(libc::EINVAL),
            libc::FUTEX_WAIT => self.wait_on(address, value as u32, ALL_BITS, timeout, None),
            libc::FUTEX_WAIT_BITSET => self.wait_on(address, value as u32, third as u32, timeout, Some(clock)),
            // Linux wakes one waiter even if it is asked to wake none.
            libc::FUTEX_WAKE => Ok(self.wake(address, count(value).max(1), ALL_BITS)),
            libc::FUTEX_WAKE_BITSET => Ok(self.wake(address, count(value).max(1), third as u32)),
            libc::FUTEX_CMP_REQUEUE if self.peek::<u32>(address)? != third as u32 => errno(libc::EAGAIN),
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => {
                let woken = self.wake(address, count(value), ALL_BITS);
                // For a requeue, the timeout argument holds the most waiters to move.
                let moved = self.change_waiters(address, count(timeout), ALL_BITS, |call| {
                    if let Some(Wait { on: WaitOn::Futex { address, .. }, .. }) = &mut call.wait {
                        *address = other;
                    }
                });
                Ok(woken + moved)
            }
            operation => {
                not_simulated(format!("futex with the operation {operation}"), "Use locks without priority inheritance")
            }
        }
    }

    fn wait_on(&mut self, address: u64, expected: u32, bits: u32, timeout: u64, clock: Option<i32>) -> Answer {
        if self.call().is_woken {
            return Ok(0);
        }
        // This function runs again each time that a waiting call is checked. Such a call keeps its stored wait, because
        // a requeue may have moved it to another address.
        let waiting = self.call().wait;
        let on = match waiting {
            Some(wait) => wait.on,
            None if self.peek::<u32>(address)? != expected => return errno(libc::EAGAIN),
            None => WaitOn::Futex { address, bits },
        };
        let deadline_ns = self.deadline_ns(timeout, clock)?;
        if self.has_passed(deadline_ns) {
            return errno(libc::ETIMEDOUT);
        }
        Err(Halt::Wait(Wait { on, deadline_ns, restarts: deadline_ns.is_none() }))
    }

    pub fn wake(&mut self, address: u64, max: usize, bits: u32) -> i64 {
        self.change_waiters(address, max, bits, |call| call.is_woken = true)
    }

    /// Applies `change` to up to `max` threads that wait on a futex. Linux promises no order.
    fn change_waiters(&mut self, address: u64, max: usize, bits: u32, change: impl Fn(&mut Call)) -> i64 {
        let waits = |call: &Call| match call.wait.map(|wait| wait.on) {
            Some(WaitOn::Futex { address: own, bits: wanted }) => {
                own == address && wanted & bits != 0 && !call.is_woken
            }
            _ => false,
        };
        let waiters = self.threads.iter().filter(|(_, thread)| thread.call.as_ref().is_some_and(waits));
        let mut waiters: Vec<_> = waiters.map(|(number, _)| *number).collect();
        while waiters.len() > max {
            waiters.swap_remove(self.draw(waiters.len()));
        }
        for number in &waiters {
            self.threads.get_mut(number).and_then(|thread| thread.call.as_mut()).into_iter().for_each(&change);
        }
        waiters.len() as i64
    }
}
