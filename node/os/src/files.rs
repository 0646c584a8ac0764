//! Files and directories on the real disk.
//!
//! WAL writes have a thread of their own, so that they never wait behind another operation. Values are read on the
//! caller's thread. All other operations are rare and run on the runtime's blocking threads.
//!
//! The WAL reserves its space in advance. Some file systems, such as ZFS, do not honour the reservation. There a WAL
//! write waits while the disk is full, because a member that stopped could not start again either.
use std::{
    ffi::CString,
    fs::{self, DirBuilder, OpenOptions},
    io,
    mem::MaybeUninit,
    ops::{Deref, Range},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::OsStrExt,
            fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
        },
    },
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    time::Duration,
};

use detcd_node::runtime::host::{BoxFuture, Disk, File, Lock, Open, is_full};
use tokio::sync::oneshot;

use crate::memory;

/// A write of at least this many bytes is taken to belong to a large file: see [`write_behind`].
const WRITE_BEHIND_BYTES_MIN: usize = 128 << 10;
/// The most bytes of a large file that may stay unwritten in the page cache. The WAL's next fsync may have to wait for
/// them.
const WRITE_BEHIND_BYTES_MAX: u64 = 1 << 20;
/// The number of bytes of zeros that are written ahead of the WAL: see [`OpenFile::zeros_after`].
const ZEROS_BYTES: u64 = 256 << 10;
/// The interval between two attempts to write to a full disk.
const ROOM_INTERVAL: Duration = Duration::from_millis(500);

type Job = Box<dyn FnOnce() + Send>;

pub struct Files {
    log: mpsc::Sender<Job>,
    is_stopping: Arc<AtomicBool>,
}

impl Files {
    /// Starts the WAL's thread. Once `is_stopping` is set, no write waits for disk space.
    pub fn new(is_stopping: Arc<AtomicBool>) -> Files {
        let (log, jobs) = mpsc::channel::<Job>();
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || jobs.into_iter().for_each(|job| job()))
            .expect("the system can start a thread");
        Files { log, is_stopping }
    }
}

/// Runs `write`, and retries it while the disk is full. Gives up once `is_stopping` is set.
fn when_there_is_room(is_stopping: &AtomicBool, mut write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let mut has_waited = false;
    loop {
        match write() {
            Err(error) if is_full(&error) && !is_stopping.load(Relaxed) => {
                if !std::mem::replace(&mut has_waited, true) {
                    tracing::error!(%error, "the disk has no room for the log; this member waits until there is some");
                }
                std::thread::sleep(ROOM_INTERVAL);
            }
            result => {
                if has_waited && result.is_ok() {
                    tracing::info!("the disk has room for the log again");
                }
                return result;
            }
        }
    }
}

/// Runs a blocking operation on one of the runtime's blocking threads.
fn run_blocking<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> BoxFuture<'static, io::Result<T>> {
    Box::pin(async move { tokio::task::spawn_blocking(operation).await.map_err(io::Error::other)? })
}

impl Disk for Files {
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let dir = dir.to_owned();
        run_blocking(move || DirBuilder::new().recursive(true).mode(0o700).create(dir))
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let dir = dir.to_owned();
        run_blocking(move || {
            let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            Ok(names)
        })
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFuture<'a, io::Result<Arc<dyn File>>> {
        let (path, log, is_stopping) = (path.to_owned(), self.log.clone(), self.is_stopping.clone());
        run_blocking(move || {
            let mut options = OpenOptions::new();
            options.read(true).mode(0o600);
            match how {
                Open::Read => {}
                Open::Write => drop(options.write(true)),
                Open::Create => drop(options.write(true).create_new(true)),
            }
            let file = options.open(path)?;
            if how != Open::Read {
                lock(&file)?;
            }
            let len = file.metadata()?.len();
            memory::expect_file(len);
            let reserved = AtomicU64::new(len);
            let written = AtomicU64::new(if how == Open::Create { 0 } else { u64::MAX });
            let file = Arc::new(Descriptor(Some(file)));
            Ok(Arc::new(OpenFile { file, log, reserved: Arc::new(reserved), written, is_stopping }) as Arc<dyn File>)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let (from, to) = (from.to_owned(), to.to_owned());
        run_blocking(move || fs::rename(from, to))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let path = path.to_owned();
        run_blocking(move || match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => fs::remove_dir(path),
            result => result,
        })
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        // The parent of a relative path with one part is the empty path, which means the current directory.
        let dir = if dir.as_os_str().is_empty() { PathBuf::from(".") } else { dir.to_owned() };
        run_blocking(move || fs::File::open(dir)?.sync_all())
    }

