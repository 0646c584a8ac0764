//! Saves a process as a core file (see `core(5)`), which gdb, Delve and py-spy can open.
//!
//! A debugger cannot attach to the real process, because the simulator already traces it. The file also has the ids of
//! threads that the guest sees, which are those in its own data structures.
use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, symlink},
    },
    path::{Path, PathBuf},
};

use crate::linux::{
    abi::{Pid, bits_if, pack, padded},
    code::Module,
    tracee::{Mapping, PAGE, Registers, Tid, Tracee},
};

const NT_PRSTATUS: u32 = 1;
const NT_FPREGSET: u32 = 2;
const NT_PRPSINFO: u32 = 3;
const NT_AUXV: u32 = 6;
const NT_FILE: u32 = 0x4649_4c45;
const HEADER_BYTES: u64 = 64;
const SEGMENT_BYTES: u64 = 56;
/// The registers of x87 and SSE come first in the area of `xsave`.
const FLOAT_BYTES: usize = 512;
const CHUNK_BYTES: u64 = 1 << 20;

pub struct CoreDump<'a> {
    pub tracee: &'a Tracee,
    pub modules: &'a [Module],
    pub pid: Pid,
    pub name: &'a [u8],
    /// The thread that a debugger selects comes first.
    pub threads: Vec<ThreadState>,
    /// The signal that ends the process, or 0.
    pub signal: i32,
}

pub struct ThreadState {
    pub tid: Pid,
    pub real: Tid,
    pub registers: Registers,
}

impl CoreDump<'_> {
    /// Writes `core.PID` into the folder. Returns the commands that open it, one in each line.
    pub fn save(&self, folder: &Path) -> io::Result<String> {
        let core = folder.join(format!("core.{}", self.pid));
        let copies = folder.join(format!("files.{}", self.pid));
        let is_at_own_path = |module: &Module| host_path(module).is_some_and(|path| path == Path::new(&module.path));
        let needs_copies = !self.modules.iter().all(is_at_own_path);
        let paths = self.modules.iter().map(|it| if needs_copies { copy(it, &copies) } else { Ok((&it.path).into()) });
        let paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
        self.write(&File::create(&core)?, &paths)?;
        let quote = |path: &Path| quote(&path.to_string_lossy());
        let files = format!("{} {}", paths.first().map_or(String::new(), |path| quote(path)), quote(&core));
        let options = ["sysroot", "solib-search-path"]
            .map(|option| format!("-iex {} ", self::quote(&format!("set {option} {}", copies.display()))));
        let mut commands = format!("gdb {}{files}\n", bits_if(needs_copies, options.concat()));
        if self.modules.first().is_some_and(|program| program.binary.is_go) {
            commands += &format!("dlv core {files}\n");
        }
        if self.modules.iter().any(|module| file_name(module).trim_start_matches("lib").starts_with("python3")) {
            commands += &format!("py-spy dump --locals --core {}\n", quote(&core));
        }
        Ok(commands)
    }

    fn write(&self, file: &File, paths: &[PathBuf]) -> io::Result<()> {
        let mut mappings = self.tracee.mappings();
        mappings.retain(Mapping::is_readable);
        mappings.truncate(usize::from(u16::MAX) - 2);
        let notes = self.notes(&mappings, paths);
        let count = mappings.len() as u64 + 1;
        let notes_offset = HEADER_BYTES + count * SEGMENT_BYTES;
        let mut headers = [
            padded(b"\x7fELF\x02\x01\x01", 16),
            // These are the type, machine, version, entry, program headers, no sections, flags, and the sizes and
            // numbers of headers.
            pack!(libc::ET_CORE, libc::EM_X86_64, 1_u32, [0, HEADER_BYTES, 0], 0_u32),
            pack!([HEADER_BYTES as u16, SEGMENT_BYTES as u16, count as u16, 0, 0, 0]),
            pack!(libc::PT_NOTE, 0_u32, [notes_offset, 0, 0, notes.len() as u64, 0, 4]),
        ]
        .concat();
        let mut offset = (notes_offset + notes.len() as u64).next_multiple_of(PAGE);
        for mapping in &mappings {
            // A debugger takes code from the program's file, which has none of the simulator's patches.
            let is_code =
                mapping.is_executable() && self.modules.iter().any(|it| it.range.contains(&mapping.range.start));
            let saved = if is_code { 0 } else { self.write_memory(file, mapping, offset)? };
            let flags =
                libc::PF_R | bits_if(mapping.is_writable(), libc::PF_W) | bits_if(mapping.is_executable(), libc::PF_X);
            let len = mapping.range.end - mapping.range.start;
            headers.extend(pack!(libc::PT_LOAD, flags, [offset, mapping.range.start, 0, saved, len, PAGE]));
            offset += saved;
        }
        file.write_all_at(&[headers, notes].concat(), 0)?;
        file.set_len(offset)
    }

    /// Writes a mapping as far as it can be read, with holes for zeros. Returns the number of bytes.
    fn write_memory(&self, file: &File, mapping: &Mapping, offset: u64) -> io::Result<u64> {
        let mut address = mapping.range.start;
        while let bytes @ [_, ..] =
            &self.tracee.read_range(&(address..mapping.range.end.min(address + CHUNK_BYTES)))[..]
        {
            for page in bytes.chunks(PAGE as usize) {
                if page != [0; PAGE as usize] {
                    file.write_all_at(page, offset + address - mapping.range.start)?;
                }
                address += page.len() as u64;
            }
        }
        Ok(address - mapping.range.start)
    }

    /// See `elf_prpsinfo` and `elf_prstatus` in Linux's `include/linux/elfcore.h`.
    fn notes(&self, mappings: &[Mapping], paths: &[PathBuf]) -> Vec<u8> {
        let arguments = self.tracee.proc_file("cmdline").into_iter().map(|byte| byte.max(b' ')).take(79);
        let process =
            [pack!([0_u64; 3], [self.pid, 0, 0, 0]), padded(self.name, 16), padded(&Vec::from_iter(arguments), 80)];
        let mut notes = note(NT_PRPSINFO, &process.concat());
        for ThreadState { tid, real, registers } in &self.threads {
            // SAFETY: the registers are 27 integers without padding.
            let registers: [u64; 27] = unsafe { std::mem::transmute(*registers) };
            let status =
                pack!([self.signal, 0, 0, self.signal], [0_u64; 2], [*tid, 0, 0, 0], [0_u64; 8], registers, 1_u64);
            notes.extend(note(NT_PRSTATUS, &status));
            notes.extend(note(NT_FPREGSET, &real.vector_registers()[..FLOAT_BYTES]));
        }
        notes.extend(note(NT_AUXV, &self.tracee.auxiliary_vector));
        let inode_at = |address: u64| mappings.iter().find(|it| it.range.contains(&address)).map(|it| it.inode);
        let mut ranges = Vec::new();
        let mut names = Vec::new();
        for Mapping { range, offset, inode, .. } in mappings.iter().filter(|mapping| mapping.inode != 0) {
            if let Some(index) = self.modules.iter().position(|module| inode_at(module.range.start) == Some(*inode)) {
                ranges.push(pack!([range.start, range.end, offset / PAGE]));
                names.extend(paths[index].as_os_str().as_encoded_bytes().iter().chain(&[0]));
            }
        }
        [notes, note(NT_FILE, &[pack!([ranges.len() as u64, PAGE]), ranges.concat(), names].concat())].concat()
    }
}

