//! Waits on futexes, and wakes them. See `futex(2)`, `set_tid_address(2)` and `set_robust_list(2)`.
use crate::linux::{
    abi::{Address, Answer, Errno, Flags, Pid, Refused, ensure},
    clock::{ClockKind, Deadline, TimeFormat},
    kernel::{ALL_BITS, Kernel, OnSignal, Scope},
};

const ROBUST_HEAD_BYTES: usize = 24;

/// Depending on the operation, `value` is the expected word or the number of threads to wake, `timeout` may be the
/// number of threads to move, and `extra` is a set of bits or the expected word.
pub fn futex(
    kernel: &mut Kernel,
    address: Address,
    operation: Flags,
    value: u32,
    timeout: Address,
    other: Address,
    extra: u32,
) -> Answer {
    ensure(address.0.is_multiple_of(4), libc::EINVAL)?;
    let scope = if operation.has(libc::FUTEX_PRIVATE_FLAG) { Scope::Private } else { Scope::Shared };
    let count = (value as i32).max(0) as usize;
    match operation.0 & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAIT_BITSET | libc::FUTEX_WAKE_BITSET if extra == 0 => Err(Errno(libc::EINVAL)),
        libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if kernel.has_waited() => go_on_waiting(kernel),
        command @ (libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
            let clock = if operation.has(libc::FUTEX_CLOCK_REALTIME) { ClockKind::Wall } else { ClockKind::Monotonic };
            let deadline = match command {
                libc::FUTEX_WAIT_BITSET if !timeout.is_null() => {
                    Some(Deadline { clock, ns: kernel.get_time_ns(timeout, TimeFormat::Timespec)? })
                }
                _ => kernel.get_timeout(timeout, TimeFormat::Timespec)?,
            };
            ensure(kernel.get::<u32>(address)? == value, libc::EAGAIN)?;
            let wakeup =
                kernel.sleep_on_futex(address, scope, if command == libc::FUTEX_WAIT { ALL_BITS } else { extra });
            kernel.wait(wakeup, deadline, if deadline.is_some() { OnSignal::Fail } else { OnSignal::Restart })
        }
        // Linux wakes one thread even if it is asked to wake none.
        libc::FUTEX_WAKE => Ok(kernel.wake_futex(address, scope, count.max(1), ALL_BITS)),
        libc::FUTEX_WAKE_BITSET => Ok(kernel.wake_futex(address, scope, count.max(1), extra)),
        libc::FUTEX_CMP_REQUEUE if kernel.get::<u32>(address)? != extra => Err(Errno(libc::EAGAIN)),
        libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => {
            let woken = kernel.wake_futex(address, scope, count, ALL_BITS);
            Ok(woken + kernel.requeue_futex(address, other, scope, timeout.0 as u32 as usize))
        }
        libc::FUTEX_WAKE_OP => {
            let holds = operate(kernel, other, extra)?;
            let more = if holds { (timeout.0 as u32).max(1) as usize } else { 0 };
            Ok(kernel.wake_futex(address, scope, count.max(1), ALL_BITS)
                + kernel.wake_futex(other, scope, more, ALL_BITS))
        }
        _ => Err(Refused(libc::ENOSYS)),
    }
}

/// Changes a word as `FUTEX_WAKE_OP` encodes it, and returns whether its old value passes the encoded comparison.
fn operate(kernel: &mut Kernel, address: Address, encoded: u32) -> Answer<bool> {
    let [operand, limit] = [8, 20].map(|skipped| (encoded as i32) << skipped >> 20);
    let operand = if encoded >> 31 == 0 { operand } else { 1 << (operand & 31) };
    let old: i32 = kernel.get(address)?;
    let results = [operand, old.wrapping_add(operand), old | operand, old & !operand, old ^ operand];
    kernel.put(address, *results.get(encoded as usize >> 28 & 7).ok_or(Errno(libc::ENOSYS))?)?;
    let comparisons = [old == limit, old != limit, old < limit, old <= limit, old > limit, old >= limit];
    comparisons.get(encoded as usize >> 24 & 15).copied().ok_or(Errno(libc::ENOSYS))
}

/// Re-checks a futex wait, and blocks again unless it was woken or has timed out. The existing queue entry is reused,
/// because another thread may have requeued it to a different futex.
fn go_on_waiting(kernel: &mut Kernel) -> Answer {
    let wait = kernel.thread().wait().expect("the call has waited");
    if wait.wakeup.is_woken() {
        return Ok(0);
    }
    ensure(!kernel.has_passed(wait.deadline), libc::ETIMEDOUT)?;
    kernel.wait(wait.wakeup.clone(), wait.deadline, wait.on_signal)
}

pub fn set_tid_address(kernel: &mut Kernel, address: Address) -> Answer {
    kernel.thread_mut().clear_tid = address;
    Ok(kernel.tid.into())
}

pub fn set_robust_list(kernel: &mut Kernel, head: Address, len: usize) -> Answer<()> {
    ensure(len == ROBUST_HEAD_BYTES, libc::EINVAL)?;
    kernel.thread_mut().robust_list = head;
    Ok(())
}

pub fn get_robust_list(kernel: &mut Kernel, tid: Pid, head: Address, len: Address) -> Answer<()> {
    let tid = if tid == 0 { kernel.tid } else { tid };
    let list = kernel.find_process(tid)?.threads.get(&tid).ok_or(Errno(libc::ESRCH))?.robust_list;
    kernel.put(head, list.0)?;
    kernel.put(len, ROBUST_HEAD_BYTES)
}