    fn free<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Option<u64>>> {
        let dir = dir.to_owned();
        run_blocking(move || free_bytes(&dir).map(Some))
    }

    fn lock<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Lock>> {
        let path = path.to_owned();
        run_blocking(move || {
            // Network file systems lock only files that are open for writing.
            let file = OpenOptions::new().read(true).write(!path.is_dir()).open(path)?;
            lock_db(&file)?;
            Ok(Box::new(file) as Lock)
        })
    }
}

/// Returns the bytes that a process without privileges may still write (see `statvfs(3)`).
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let path = CString::new(dir.as_os_str().as_bytes())?;
    let mut stats = MaybeUninit::<libc::statvfs>::zeroed();
    // SAFETY: the path ends with a zero byte, and both the path and `stats` outlive the call.
    match unsafe { libc::statvfs(path.as_ptr(), stats.as_mut_ptr()) } {
        // SAFETY: the call has filled `stats`.
        0 => Ok(unsafe { stats.assume_init() }).map(|stats| stats.f_bavail * stats.f_frsize),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Takes the lock that etcd takes on its `db` (see `flock(2)`). A file system without such locks cannot protect the
/// file, which is not an error.
fn lock_db(file: &fs::File) -> io::Result<()> {
    match file.try_lock() {
        Ok(()) => Ok(()),
        Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
        Err(fs::TryLockError::Error(error)) => match error.raw_os_error() {
            Some(libc::EBADF | libc::ENOLCK | libc::EOPNOTSUPP | libc::EINVAL | libc::ENOSYS) => Ok(()),
            _ => Err(error),
        },
    }
}

/// Takes the lock that etcd takes on its WAL segments, so that etcd and detcd cannot use a WAL at the same time. It is
/// an open file description lock (see `fcntl(2)`, and etcd's `client/pkg/fileutil/lock_linux.go`).
fn lock(file: &fs::File) -> io::Result<()> {
    let lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    // SAFETY: the descriptor is open, and the kernel reads one `flock`.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &lock) } {
        0 => Ok(()),
        _ => match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::EAGAIN) => Err(io::ErrorKind::WouldBlock.into()),
            error => Err(error),
        },
    }
}

/// The errors of a kernel, file system or sandbox without `sync_file_range`.
const NOT_SUPPORTED: [i32; 4] = [libc::ENOSYS, libc::EINVAL, libc::ESPIPE, libc::EPERM];

/// Makes the kernel start writing a range, and waits for earlier ranges (see `sync_file_range(2)`). Otherwise a large
/// file piles up in the page cache, and the WAL's next fsync waits for all of it.
///
/// This does not make the file durable. But it can consume a write error of the disk, so its errors must be returned: a
/// later fsync may not report them again.
pub fn write_behind(file: &fs::File, offset: u64, len: u64) -> io::Result<()> {
    match sync_range(file, offset, len, libc::SYNC_FILE_RANGE_WRITE) {
        // If `sync_file_range` is not supported, the final fsync writes everything. Ignoring the error cannot hide a
        // disk failure, because this call has not waited for any write.
        Err(error) if error.raw_os_error().is_some_and(|error| NOT_SUPPORTED.contains(&error)) => return Ok(()),
        result => result?,
    }
    let range = range_to_wait_for(offset, len);
    let and_wait = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // A length of 0 would mean the whole file.
    if range.is_empty() { Ok(()) } else { sync_range(file, range.start, range.end - range.start, and_wait) }
}

/// Returns the byte range whose writeback must be awaited after writing `len` bytes at `offset`. It trails the write by
/// [`WRITE_BEHIND_BYTES_MAX`]. The file is written sequentially from its start, so earlier calls have covered
/// everything before this range.
fn range_to_wait_for(offset: u64, len: u64) -> Range<u64> {
    offset.saturating_sub(WRITE_BEHIND_BYTES_MAX)..(offset + len).saturating_sub(WRITE_BEHIND_BYTES_MAX)
}

