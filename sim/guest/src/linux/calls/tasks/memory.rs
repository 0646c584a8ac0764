//! Maps files into memory. See `mmap(2)`, `msync(2)`, `mincore(2)`, `mlock(2)` and `membarrier(2)`.
//!
//! The host's kernel answers the other calls on memory, and every `mmap` without a file. A machine has no swap space,
//! so all pages count as resident and locked.
use std::{os::unix::fs::MetadataExt, sync::Arc};

use crate::linux::{
    abi::{Address, Answer, Errno, Fd, Flags, ensure},
    code::{Binary, Module},
    fs::{Device, Kind, SyncScope},
    kernel::Kernel,
    tracee::Mapping,
};

const PAGE_BYTES: usize = 4096;

pub fn mmap(
    kernel: &mut Kernel,
    address: Address,
    len: usize,
    protection: Flags,
    flags: Flags,
    fd: Fd,
    offset: i64,
) -> Answer {
    // The machine has reserved no huge pages, even if the host has some.
    ensure(!flags.has(libc::MAP_HUGETLB), libc::ENOMEM)?;
    let file = kernel.file(fd)?;
    ensure(file.is_readable(), libc::EACCES)?;
    if let Some(contents) = file.inode.contents() {
        // A shared mapping of a host file would not show the guest's later writes, so a file with data is
        // copied first. System files are not copied, because they are large and programs do not write them.
        if flags.has(libc::MAP_SHARED) && kernel.disk.is_data(&file.path) {
            contents.make_writable(&file.path)?;
        }
        if flags.has(libc::MAP_SHARED) && file.is_writable() {
            // Many stores map a large file only to read it, and comparing it at each sync would be slow. If `mprotect`
            // makes such a mapping writable, only `msync` notices.
            contents.with_shadow(|shadow| shadow.is_mapped |= protection.0 != libc::PROT_READ);
            kernel.mapped_files.retain(|_, inode| inode.strong_count() > 0);
            kernel.mapped_files.insert(contents.real()?.metadata()?.ino(), Arc::downgrade(&file.inode));
        }
        kernel.name_mapping(contents, &file.path);
    }
    let args = |flags: i32| [address.0, len as u64, protection.0 as u64, flags as u64, u64::MAX, offset as u64];
    let tracee = &kernel.process().image.tracee;
    match &file.inode.kind {
        Kind::Regular(contents) => {
            let real = contents.real()?;
            let start = tracee.map(kernel.thread().real, &real, file.is_writable(), args(flags.0))?;
            if protection.has(libc::PROT_EXEC) && !flags.has(libc::MAP_SHARED) {
                let module = Module {
                    range: start as u64..start as u64 + len as u64,
                    offset: offset as u64,
                    binary: Binary::of(&real),
                    file: real,
                    path: String::from_utf8_lossy(&file.path).into(),
                };
                kernel.with_code(|tracee, code, thread| code.add_module(tracee, thread.real, module))?;
            }
            Ok(start)
        }
        Kind::Device(Device::Zero) => {
            tracee.inject(kernel.thread().real, libc::SYS_mmap, args(flags.0 | libc::MAP_ANONYMOUS))
        }
        _ => Err(Errno(libc::ENODEV)),
    }
}

/// With `MS_SYNC`, syncs the parts of files that are mapped in the range.
pub fn msync(kernel: &mut Kernel, address: Address, len: usize, flags: Flags) -> Answer<()> {
    check_mapped(kernel, address, len, flags)?;
    if !flags.has(libc::MS_SYNC) {
        return Ok(());
    }
    let part_of = |mapping: Mapping| {
        let within = mapping.range.start.max(address.0)..mapping.range.end.min((address + len).0);
        let inode = kernel.mapped_files.get(&mapping.inode).filter(|_| mapping.is_shared() && !within.is_empty())?;
        let inode = inode.upgrade()?;
        inode.contents()?.with_shadow(|shadow| shadow.is_mapped |= mapping.is_writable());
        let offset = |address: u64| mapping.offset + address - mapping.range.start;
        Some((inode, SyncScope { range: offset(within.start)..offset(within.end), is_data_only: true }))
    };
    let parts: Vec<_> = kernel.process().image.tracee.mappings().into_iter().filter_map(part_of).collect();
    // A call can wait for only one sync, so any further parts are synced at once.
    let Some(((inode, scope), further)) = parts.split_first() else { return Ok(()) };
    kernel.sync_file(inode, scope)?;
    for (inode, scope) in further {
        kernel.disk.finish_sync(inode, kernel.disk.begin_sync(inode, scope)?);
    }
    Ok(())
}

/// Lets the host's `msync` validate a range and these flags.
fn check_mapped(kernel: &Kernel, address: Address, len: usize, flags: Flags) -> Answer {
    let args = [address.0, len as u64, flags.0 as u64, 0, 0, 0];
    kernel.process().image.tracee.inject(kernel.thread().real, libc::SYS_msync, args)
}

pub fn mincore(kernel: &mut Kernel, address: Address, len: usize, result: Address) -> Answer<()> {
    ensure(len <= isize::MAX as usize, libc::ENOMEM)?;
    check_mapped(kernel, address, len, Flags(libc::MS_ASYNC))?;
    kernel.put_bytes(result, &vec![1; len.div_ceil(PAGE_BYTES)])
}

pub fn mlock(kernel: &mut Kernel, address: Address, len: usize) -> Answer {
    check_mapped(kernel, Address(address.0 - address.0 % PAGE_BYTES as u64), len, Flags(libc::MS_ASYNC))
}

pub fn munlock(kernel: &mut Kernel, address: Address, len: usize) -> Answer {
    mlock(kernel, address, len)
}

pub fn mlockall(_: &mut Kernel, flags: Flags) -> Answer<()> {
    ensure(flags.has(libc::MCL_CURRENT | libc::MCL_FUTURE), libc::EINVAL)
}

pub fn munlockall(_: &mut Kernel) -> Answer<()> {
    Ok(())
}

/// Accepts the command without issuing a barrier. None is needed, because all other threads are stopped.
pub fn membarrier(_: &mut Kernel, command: Flags) -> Answer {
    const COMMANDS: i32 = 0x7f;
    ensure(command.0.count_ones() <= 1, libc::EINVAL)?;
    Ok(if command.only(COMMANDS)?.0 == libc::MEMBARRIER_CMD_QUERY { COMMANDS.into() } else { 0 })
}