fn note(kind: u32, body: &[u8]) -> Vec<u8> {
    [pack!([5, body.len() as u32, kind], *b"CORE\0\0\0\0"), padded(body, body.len().next_multiple_of(4))].concat()
}

fn descriptor_path(module: &Module) -> PathBuf {
    format!("/proc/self/fd/{}", module.file.as_raw_fd()).into()
}

/// Returns the path of the file on the host, unless it exists only in memory.
fn host_path(module: &Module) -> Option<PathBuf> {
    module.file.metadata().ok().filter(|metadata| metadata.nlink() > 0)?;
    fs::read_link(descriptor_path(module)).ok()
}

fn file_name(module: &Module) -> &str {
    module.path.rsplit('/').next().unwrap_or_default()
}

/// Puts a program or a library into the folder, and returns its absolute path there. gdb looks for a library under the
/// name by which it was loaded, so `libz.so.1.2` also becomes `libz.so.1`.
fn copy(module: &Module, folder: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(folder)?;
    let name = file_name(module);
    let path = std::path::absolute(folder)?.join(name);
    if !path.exists() {
        match host_path(module) {
            Some(original) => symlink(original, &path)?,
            None => drop(fs::copy(descriptor_path(module), &path)?),
        }
    }
    let shorter = name.rmatch_indices('.').map(|(at, _)| &name[..at]).filter(|shorter| shorter.contains(".so"));
    for alias in shorter.map(|shorter| folder.join(shorter)).filter(|alias| !alias.exists()) {
        symlink(name, alias)?;
    }
    Ok(path)
}

fn quote(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), Into::into)
}