fn sync_range(file: &fs::File, offset: u64, len: u64, flags: libc::c_uint) -> io::Result<()> {
    let signed = |number: u64| libc::off64_t::try_from(number).map_err(io::Error::other);
    // SAFETY: the descriptor is open; the call touches no memory of ours.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), signed(offset)?, signed(len)?, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Appends up to `len` bytes of the file to `out`, without zeroing the memory first. Returns their number, which is
/// less than `len` only at the end of the file.
fn append_from(file: &fs::File, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<usize> {
    out.reserve(len);
    let mut done = 0;
    while done < len {
        let at = libc::off64_t::try_from(offset + done as u64).map_err(io::Error::other)?;
        let room = &mut out.spare_capacity_mut()[..len - done];
        // SAFETY: the descriptor is open, and the call writes no more than there is room for.
        let read = unsafe { libc::pread64(file.as_raw_fd(), room.as_mut_ptr().cast(), room.len(), at) };
        match usize::try_from(read).map_err(|_| io::Error::last_os_error()) {
            Ok(0) => break,
            Ok(read) => {
                // SAFETY: the call has initialized this many bytes after the existing ones.
                unsafe { out.set_len(out.len() + read) };
                done += read;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// An open file that any thread may drop. If the file was removed, closing it frees its space, which can take long. So
/// another thread closes it in that case.
struct Descriptor(Option<fs::File>);

impl Deref for Descriptor {
    type Target = fs::File;

    fn deref(&self) -> &fs::File {
        self.0.as_ref().expect("only `drop` takes the file")
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if let Some(file) = self.0.take_if(|file| file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)) {
            // If no thread can be started, this one closes the file.
            let _ = std::thread::Builder::new().name("close".into()).spawn(move || drop(file));
        }
    }
}

struct OpenFile {
    file: Arc<Descriptor>,
    log: mpsc::Sender<Job>,
    /// The length up to which space was reserved.
    reserved: Arc<AtomicU64>,
    /// The end of the written part of the file. Nothing at or after this offset has ever been written.
    written: AtomicU64,
    is_stopping: Arc<AtomicBool>,
}

impl OpenFile {
    /// Records a WAL write, and returns the range after it that should be filled with zeros.
    ///
    /// An fsync takes twice as long if the file system must also record that reserved space is now in use. Writing
    /// zeros ahead pays that cost once for many small writes.
    fn zeros_after(&self, write: Range<u64>) -> Range<u64> {
        let is_small = write.end - write.start <= ZEROS_BYTES / 4;
        if self.written.fetch_max(write.end, Relaxed) >= write.end || !is_small {
            return 0..0;
        }
        let end = (write.end + ZEROS_BYTES).min(self.reserved.load(Relaxed));
        self.written.fetch_max(end, Relaxed);
        write.end..end
    }

    fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&fs::File) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let file = self.file.clone();
        run_blocking(move || operation(&file))
    }
}

impl File for OpenFile {
    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        self.run(|file| Ok(file.metadata()?.len()))
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        self.run(move |file| {
            let mut bytes = Vec::with_capacity(len);
            append_from(file, offset, len, &mut bytes)?;
            Ok(bytes)
        })
    }

    fn read_now(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        match append_from(&self.file, offset, len, out)? == len {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn write_at(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.written.fetch_max(offset + data.len() as u64, Relaxed);
        self.run(move |file| {
            file.write_all_at(&data, offset)?;
            if data.len() < WRITE_BEHIND_BYTES_MIN { Ok(()) } else { write_behind(file, offset, data.len() as u64) }
        })
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.written.store(u64::MAX, Relaxed);
        self.run(move |file| file.set_len(len))
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        let reserved = self.reserved.clone();
        self.run(move |file| {
            let length = libc::off_t::try_from(len).map_err(io::Error::other)?;
            // SAFETY: the descriptor is open for writing; the call changes only the file.
            match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, length) } {
                0 => {
                    reserved.fetch_max(len, Relaxed);
                    Ok(())
                }
                error => Err(io::Error::from_raw_os_error(error)),
            }
        })
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        self.run(|file| file.sync_all())
    }

    fn write_sync(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        let (file, is_stopping, (done, result)) = (self.file.clone(), self.is_stopping.clone(), oneshot::channel());
        let is_reserved = offset + data.len() as u64 <= self.reserved.load(Relaxed);
        let zeros = self.zeros_after(offset..offset + data.len() as u64);
        let job: Job = Box::new(move || {
            let write = || file.write_all_at(&data, offset);
            let written = if is_reserved { when_there_is_room(&is_stopping, write) } else { write() };
            if !zeros.is_empty() {
                // A failure is harmless, because the range reads as zeros anyway.
                let _ = file.write_all_at(&vec![0; (zeros.end - zeros.start) as usize], zeros.start);
            }
            // A failed sync is never repeated, because the kernel may have dropped what it could not write.
            let synced = written.and_then(|()| file.sync_data());
            // Drop this reference before answering, because the file's lock must end when the caller closes the file.
            drop(file);
            let _ = done.send(synced); // The caller may have given up.
        });
        let queued = self.log.send(job);
        Box::pin(async move {
            queued.map_err(|_| io::Error::other("the log's thread has ended"))?;
            result.await.map_err(|_| io::Error::other("the log's thread has ended"))?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unwritten_part_of_a_large_file_is_limited() {
        let (mut offset, mut written) = (0, 0);
        for len in [1 << 20, 1 << 18, 3 << 20, 1 << 20, 9 << 20, 1 << 18].repeat(3) {
            let range = range_to_wait_for(offset, len);
            assert_eq!(range.start, written);
            offset += len;
            written = range.end;
            assert_eq!(offset - written, offset.min(WRITE_BEHIND_BYTES_MAX));
        }
    }

    #[test]
    fn a_write_waits_for_room_until_the_process_is_to_stop() {
        let (is_stopping, mut attempts) = (AtomicBool::new(false), 0);
        let mut write = |reasons: &[io::ErrorKind]| {
            attempts += 1;
            reasons.get(attempts - 1).map_or(Ok(()), |reason| Err((*reason).into()))
        };
        let (full, quota) = (io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded);
        when_there_is_room(&is_stopping, || write(&[full, quota])).unwrap();
        assert_eq!(attempts, 3);
        let failed = when_there_is_room(&is_stopping, || Err(io::ErrorKind::PermissionDenied.into()));
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        is_stopping.store(true, Relaxed);
        let failed = when_there_is_room(&is_stopping, || Err(full.into()));
        assert_eq!(failed.unwrap_err().kind(), full);
    }

    #[tokio::test]
    async fn zeros_ahead_of_the_log_change_neither_its_bytes_nor_its_length() {
        let dir = tempfile::tempdir().unwrap();
        let (files, path) = (Files::new(Arc::default()), dir.path().join("segment"));
        let mut expected = vec![0; 3 * ZEROS_BYTES as usize];
        for how in [Open::Create, Open::Write] {
            let file = files.open(&path, how).await.unwrap();
            file.allocate(expected.len() as u64).await.unwrap();
            file.write_at(5_000, vec![9]).await.unwrap();
            expected[5_000] = 9;
            for at in [10, 6_000, 300_000, 7_000, expected.len() - 10].map(|at| at - usize::from(how == Open::Write)) {
                file.write_sync(at as u64, vec![7]).await.unwrap();
                expected[at] = 7;
                assert!(fs::read(&path).unwrap() == expected, "{how:?}, after a write at {at}");
            }
        }
    }

    #[tokio::test]
    async fn a_file_is_unlocked_as_soon_as_it_is_closed_after_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let other = fs::File::create(&path).unwrap();
        let files = Files::new(Arc::default());
        let file = files.open(&path, Open::Write).await.unwrap();
        file.write_sync(0, vec![7]).await.unwrap();
        assert_eq!(lock(&other).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(file);
        lock(&other).unwrap();
    }

    #[tokio::test]
    async fn a_lock_stays_on_a_renamed_file() {
        let dir = tempfile::tempdir().unwrap();
        let (new, db) = (dir.path().join("new"), dir.path().join("db"));
        fs::write(&new, "a snapshot").unwrap();
        let files = Files::new(Arc::default());
        let blocked = async |path| files.lock(path).await.err().map(|error| error.kind());
        let locks = [files.lock(dir.path()).await.unwrap(), files.lock(&new).await.unwrap()];
        files.rename(&new, &db).await.unwrap();
        for path in [dir.path(), &db] {
            assert_eq!(blocked(path).await, Some(io::ErrorKind::WouldBlock), "{}", path.display());
        }
        // Take the lock in the way that etcd does.
        let as_etcd = fs::File::options().read(true).write(true).open(&db).unwrap();
        assert!(matches!(as_etcd.try_lock(), Err(fs::TryLockError::WouldBlock)));
        drop(locks);
        for path in [dir.path(), &db] {
            assert_eq!(blocked(path).await, None, "{}", path.display());
        }
    }
}
