//! Calls that name a file. Files are real, but a guest sees the same paths and times in every run.
//!
//! | the guest names | it gets |
//! |---|---|
//! | `/machine` | the directory of its machine |
//! | `/etc/hosts`, and the settings of the resolver | those of the run |
//! | `/dev/urandom`, `/dev/stdout` and the like | a simulated descriptor |
//! | `/proc` and `/sys`, except `/proc/self/exe` | no such file |
use std::{os::unix::ffi::OsStrExt, time::UNIX_EPOCH};

use syscalls::Sysno;

use super::Args;
use crate::{
    HOME, Output,
    linux::{
        answer::{Answer, errno},
        files::Kind,
        process::{Process, zeroed},
        vdso::SCRATCH,
    },
};

const PATH_BYTES_MAX: usize = libc::PATH_MAX as usize;
const BLOCK_BYTES: i64 = 4096;

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    use Sysno::*;
    Some(match call {
        open => process.open(args, 0, args[1] as i32),
        openat => process.open(args, 1, args[2] as i32),
        stat | lstat => process.pass_on_paths(args, &[0]).and_then(|_| process.hide_real_status(args[1])),
        newfstatat => process.status_at(args),
        statfs => process.pass_on_paths(args, &[0]).and_then(|_| process.put_file_system(args[1])),
        getcwd => process.put_directory(args[0], args[1]),
        readlink => process.read_link(args, 0),
        readlinkat => process.read_link(args, 1),
        access | mkdir | rmdir | unlink | chdir | chmod | chown | lchown | truncate | creat | utime | utimes => {
            process.pass_on_paths(args, &[0])
        }
        getxattr | lgetxattr | listxattr | llistxattr | setxattr => process.pass_on_paths(args, &[0]),
        faccessat | faccessat2 | mkdirat | unlinkat | fchmodat | fchownat | utimensat => {
            process.pass_on_paths(args, &[1])
        }
        rename | link | symlink => process.pass_on_paths(args, &[0, 1]),
        symlinkat => process.pass_on_paths(args, &[0, 2]),
        renameat | renameat2 | linkat => process.pass_on_paths(args, &[1, 3]),
        _ => return None,
    })
}

/// Returns the rest of the path after this folder, including the slash.
fn below<'a>(path: &'a [u8], folder: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(folder).filter(|rest| matches!(rest, [] | [b'/', ..]))
}

impl Process {
    fn get_path(&mut self, address: u64) -> Answer<Vec<u8>> {
        let mut path = vec![0; PATH_BYTES_MAX];
        let len = self.tracee.read(address, &mut path);
        let Some(end) = path[..len].iter().position(|byte| *byte == 0) else {
            return errno(if len == PATH_BYTES_MAX { libc::ENAMETOOLONG } else { libc::EFAULT });
        };
        path.truncate(end);
        self.note(&path);
        Ok(path)
    }

    /// Translates the guest's path at this address, and returns the address of the path that the real kernel gets.
    /// `slot` selects the scratch buffer for the translated path, because one call may have two paths.
    pub fn real_path(&mut self, address: u64, slot: usize) -> Answer<u64> {
        if address == 0 {
            return Ok(0);
        }
        let path = self.get_path(address)?;
        let (folder, rest) = match &path[..] {
            b"/etc/hosts" | b"/etc/resolv.conf" | b"/etc/nsswitch.conf" => (&self.mounts.etc, &path[b"/etc".len()..]),
            b"/proc/self/exe" => return Ok(address),
            path if below(path, b"/proc").or(below(path, b"/sys")).is_some() => return errno(libc::ENOENT),
            path => match below(path, HOME.as_bytes()) {
                Some(rest) => (&self.mounts.home, rest),
                None => return Ok(address),
            },
        };
        self.tracee.write(SCRATCH[slot], &[folder.as_os_str().as_bytes(), rest, &[0]].concat());
        Ok(SCRATCH[slot])
    }

    /// Translates a path that the kernel has returned into the path that the guest sees.
    fn seen_path(&self, real: &[u8]) -> Vec<u8> {
        below(real, self.mounts.home.as_os_str().as_bytes())
            .map_or(real.to_vec(), |rest| [HOME.as_bytes(), rest].concat())
    }

    /// Passes the call on to the kernel with translated paths. `paths` are the positions of the arguments that are
    /// paths.
    fn pass_on_paths(&mut self, mut args: Args, paths: &[usize]) -> Answer {
        for (slot, place) in paths.iter().enumerate() {
            args[*place] = self.real_path(args[*place], slot)?;
        }
        self.pass_on(args)
    }

