//! Loads a program into a process. See `execve(2)`.
//!
//! All that survives `execve` is held by the simulator. So the real process is simply replaced by a new one.
use std::mem;

use super::{
    Kernel,
    process::{Action, Image, Settings, TimerId},
    thread::Thread,
};
use crate::linux::{
    abi::{Answer, Errno, bits_if, ensure, until_zero},
    fs::{EXECUTE, Entry, Follow},
    tracee::{Program, Tracee},
};

/// The simulated time that loading a program takes.
const EXEC_NS: u64 = 500_000;
/// The maximum length of a chain of scripts in which each script's `#!` line names the next.
const SCRIPTS_MAX: usize = 5;
/// The part of a file in which its interpreter is named (`BINPRM_BUF_SIZE` in Linux).
const HEAD_BYTES: usize = 256;
const THREAD_NAME_BYTES_MAX: usize = 15;

pub struct Invocation {
    pub entry: Entry,
    /// The path exactly as the caller gave it. For a script, it is passed to the interpreter.
    pub path: Vec<u8>,
    pub args: Vec<Vec<u8>>,
    pub env: Vec<Vec<u8>>,
}

impl Kernel {
    /// Replaces the program of the current process. The current thread becomes its first and only one.
    pub fn execute(&mut self, invocation: Invocation) -> Answer<()> {
        let (image, mut thread) = self.load(invocation, &self.process().settings.clone())?;
        thread.blocked = self.thread().blocked;
        thread.pending = mem::take(&mut self.thread_mut().pending);
        self.release_memory();
        self.close_all(|_, descriptor| descriptor.closes_on_exec);
        self.tid = self.pid;
        let process = self.process_mut();
        process.image = image;
        process.threads = [(process.identity.pid, Box::new(thread))].into();
        process.timers.retain(|id, _| matches!(id, TimerId::Interval(_)));
        let Settings { actions, user, .. } = &mut process.settings;
        user.has_dropped_capabilities = false;
        user.uid.saved = user.uid.effective;
        user.gid.saved = user.gid.effective;
        for action in actions {
            *action = Action { handler: bits_if(action.is_ignore(), action.handler), ..Action::default() };
        }
        self.spend(EXEC_NS);
        Ok(())
    }

    /// Starts the real process for a program or a script.
    pub(super) fn load(&mut self, invocation: Invocation, settings: &Settings) -> Answer<(Image, Thread)> {
        let Invocation { mut entry, mut path, mut args, env } = invocation;
        let mut name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default().to_vec();
        name.truncate(THREAD_NAME_BYTES_MAX);
        for _ in 0..=SCRIPTS_MAX {
            let inode = entry.existing()?;
            settings.user.may(EXECUTE, &inode)?;
            let contents = inode.contents().ok_or(Errno(libc::EACCES))?;
            let head = contents.read(0, HEAD_BYTES)?;
            if head.starts_with(b"\x7fELF") {
                self.name_mapping(contents, &entry.path());
                let program = Program {
                    file: &*contents.executable(&entry.path())?,
                    args: &args,
                    env: &env,
                    pid: self.pid,
                    uid: settings.user.uid.effective,
                    gid: settings.user.gid.effective,
                    stack_bytes: settings.limits[libc::RLIMIT_STACK as usize].soft,
                    random: &self.draw_bytes(16),
                };
                let (tracee, registers) = Tracee::launch(&program, self.vdso.clone(), self.control.clone())?;
                let thread = Thread::new(tracee.first_thread(), registers, name);
                return Ok((Image { tracee, path: entry.path(), inode, is_own: true }, thread));
            }
            let interpreter = interpreter_of(&head)?;
            let script = mem::replace(&mut path, interpreter[0].clone());
            args = interpreter.into_iter().chain([script]).chain(args.into_iter().skip(1)).collect();
            self.disk.expose(&path);
            entry = self.resolver_for(settings).resolve(&settings.directory, &path, Follow::Always)?;
        }
        Err(Errno(libc::ELOOP))
    }
}

/// Returns the interpreter that the first line of a script names, and the rest of that line if there is any.
fn interpreter_of(head: &[u8]) -> Answer<Vec<Vec<u8>>> {
    let line = until_zero(head).split(|byte| *byte == b'\n').next().and_then(|line| line.strip_prefix(b"#!"));
    let line = line.unwrap_or_default().trim_ascii_start();
    ensure(!line.is_empty(), libc::ENOEXEC)?;
    let (interpreter, rest) = line.split_at(line.iter().position(|byte| b" \t".contains(byte)).unwrap_or(line.len()));
    Ok([interpreter, rest.trim_ascii()].into_iter().filter(|word| !word.is_empty()).map(Vec::from).collect())
}
