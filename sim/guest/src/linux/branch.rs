//! Forks the simulator together with the real processes of its guests.
//!
//! The new simulator, the *branch*, gets copies of the processes. Some memory is not copied by a fork: the files that
//! guests have written, and memory that processes share. So the parent saves that, waits until the branch has ended,
//! and then puts it back. Mappings and descriptors therefore stay valid in both.
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    mem::ManuallyDrop,
    ops::Range,
    os::{
        fd::{AsRawFd, FromRawFd},
        unix::{
            fs::{FileExt, MetadataExt},
            process::parent_id,
        },
    },
    process,
    rc::Rc,
};

use super::{
    abi::{Address, Answer, Halt, ensure},
    fs::data_within,
    tracee::{self, Mapping, PAGE, ProcessCopy, Tracee},
};
use crate::{Error, Side};

const CHUNK_BYTES: usize = 1 << 20;
const ZEROS: [u8; PAGE as usize] = [0; _];

/// Forks this process. The call returns in the branch at once, and in the parent when the branch has ended. It must be
/// made by the thread that runs the guests. That is the only thread of the branch, so no other one may hold a lock.
///
/// If no branch can be made, the call returns only in the parent, where nothing has changed.
///
/// # Errors
/// Fails if the parent cannot go on, because the branch's changes could not be undone.
pub fn branch() -> Result<Side, Error> {
    let tracees = tracee::all();
    let Ok((files, copies)) = prepare(&tracees) else { return Ok(Side::Parent) };
    let memory = SavedMemory::all(&tracees, &files);
    drop(tracees);
    let parent = process::id();
    // SAFETY: the caller guarantees that no other thread holds a lock.
    let child = unsafe { libc::fork() };
    if child == 0 {
        tracee::claim_core();
        // SAFETY: these calls touch no memory.
        unsafe {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            if parent_id() != parent || copies.into_iter().try_for_each(ProcessCopy::adopt).is_err() {
                libc::_exit(1);
            }
        }
        return Ok(Side::Branch);
    }
    // The host makes this process the parent of all copies and of their children, so it reaps those too.
    // SAFETY: the call touches no memory.
    let reap = |flags: i32| unsafe { libc::waitpid(-1, std::ptr::null_mut(), libc::__WALL | flags) };
    let is_interrupted = || io::Error::last_os_error().kind() == io::ErrorKind::Interrupted;
    while child > 0 && Some(reap(0)).is_some_and(|reaped| reaped != child && (reaped > 0 || is_interrupted())) {}
    drop(copies);
    while reap(libc::WNOHANG) > 0 {}
    let restored = files.iter().try_for_each(SavedFile::restore);
    memory.iter().for_each(SavedMemory::restore);
    restored.and(Ok(Side::Parent)).map_err(|error| Error::Lost(format!("its files cannot be restored: {error}")))
}

fn prepare(tracees: &[Rc<Tracee>]) -> Answer<(Vec<SavedFile>, Vec<ProcessCopy>)> {
    // A branch could make such memory writable, and the parent could not put its contents back.
    let is_guarded = |mapping: &Mapping| is_shared_without_file(mapping) && !mapping.is_writable();
    ensure(!tracees.iter().flat_map(|tracee| tracee.mappings()).any(|mapping| is_guarded(&mapping)), libc::EPERM)?;
    let files = SavedFile::all().map_err(Halt::from)?;
    let mut copies = Vec::new();
    for tracee in tracees {
        copies.push(ProcessCopy::of(tracee.clone(), &copies)?);
    }
    copies.iter().for_each(ProcessCopy::release);
    Ok((files, copies))
}

/// The contents of a memory file, whose descriptor belongs to other code.
struct SavedFile {
    file: ManuallyDrop<File>,
    inode: u64,
    len: u64,
    /// The parts that are no holes, by their offsets.
    parts: Vec<(u64, Vec<u8>)>,
}

