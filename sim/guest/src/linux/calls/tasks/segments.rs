//! System V shared memory, with which PostgreSQL finds out whether an earlier server still runs. See `shmget(2)`,
//! `shmop(2)` and `shmctl(2)`. A segment is a file without a name.
use std::{fs, os::unix::fs::MetadataExt, sync::Arc};

use crate::linux::{
    abi::{Address, Answer, Errno, Flags, Refused, bits_if, ensure, pack},
    fs::{Contents, Kind, READ, Status, WRITE},
    kernel::{Kernel, Segment},
    tracee::Mapping,
};

pub fn shmget(kernel: &mut Kernel, key: i32, size: usize, flags: Flags) -> Answer {
    if let Some((id, segment)) =
        kernel.segments.iter().find(|(_, segment)| segment.key == key && key != libc::IPC_PRIVATE)
    {
        ensure(!flags.has(libc::IPC_CREAT) || !flags.has(libc::IPC_EXCL), libc::EEXIST)?;
        return ensure(size as u64 <= segment.inode.size(), libc::EINVAL).and(Ok((*id).into()));
    }
    ensure(key == libc::IPC_PRIVATE || flags.has(libc::IPC_CREAT), libc::ENOENT)?;
    ensure(size > 0, libc::EINVAL).and(ensure(!flags.has(libc::SHM_HUGETLB), libc::ENOMEM))?;
    let contents = Contents::empty(&kernel.disk, format!("/SYSV{key:08x}").as_bytes())?;
    contents.resize(size as u64, 0..0)?;
    let inode = kernel.create_inode(Kind::Regular(contents), flags.0 as u32 & 0o777);
    let id = inode.number as i32;
    kernel.segments.insert(id, Segment { key, inode, creator: kernel.pid, is_removed: false });
    Ok(id.into())
}

pub fn shmat(kernel: &mut Kernel, id: i32, address: Address, flags: Flags) -> Answer {
    free_unused(kernel);
    let segment = kernel.segments.get(&id).ok_or(Errno(libc::EINVAL))?;
    let writes = !flags.has(libc::SHM_RDONLY);
    kernel.user().may(READ | bits_if(writes, WRITE), &segment.inode)?;
    let protection = libc::PROT_READ | bits_if(writes, libc::PROT_WRITE);
    let placement = libc::MAP_SHARED | bits_if(!address.is_null(), libc::MAP_FIXED_NOREPLACE);
    let args = [address.0, segment.inode.size(), protection as u64, placement as u64, 0, 0];
    kernel.process().image.tracee.map(kernel.thread().real, &real_file(segment), writes, args)
}

pub fn shmdt(kernel: &mut Kernel, address: Address) -> Answer {
    let tracee = &kernel.process().image.tracee;
    let mapping = tracee.mappings().into_iter().find(|mapping| mapping.range.start == address.0);
    let segment = mapping.and_then(|mapping| kernel.segments.values().find(|segment| attaches(&mapping, segment)));
    let size = segment.ok_or(Errno(libc::EINVAL))?.inode.size();
    tracee.inject(kernel.thread().real, libc::SYS_munmap, [address.0, size, 0, 0, 0, 0])
}

pub fn shmctl(kernel: &mut Kernel, id: i32, command: i32, buffer: Address) -> Answer<()> {
    free_unused(kernel);
    let segment = kernel.segments.get(&id).ok_or(Errno(libc::EINVAL))?;
    match command {
        libc::IPC_STAT => {
            let Status { mode, uid, gid, changed, .. } = segment.inode.status();
            let permissions = [segment.key as u32, uid, gid, uid, gid, mode, 0, 0, 0, 0, 0, 0];
            let users = [attachments(kernel, segment), 0, 0];
            kernel.put_bytes(
                buffer,
                &pack!(permissions, segment.inode.size(), [0, 0, changed[0]], [segment.creator; 2], users),
            )
        }
        libc::IPC_RMID => {
            ensure(kernel.user().owns(&segment.inode), libc::EPERM)?;
            let removed =
                Segment { key: libc::IPC_PRIVATE, is_removed: true, inode: segment.inode.clone(), ..*segment };
            kernel.segments.insert(id, removed);
            Ok(())
        }
        _ => Err(Refused(libc::EINVAL)),
    }
}

fn real_file(segment: &Segment) -> Arc<fs::File> {
    segment.inode.contents().and_then(|contents| contents.real().ok()).expect("a segment is a memory file")
}

fn attaches(mapping: &Mapping, segment: &Segment) -> bool {
    mapping.is_shared()
        && mapping.offset == 0
        && real_file(segment).metadata().is_ok_and(|file| file.ino() == mapping.inode)
}

/// Counts the attachments in the real processes, because a process can end one with an untraced `munmap`.
fn attachments(kernel: &Kernel, segment: &Segment) -> usize {
    let mappings = kernel.processes.values().flat_map(|process| process.image.tracee.mappings());
    mappings.filter(|mapping| attaches(mapping, segment)).count()
}

fn free_unused(kernel: &mut Kernel) {
    let mut segments = std::mem::take(&mut kernel.segments);
    segments.retain(|_, segment| !segment.is_removed || attachments(kernel, segment) > 0);
    kernel.segments = segments;
}
