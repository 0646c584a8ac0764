//! Preempts a Go program that spins while it waits for another thread.
//!
//! Threads switch only at system calls and at reads of the clock, because no other point of a real process can be found
//! again in the next run. A loop that has neither would keep the thread that ends it from ever running. Two such loops
//! occur in ordinary programs:
//! - `for { select { case <-closed: ... } }`, with which kube-apiserver starts.
//! - The runtime's `bgsweep`, while another thread has not finished sweeping a span of the heap.
//!
//! Each of them calls a function of the runtime in every round. The start of that function is replaced by a jump to a
//! few instructions that count, and now and then trap.
use std::{fs, os::unix::fs::FileExt};

use object::{
    LittleEndian as LE,
    elf::{FileHeader64, SectionHeader64},
    pod,
};

use super::{Tracee, ptrace::Registers, vdso};
use crate::linux::abi::{Address, field, pack, until_zero};

const FUNCTIONS: [&str; 2] = ["runtime.selectgo", "runtime.freeSomeWbufs"];
/// A function with a large frame begins with `lea r12, [rsp - FRAME]`, which has these bytes and four for the size.
const LARGE_PROLOGUE: [u8; 4] = [0x4c, 0x8d, 0xa4, 0x24];
/// Other functions begin with `cmp rsp, [r14 + 16]; jbe grow_stack`, which has these bytes and four for the distance.
const SMALL_PROLOGUE: [u8; 6] = [0x49, 0x3b, 0x66, 0x10, 0x0f, 0x86];
/// The magic numbers that start Go's function table since Go 1.18 (`pcHeader` in Go's `runtime/symtab.go`).
const MAGICS: [u32; 2] = [0xffff_fff0, 0xffff_fff1];
/// Limits how much of each part of Go's function table is read. This is enough, because runtime functions come first.
const SEARCHED_BYTES: usize = 256 << 10;
/// The distance below the program at which the counting stubs are placed. It is within reach of a 32-bit jump.
const STUB_DISTANCE: u64 = 1 << 20;
const STUB_BYTES_MAX: u64 = 64;

#[derive(Clone, Copy)]
pub struct Preemption([Option<Patch>; FUNCTIONS.len()]);

#[derive(Clone, Copy)]
struct Patch {
    function: u64,
    /// The address after the instruction that traps.
    trap: u64,
}

impl Preemption {
    /// Patches a program that has not yet run. Returns `None` unless it was built with Go 1.18 or later.
    pub fn install(tracee: &Tracee, program: &fs::File) -> Option<Preemption> {
        let functions = FUNCTIONS.map(|name| find_function(tracee, program, name));
        functions.iter().flatten().next()?;
        let page = tracee.mappings().first()?.range.start.checked_sub(STUB_DISTANCE)?;
        let protection = (libc::PROT_READ | libc::PROT_EXEC) as u64;
        let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE) as u64;
        tracee
            .inject(tracee.first_thread(), libc::SYS_mmap, [page, vdso::PAGE, protection, flags, u64::MAX, 0])
            .ok()?;
        let patch = |index: usize| Patch::install(tracee, functions[index]?, page + index as u64 * STUB_BYTES_MAX);
        Some(Preemption(std::array::from_fn(patch)))
    }

    /// Returns whether a thread has stopped at a trap. If so, moves it back to the start of the function, where the Go
    /// runtime can handle a signal.
    pub fn rewind(self, registers: &mut Registers) -> bool {
        let patch = self.0.into_iter().flatten().find(|patch| patch.trap == registers.rip);
        patch.inspect(|patch| registers.rip = patch.function).is_some()
    }
}