impl SavedFile {
    fn all() -> io::Result<Vec<SavedFile>> {
        let mut all = Vec::new();
        for entry in fs::read_dir("/proc/self/fd")? {
            let entry = entry?;
            let is_in_memory = fs::read_link(entry.path()).is_ok_and(|it| it.to_string_lossy().starts_with("/memfd:"));
            if let Some(fd) = entry.file_name().to_str().and_then(|fd| fd.parse().ok()).filter(|_| is_in_memory) {
                // SAFETY: the descriptor stays open while the parent waits, and is not closed here.
                all.push(SavedFile::of(ManuallyDrop::new(unsafe { File::from_raw_fd(fd) }))?);
            }
        }
        Ok(all)
    }

    fn of(file: ManuallyDrop<File>) -> io::Result<SavedFile> {
        let metadata = file.metadata()?;
        let len = metadata.len();
        let parts = data_within(&file, 0..len).into_iter().map(|range| Ok((range.start, read(&file, range)?)));
        Ok(SavedFile { inode: metadata.ino(), len, parts: parts.collect::<io::Result<_>>()?, file })
    }

    fn restore(&self) -> io::Result<()> {
        if self.file.metadata()?.len() != self.len {
            self.file.set_len(self.len)?;
        }
        let mut hole_start = 0;
        for (start, bytes) in &self.parts {
            self.punch(hole_start..*start)?;
            for (offset, chunk) in (*start..).step_by(CHUNK_BYTES).zip(bytes.chunks(CHUNK_BYTES)) {
                if read(&self.file, offset..offset + chunk.len() as u64)? != chunk {
                    self.file.write_all_at(chunk, offset)?;
                }
            }
            hole_start = start + bytes.len() as u64;
        }
        self.punch(hole_start..self.len)
    }

    fn punch(&self, range: Range<u64>) -> io::Result<()> {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        for Range { start, end } in data_within(&self.file, range) {
            // SAFETY: the call touches no memory.
            if unsafe { libc::fallocate(self.file.as_raw_fd(), mode, start as i64, (end - start) as i64) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}

fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start).and(Ok(bytes))
}

/// The contents of a mapping that a branch can change. It is either shared and has no file, as PostgreSQL's buffers, or
/// it is a private mapping of a memory file. If a branch shortens that file, the host discards even the changed pages.
struct SavedMemory {
    tracee: Rc<Tracee>,
    range: Range<u64>,
    /// Each page, unless it has only zeros.
    pages: Vec<Option<Vec<u8>>>,
}

impl SavedMemory {
    fn all(tracees: &[Rc<Tracee>], files: &[SavedFile]) -> Vec<SavedMemory> {
        let inodes = BTreeSet::from_iter(files.iter().map(|file| file.inode));
        let mut seen = BTreeSet::new();
        let mut all = Vec::new();
        for tracee in tracees {
            for mapping in tracee.mappings() {
                let part = (mapping.inode, mapping.offset, mapping.range.end - mapping.range.start);
                let is_private_copy = !mapping.is_shared() && inodes.contains(&mapping.inode);
                if is_private_copy || (is_shared_without_file(&mapping) && seen.insert(part)) {
                    let mut pages = Vec::new();
                    each_page(tracee, &mapping.range, |_, page| pages.push((page != ZEROS).then(|| page.to_vec())));
                    all.push(SavedMemory { tracee: tracee.clone(), range: mapping.range, pages });
                }
            }
        }
        all
    }

    fn restore(&self) {
        let mut saved = self.pages.iter().map(|page| page.as_deref().unwrap_or(&ZEROS));
        each_page(&self.tracee, &self.range, |address, page| {
            let changed = saved.next().filter(|saved| *saved != page);
            if let Some(saved) = changed.filter(|saved| !self.tracee.write(Address(address), saved)) {
                self.tracee.patch(self.tracee.first_thread(), address, saved);
            }
        });
    }
}

fn is_shared_without_file(mapping: &Mapping) -> bool {
    mapping.is_shared() && mapping.name.starts_with("/dev/zero")
}

fn each_page(tracee: &Tracee, range: &Range<u64>, mut visit: impl FnMut(u64, &[u8])) {
    for start in range.clone().step_by(CHUNK_BYTES) {
        let chunk = tracee.read_range(&(start..range.end.min(start + CHUNK_BYTES as u64)));
        (start..)
            .step_by(PAGE as usize)
            .zip(chunk.chunks(PAGE as usize))
            .for_each(|(address, page)| visit(address, page));
    }
}
