//! Loads a program into a process. See `execve(2)`.
//!
//! All that survives `execve` is held by the simulator. So the real process is simply replaced by a new one.
use std::{
    fs::File,
    io::{self, Read},
    mem,
    path::Path,
    rc::Rc,
    sync::Arc,
};

use super::{
    Kernel,
    process::{Action, Image, Settings, TimerId},
    thread::Thread,
};
use crate::linux::{
    abi::{Answer, Errno, bits_if, ensure, until_zero},
    code::{Binary, Code, Module, cpu},
    fs::{Contents, EXECUTE, Entry, Follow, join, memory_file},
    tracee::{LoaderName, Mapping, Program, Tracee},
};

/// The simulated time that loading a program takes.
const EXEC_NS: u64 = 500_000;
/// The maximum length of a chain of scripts in which each script's `#!` line names the next.
const SCRIPTS_MAX: usize = 5;
/// The part of a file in which its interpreter is named (`BINPRM_BUF_SIZE` in Linux).
const HEAD_BYTES: usize = 256;
const ELF_MAGIC: &[u8] = b"\x7fELF";
const THREAD_NAME_BYTES_MAX: usize = 15;

pub struct Invocation {
    pub entry: Entry,
    /// The path exactly as the caller gave it. For a script, it is passed to the interpreter.
    pub path: Vec<u8>,
    pub args: Vec<Vec<u8>>,
    pub env: Vec<Vec<u8>>,
}