    fn open(&mut self, args: Args, path: usize, flags: i32) -> Answer {
        let kind = match &self.get_path(args[path])?[..] {
            b"/dev/urandom" | b"/dev/random" => Kind::Random,
            b"/dev/stdout" | b"/dev/fd/1" | b"/proc/self/fd/1" => self.files.output(Output::Stdout),
            b"/dev/stderr" | b"/dev/fd/2" | b"/proc/self/fd/2" => self.files.output(Output::Stderr),
            _ => return self.pass_on_paths(args, &[path]),
        };
        self.open_simulated(kind, flags)
    }

    fn put_directory(&mut self, address: u64, len: u64) -> Answer {
        let real_len = self.pass_on([SCRATCH[0], PATH_BYTES_MAX as u64, 0, 0, 0, 0])?;
        let mut path = self.seen_path(&self.peek_all(SCRATCH[0], real_len as usize - 1)?);
        path.push(0);
        if path.len() as u64 > len {
            return errno(libc::ERANGE);
        }
        self.put_bytes(address, &path).and(Ok(path.len() as i64))
    }

    /// Answers `readlink(2)` and `readlinkat(2)`. The buffer and its length are the two arguments after the path.
    fn read_link(&mut self, args: Args, path: usize) -> Answer {
        let mut real = args;
        real[path + 1] = SCRATCH[1];
        real[path + 2] = PATH_BYTES_MAX as u64;
        let real_len = self.pass_on_paths(real, &[path])?;
        let mut target = self.seen_path(&self.peek_all(SCRATCH[1], real_len as usize)?);
        target.truncate(args[path + 2] as usize);
        self.put_bytes(args[path + 1], &target).and(Ok(target.len() as i64))
    }

    fn status_at(&mut self, args: Args) -> Answer {
        match self.files.get(args[0] as i32) {
            Some(file) if args[3] as i32 & libc::AT_EMPTY_PATH != 0 => self.put_status(&file.kind.borrow(), args[2]),
            _ => self.pass_on_paths(args, &[1]).and_then(|_| self.hide_real_status(args[2])),
        }
    }

    /// Writes the `stat` structure of a simulated descriptor (see `stat(2)`).
    pub fn put_status(&mut self, kind: &Kind, address: u64) -> Answer {
        let mut status: libc::stat = zeroed();
        status.st_mode = 0o600
            | match kind {
                Kind::Socket(_) => libc::S_IFSOCK,
                Kind::Pipe(pipe) if pipe.is_socket() => libc::S_IFSOCK,
                Kind::Pipe(_) | Kind::Output(_) => libc::S_IFIFO,
                Kind::Random => libc::S_IFCHR,
                Kind::Counter { .. } | Kind::Timer(_) | Kind::Epoll(_) => 0,
            };
        status.st_nlink = 1;
        status.st_blksize = BLOCK_BYTES;
        self.put(address, status).and(Ok(0))
    }

    /// Rewrites the `stat` structure that the kernel has written at this address, so that it is the same in every run.
    /// A file that was changed during the run gets the start time of the process as its modification time.
    pub fn hide_real_status(&mut self, address: u64) -> Answer {
        let mut status: libc::stat = self.peek(address)?;
        let created = self.mounts.created.duration_since(UNIX_EPOCH).unwrap_or_default();
        if (status.st_mtime, status.st_mtime_nsec) >= (created.as_secs() as i64, created.subsec_nanos().into()) {
            status.st_mtime = self.clock.started_s as i64;
            status.st_mtime_nsec = 0;
        }
        status.st_atime = status.st_mtime;
        status.st_ctime = status.st_mtime;
        status.st_atime_nsec = 0;
        status.st_ctime_nsec = 0;
        status.st_blocks = (status.st_size + 511) / 512;
        status.st_blksize = BLOCK_BYTES;
        if status.st_mode & libc::S_IFMT == libc::S_IFREG {
            self.note(&status.st_size.to_le_bytes());
        }
        self.poke(address, status).and(Ok(0))
    }

    /// Writes the `statfs(2)` result of a file system with 64 GiB, half of which is free.
    pub fn put_file_system(&mut self, address: u64) -> Answer {
        let mut status: libc::statfs = zeroed();
        status.f_type = libc::EXT4_SUPER_MAGIC as _;
        status.f_bsize = BLOCK_BYTES as _;
        status.f_frsize = BLOCK_BYTES as _;
        status.f_blocks = 1 << 24;
        status.f_bfree = 1 << 23;
        status.f_bavail = 1 << 23;
        status.f_namelen = 255;
        self.put(address, status).and(Ok(0))
    }
}