impl Patch {
    /// Writes the counting instructions to the address `stub`. Returns `None` if the function's prologue is unknown.
    fn install(tracee: &Tracee, function: u64, stub: u64) -> Option<Patch> {
        const JUMP_BYTES: usize = 5;
        let mut start = [0; SMALL_PROLOGUE.len() + 4];
        tracee.read(Address(function), &mut start);
        let known = [&LARGE_PROLOGUE[..], &SMALL_PROLOGUE].into_iter().find(|known| start.starts_with(known))?;
        let len = known.len() + 4;
        // The instructions are `movabs r12, SPINS; dec qword ptr [r12]; js trap`, the prologue, and the jump back.
        let mut code =
            pack!([0x49_u8, 0xbc], vdso::SPINS, [0x49_u8, 0xff, 0x0c, 0x24], 0x78_u8, (len + JUMP_BYTES) as u8);
        let moved = i32::try_from(function as i64 - (stub + code.len() as u64) as i64).ok()?;
        let operand: i32 = field(&start, known.len()).ok()?;
        code.extend(known);
        code.extend(pack!(if known == SMALL_PROLOGUE { operand.checked_add(moved)? } else { operand }));
        let jump =
            |from: u64, to: u64| Some(pack!(0xe9_u8, i32::try_from(to as i64 - from as i64 - JUMP_BYTES as i64).ok()?));
        code.extend(jump(stub + code.len() as u64, function + len as u64)?);
        code.push(0xcc);
        for (start, code) in [(stub, &code), (function, &jump(function, stub)?)] {
            for (address, chunk) in (start..).step_by(8).zip(code.chunks(8)) {
                tracee.first_thread().patch(address, std::array::from_fn(|at| chunk.get(at).copied().unwrap_or(0xcc)));
            }
        }
        Some(Patch { function, trap: stub + code.len() as u64 })
    }
}

/// Returns the address of the function with this name in the process.
fn find_function(tracee: &Tracee, program: &fs::File, name: &str) -> Option<u64> {
    let table = find_section(program, b".gopclntab")?.sh_offset.get(LE);
    let header = read(program, table, 72);
    if !MAGICS.contains(&field(&header, 0).ok()?) {
        return None;
    }
    let [text, names, .., functions]: [u64; 6] = field(&header, 24).ok()?;
    let names = read(program, table.checked_add(names)?, SEARCHED_BYTES);
    let name = format!("\0{name}\0").into_bytes();
    let name = names.windows(name.len()).position(|window| window == name)? as u32 + 1;
    let functions = table.checked_add(functions)?;
    let index = read(program, functions, SEARCHED_BYTES);
    let first: u32 = field(&index, 4).ok()?;
    let records = read(program, functions.checked_add(first.into())?, 2 * SEARCHED_BYTES);
    let record = |entry| field::<[u32; 2]>(&records, field::<u32>(entry, 4).ok()?.checked_sub(first)? as usize).ok();
    let [offset, _] = index.chunks(8).map_while(record).find(|[_, own]| *own == name)?;
    // The table names the start of the code only before Go 1.26, and only in a program with fixed addresses.
    let text = if text == 0 { find_section(program, b".text")?.sh_addr.get(LE) } else { text };
    // Compute the load bias, which is the entry point in the running process minus the entry point in the ELF file.
    let entry = tracee.auxiliary_vector.chunks(16).find(|pair| field(pair, 0) == Ok(libc::AT_ENTRY))?;
    let moved = field::<u64>(entry, 8).ok()?.checked_sub(file_header(program)?.e_entry.get(LE))?;
    text.checked_add(moved + u64::from(offset))
}

fn file_header(program: &fs::File) -> Option<FileHeader64<LE>> {
    pod::from_bytes(&read(program, 0, size_of::<FileHeader64<LE>>())).ok().map(|(header, _)| *header)
}

/// Finds the ELF section whose name ends with `suffix` (see `elf(5)`). Only the headers and the names are read, because
/// a program can have hundreds of megabytes.
fn find_section(program: &fs::File, suffix: &[u8]) -> Option<SectionHeader64<LE>> {
    const NAMES_BYTES_MAX: usize = 4096;
    let file = file_header(program)?;
    let len = usize::from(file.e_shnum.get(LE)) * size_of::<SectionHeader64<LE>>();
    let headers = read(program, file.e_shoff.get(LE), len);
    let sections: &[SectionHeader64<LE>] = pod::slice_from_all_bytes(&headers).ok()?;
    let names = sections.get(usize::from(file.e_shstrndx.get(LE).0))?;
    let names = read(program, names.sh_offset.get(LE), NAMES_BYTES_MAX);
    sections.iter().copied().find(|section| {
        names.get(section.sh_name.get(LE) as usize..).is_some_and(|name| until_zero(name).ends_with(suffix))
    })
}

fn read(file: &fs::File, offset: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let len = file.read_at(&mut bytes, offset).unwrap_or(0);
    bytes.truncate(len);
    bytes
}
