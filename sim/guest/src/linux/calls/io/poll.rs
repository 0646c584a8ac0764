//! The calls that wait for many descriptors. See `epoll(7)`, `poll(2)` and `select(2)`.
use std::rc::Rc;

use crate::linux::{
    abi::{Address, Answer, Errno, Fd, Flags, ensure, field, pack},
    clock::{Deadline, TimeFormat},
    files::{Epoll, File},
    kernel::{Kernel, OnSignal},
    wait::{Events, FAILED, HUNG_UP, READABLE, WRITABLE, Wakeup},
};

pub fn epoll_create1(kernel: &mut Kernel, flags: Flags) -> Answer {
    kernel.install_object(Rc::<Epoll>::default(), "[eventpoll]", flags.only(libc::EPOLL_CLOEXEC)?)
}

pub fn epoll_create(kernel: &mut Kernel, size: i32) -> Answer {
    ensure(size > 0, libc::EINVAL)?;
    epoll_create1(kernel, Flags::NONE)
}

pub fn epoll_ctl(kernel: &mut Kernel, instance: Fd, operation: i32, fd: Fd, event: Address) -> Answer<()> {
    let file = kernel.file(fd)?;
    let epoll = kernel.object::<Epoll>(instance)?;
    ensure(!Rc::ptr_eq(&file, &kernel.file(instance)?), libc::EINVAL)?;
    if operation == libc::EPOLL_CTL_DEL {
        return epoll.remove(fd, &file);
    }
    let event: [u8; 12] = kernel.get(event)?;
    match operation {
        libc::EPOLL_CTL_ADD => {}
        libc::EPOLL_CTL_MOD => epoll.remove(fd, &file)?,
        _ => return Err(Errno(libc::EINVAL)),
    }
    epoll.add(fd, &file, field(&event, 0)?, field(&event, 4)?)
}

pub fn epoll_wait(kernel: &mut Kernel, instance: Fd, events: Address, max: i32, timeout_ms: i32) -> Answer<usize> {
    let deadline = after_ms(kernel, timeout_ms);
    wait_for_epoll(kernel, instance, events, max, deadline)
}

pub fn epoll_pwait(
    kernel: &mut Kernel,
    instance: Fd,
    events: Address,
    max: i32,
    timeout_ms: i32,
    mask: Address,
) -> Answer<usize> {
    kernel.block_during_call(mask)?;
    epoll_wait(kernel, instance, events, max, timeout_ms)
}

pub fn epoll_pwait2(
    kernel: &mut Kernel,
    instance: Fd,
    events: Address,
    max: i32,
    timeout: Address,
    mask: Address,
) -> Answer<usize> {
    kernel.block_during_call(mask)?;
    let deadline = kernel.get_timeout(timeout, TimeFormat::Timespec)?;
    wait_for_epoll(kernel, instance, events, max, deadline)
}

fn wait_for_epoll(
    kernel: &mut Kernel,
    instance: Fd,
    address: Address,
    max: i32,
    deadline: Option<Deadline>,
) -> Answer<usize> {
    let file = kernel.hold_file(instance)?;
    let events = file.get::<Epoll>().filter(|_| max > 0).ok_or(Errno(libc::EINVAL))?.take_events(max as usize);
    if events.is_empty() && !kernel.has_passed(deadline) {
        return wait_for_files(kernel, &[(file, READABLE)], deadline);
    }
    // Only the low 32 bits of the data are hashed. A program that sets just `data.fd` leaves the rest uninitialized.
    events.iter().for_each(|(events, data)| kernel.note(&pack!(*events, *data as u32)));
    let bytes: Vec<_> = events.iter().flat_map(|(events, data)| pack!(*events, *data)).collect();
    kernel.put_unhashed(address, &bytes).and(Ok(events.len()))
}

pub fn poll(kernel: &mut Kernel, entries: Address, count: u32, timeout_ms: i32) -> Answer<usize> {
    let deadline = after_ms(kernel, timeout_ms);
    poll_until(kernel, entries, count, deadline)
}

pub fn ppoll(kernel: &mut Kernel, entries: Address, count: u32, timeout: Address, mask: Address) -> Answer<usize> {
    kernel.block_during_call(mask)?;
    with_timeout(kernel, timeout, TimeFormat::Timespec, &|kernel, deadline| {
        poll_until(kernel, entries, count, deadline)
    })
}