/// What the host's kernel needs to start a program with the loader of an image.
struct Loading {
    name: LoaderName,
    program: Arc<File>,
    loader: Arc<File>,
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
            if head.starts_with(ELF_MAGIC) {
                self.name_mapping(contents, &entry.path());
                let file = contents.executable(&entry.path())?;
                let loading = self.find_loader(&entry, &file, settings)?;
                let program = Program {
                    file: loading.as_ref().map_or(&file, |loading| &loading.program),
                    loader: loading.as_ref().map(|loading| &*loading.loader),
                    args: &args,
                    env: &env,
                    pid: self.pid,
                    uid: settings.user.uid.effective,
                    gid: settings.user.gid.effective,
                    stack_bytes: settings.limits[libc::RLIMIT_STACK as usize].soft,
                    random: &self.draw_bytes(16),
                    capabilities: cpu::cpuid(1, 0)[3],
                };
                let (tracee, registers) = Tracee::launch(&program, self.vdso.clone(), self.control.clone())?;
                loading.iter().for_each(|loading| loading.name.restore(&tracee));
                let code = Rc::new(Kernel::first_code(&tracee, (&file, &entry.path()), loading)?.into());
                let thread = Thread::new(tracee.first_thread(), registers, name);
                return Ok((
                    Image { tracee, code, cpuid_turns: None, path: entry.path(), inode, is_own: true },
                    thread,
                ));
            }
            let interpreter = interpreter_of(&head)?;
            let script = mem::replace(&mut path, interpreter[0].clone());
            args = interpreter.into_iter().chain([script]).chain(args.into_iter().skip(1)).collect();
            self.disk.expose(&path);
            entry = self.resolver_for(settings).resolve(&settings.directory, &path, Follow::Always)?;
        }
        Err(Errno(libc::ELOOP))
    }

    /// Patches the program and its dynamic loader, which the host's kernel has mapped.
    fn first_code(tracee: &Tracee, program: (&Arc<File>, &[u8]), loading: Option<Loading>) -> Answer<Code> {
        let mut code = Code::default();
        let mut mappings = tracee.mappings();
        mappings.retain(|mapping| mapping.is_executable() && mapping.inode != 0);
        let entry = tracee.entry_point();
        let own_inode = mappings.iter().find(|mapping| mapping.range.contains(&entry)).map(|mapping| mapping.inode);
        mappings.sort_by_key(|mapping| Some(mapping.inode) != own_inode);
        for Mapping { range, offset, inode, name, .. } in mappings {
            let (file, path) = match &loading {
                _ if Some(inode) == own_inode => (program.0.clone(), String::from_utf8_lossy(program.1).into()),
                Some(loading) => (loading.loader.clone(), String::from_utf8_lossy(loading.name.path()).into()),
                None => (Arc::new(File::open(&name)?), name),
            };
            code.add_module(
                tracee,
                tracee.first_thread(),
                Module { range, offset, binary: Binary::of(&file), file, path },
            )?;
        }
        Ok(code)
    }

    /// Finds the dynamic loader of a program. Returns `None` if it has none, or if the host's kernel finds the same.
    fn find_loader(&mut self, entry: &Entry, file: &File, settings: &Settings) -> Answer<Option<Loading>> {
        let Some(name) = LoaderName::of(file) else { return Ok(None) };
        let found = self.resolver_for(settings).resolve(&settings.directory, name.path(), Follow::Always);
        if self.disk.image.is_none() {
            return Ok(None);
        }
        let found = found?;
        let inode = found.existing()?;
        let contents = inode.contents().ok_or(Errno(libc::EACCES))?;
        self.name_mapping(contents, &found.path());
        // A file of the image never changes, so its copy is kept.
        let original = entry.existing()?.contents().and_then(Contents::host_path);
        let program = match original.as_ref().and_then(|path| self.redirected.get(path)) {
            Some(copy) => copy.clone(),
            None => Arc::new(memory_file(&entry.path()).and_then(|copy| name.redirect(file, &copy).and(Ok(copy)))?),
        };
        self.redirected.extend(original.map(|path| (path, program.clone())));
        Ok(Some(Loading { name, program, loader: contents.executable(&found.path())? }))
    }

    /// Finds the first program as `execvp(3)` does.
    pub(super) fn find_program(&self, name: &[u8], folders: &[u8], settings: &Settings) -> Answer<Vec<u8>> {
        if name.contains(&b'/') {
            return Ok(name.to_vec());
        }
        let is_program = |path: &Vec<u8>| {
            let inode = self.resolver_for(settings).resolve(&settings.directory, path, Follow::Always);
            let inode = inode.and_then(|entry| entry.existing());
            inode.is_ok_and(|inode| inode.contents().is_some() && settings.user.may(EXECUTE, &inode).is_ok())
        };
        folders.split(|byte| *byte == b':').map(|folder| join(folder, name)).find(is_program).ok_or(Errno(libc::ENOENT))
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

/// Explains why loading a program of the host has failed with this `errno`. The text of the error alone would mislead,
/// because it is often about the interpreter or the loader.
pub(super) fn explain_failure(program: &Path, errno: i32) -> String {
    let mut head = Vec::new();
    // If the file cannot be read, the error's own text is the best explanation.
    let is_read = File::open(program).and_then(|file| file.take(HEAD_BYTES as u64).read_to_end(&mut head)).is_ok();
    let interpreter = interpreter_of(&head).map(|words| String::from_utf8_lossy(&words[0]).into_owned());
    let is_elf = head.starts_with(ELF_MAGIC);
    let why = match (errno, interpreter) {
        (libc::ENOENT, Ok(name)) if name.ends_with('\r') => {
            "its lines end with CRLF, as on Windows; convert them to LF, and turn off git's core.autocrlf".into()
        }
        (libc::ENOENT, Ok(name)) if !name.starts_with('/') => {
            format!("the interpreter {name} in its first line is missing in /machine; give its absolute path")
        }
        (libc::ENOENT, Ok(name)) => format!("the interpreter {name} in its first line is missing; install it"),
        (libc::ENOENT, _) if is_elf => {
            "its dynamic loader is missing; build it on this system, or link it statically".into()
        }
        (libc::EACCES, Ok(name)) => format!("the interpreter {name} in its first line is not an executable file"),
        (libc::ENOEXEC, _) if is_elf => "it is damaged, or is for another processor; build it for x86-64".into(),
        (libc::ENOEXEC, _) if head.starts_with("\u{feff}".as_bytes()) => {
            "it begins with a byte order mark; save it as UTF-8 without one".into()
        }
        (libc::ENOEXEC, Err(_)) if is_read => {
            "it is not a program for Linux; if it is a script, give it a first line such as #!/bin/sh".into()
        }
        _ => io::Error::from_raw_os_error(errno).to_string(),
    };
    format!("{}: {why}", program.display())
}

/// Like [`explain_failure`], for a program of an image.
pub(super) fn explain_failure_in_image(program: &Path, errno: i32) -> String {
    let why = match errno {
        libc::ENOENT => "the image lacks it, or lacks its interpreter or its dynamic loader".into(),
        _ => io::Error::from_raw_os_error(errno).to_string(),
    };
    format!("{}: {why}", program.display())
}
