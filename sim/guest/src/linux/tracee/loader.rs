//! Gives a program the dynamic loader of its machine.
//!
//! The host's kernel opens the loader that a program names, and would take the host's. So it executes a copy of the
//! program that names a descriptor instead. The true name is put back before the first instruction. See `PT_INTERP` in
//! `elf(5)`.
use std::{fs, io, os::unix::fs::FileExt};

use object::{
    LittleEndian,
    elf::{self, FileHeader64, ProgramHeader64},
    pod::{self, Pod},
};

use super::Tracee;

/// The descriptor under which the real process has the loader while it starts.
pub const LOADER_FD: i32 = 2;
const PATH_OF_FD: &[u8; 16] = b"/proc/self/fd/2\0";
const PATH_BYTES_MAX: u64 = 4_096;

/// The place at which a program names its loader.
pub struct LoaderName {
    /// The name, with its final zero.
    bytes: Vec<u8>,
    offset: u64,
    /// The distance from the program's entry point to the name, in memory.
    distance: u64,
}

fn read<T: Pod>(file: &fs::File, offset: u64) -> Option<T> {
    let mut words = [0_u64; 8];
    file.read_exact_at(&mut pod::bytes_of_slice_mut(&mut words)[..size_of::<T>()], offset).ok()?;
    pod::from_bytes(pod::bytes_of_slice(&words)).ok().map(|(value, _)| *value)
}

impl LoaderName {
    /// Returns `None` for a program that is linked statically, or that the host's kernel will refuse.
    pub fn of(program: &fs::File) -> Option<LoaderName> {
        let header: FileHeader64<LittleEndian> = read(program, 0)?;
        let first = header.e_phoff.get(LittleEndian);
        let offsets = (0..u64::from(header.e_phnum.get(LittleEndian)))
            .map(|number| first.saturating_add(number * size_of::<ProgramHeader64<LittleEndian>>() as u64));
        let mut segments = offsets.map_while(|offset| read::<ProgramHeader64<LittleEndian>>(program, offset));
        let segment = segments.find(|segment| segment.p_type.get(LittleEndian) == elf::PT_INTERP)?;
        let offset = segment.p_offset.get(LittleEndian);
        let mut bytes = vec![0; segment.p_filesz.get(LittleEndian).min(PATH_BYTES_MAX) as usize];
        program.read_exact_at(&mut bytes, offset).ok()?;
        let distance = segment.p_vaddr.get(LittleEndian).wrapping_sub(header.e_entry.get(LittleEndian));
        Some(LoaderName { bytes, offset, distance })
    }

    pub fn path(&self) -> &[u8] {
        self.bytes.split(|byte| *byte == 0).next().unwrap_or_default()
    }

    /// Fills an empty file with a copy of the program that takes its loader from [`LOADER_FD`].
    pub fn redirect(&self, program: &fs::File, copy: &fs::File) -> io::Result<()> {
        if self.bytes.len() < PATH_OF_FD.len() {
            return Err(io::Error::from_raw_os_error(libc::ELIBBAD));
        }
        let mut chunk = vec![0; 1 << 18];
        let mut offset = 0;
        while let len @ 1.. = program.read_at(&mut chunk, offset)? {
            copy.write_all_at(&chunk[..len], offset)?;
            offset += len as u64;
        }
        copy.write_all_at(PATH_OF_FD, self.offset)
    }

    /// Puts the true name back into the memory of a process that has started from such a copy.
    pub fn restore(&self, tracee: &Tracee) {
        let addresses = (tracee.entry_point().wrapping_add(self.distance)..).step_by(8);
        for (address, word) in addresses.zip(self.bytes[..PATH_OF_FD.len()].as_chunks().0) {
            tracee.first_thread().patch(address, *word);
        }
    }
}