fn poll_until(kernel: &mut Kernel, address: Address, count: u32, deadline: Option<Deadline>) -> Answer<usize> {
    ensure(u64::from(count) <= kernel.process().settings.descriptors_max(), libc::EINVAL)?;
    // Each entry is a `pollfd`. Its second word has `events` in the low 16 bits and `revents` in the high 16 bits.
    let mut entries: Vec<[u32; 2]> = kernel.get_all(address, count as usize)?;
    let mut files = Vec::new();
    for [fd, events] in &mut entries {
        *events &= 0xffff;
        let wanted = *events | FAILED | HUNG_UP;
        match kernel.file(Fd(*fd as i32)) {
            Ok(file) => {
                *events |= (file.object.events() & wanted) << 16;
                files.push((file, wanted));
            }
            Err(_) if (*fd as i32) < 0 => {}
            Err(_) => *events |= (libc::POLLNVAL as u32) << 16,
        }
    }
    let ready = entries.iter().filter(|[_, events]| events >> 16 != 0).count();
    kernel.put_bytes(address, bytemuck::cast_slice(&entries))?;
    if ready > 0 || kernel.has_passed(deadline) { Ok(ready) } else { wait_for_files(kernel, &files, deadline) }
}

pub fn select(
    kernel: &mut Kernel,
    count: i32,
    reads: Address,
    writes: Address,
    exceptions: Address,
    timeout: Address,
) -> Answer<usize> {
    let sets = [reads, writes, exceptions];
    with_timeout(kernel, timeout, TimeFormat::Timeval, &|kernel, deadline| select_until(kernel, count, sets, deadline))
}

/// Implements `pselect6(2)`. `mask` points to a pointer to the signal mask.
pub fn pselect6(
    kernel: &mut Kernel,
    count: i32,
    reads: Address,
    writes: Address,
    exceptions: Address,
    timeout: Address,
    mask: Address,
) -> Answer<usize> {
    kernel.block_during_call(Address(kernel.get_optional(mask)?.unwrap_or(0)))?;
    let sets = [reads, writes, exceptions];
    with_timeout(kernel, timeout, TimeFormat::Timespec, &|kernel, deadline| select_until(kernel, count, sets, deadline))
}

fn select_until(kernel: &mut Kernel, count: i32, sets: [Address; 3], deadline: Option<Deadline>) -> Answer<usize> {
    ensure(count >= 0, libc::EINVAL)?;
    // Linux reads no more bits than its table of descriptors has room for, and programs rely on that.
    let count = (count as usize).min(kernel.process().descriptors.capacity());
    let mut files = Vec::new();
    let mut results = Vec::new();
    let wanted = [READABLE | HUNG_UP | FAILED, WRITABLE | FAILED, libc::POLLPRI as Events];
    for (address, wanted) in sets.into_iter().zip(wanted).filter(|(address, _)| !address.is_null()) {
        let set: Vec<u64> = kernel.get_all(address, count.div_ceil(64))?;
        let mut result = vec![0_u64; set.len()];
        for fd in (0..count).filter(|fd| set[fd / 64] >> (fd % 64) & 1 != 0) {
            let file = kernel.file(Fd(fd as i32))?;
            result[fd / 64] |= u64::from(file.object.events() & wanted != 0) << (fd % 64);
            files.push((file, wanted));
        }
        results.push((address, result));
    }
    let ready = results.iter().flat_map(|(_, result)| result).map(|word| word.count_ones() as usize).sum();
    if ready == 0 && !kernel.has_passed(deadline) {
        return wait_for_files(kernel, &files, deadline);
    }
    results
        .iter()
        .try_for_each(|(address, result)| kernel.put_bytes(*address, bytemuck::cast_slice(result)))
        .and(Ok(ready))
}

/// Returns the deadline for a timeout in milliseconds. A negative timeout means no deadline.
fn after_ms(kernel: &mut Kernel, ms: i32) -> Option<Deadline> {
    u64::try_from(ms).ok().map(|ms| kernel.after(ms * 1_000_000))
}

type Waiting<'a> = dyn Fn(&mut Kernel, Option<Deadline>) -> Answer<usize> + 'a;

/// Runs `call` with the timeout stored at `timeout`, and writes the remaining time back there, as `select(2)` does.
fn with_timeout(kernel: &mut Kernel, timeout: Address, format: TimeFormat, call: &Waiting<'_>) -> Answer<usize> {
    let deadline = kernel.get_timeout(timeout, format)?;
    let answer = call(kernel, deadline);
    if let Some(deadline) = deadline.filter(|_| answer.is_ok() || kernel.is_interrupted()) {
        // The write fails if the timeout is in read-only memory. Linux ignores that error, too.
        let _ = kernel.put(timeout, format.encode(kernel.left_ns(deadline)));
    }
    answer
}

fn wait_for_files(kernel: &mut Kernel, files: &[(Rc<File>, Events)], deadline: Option<Deadline>) -> Answer<usize> {
    let wakeup = Rc::<Wakeup>::default();
    for (file, events) in files {
        file.object.queue().inspect(|queue| wakeup.join(queue, *events));
    }
    kernel.wait(wakeup, deadline, OnSignal::Fail)
}
