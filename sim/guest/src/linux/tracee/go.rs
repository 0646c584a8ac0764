//! Preempts a Go program that spins on a `select`.
//!
//! Threads switch only at system calls and at reads of the clock, because no other point of a real process can be found
//! again in the next run. A loop such as `for { select { case <-closed: ... } }` has neither, and would keep the thread
//! that ends it from ever running. kube-apiserver starts with such a loop. So the first instruction of the runtime's
//! function `selectgo` is replaced by a jump to a few instructions that count, and now and then trap.
use std::{fs, os::unix::fs::FileExt};

use super::{Tracee, ptrace::Registers, vdso};
use crate::linux::abi::{Address, field, pack, until_zero};

const FUNCTION: &[u8] = b"\0runtime.selectgo\0";
/// The function begins with `lea r12, [rsp - FRAME]`, which has these bytes and then four for the frame's size.
const PROLOGUE: [u8; 4] = [0x4c, 0x8d, 0xa4, 0x24];
/// The magic numbers that start Go's function table since Go 1.18 (`pcHeader` in Go's `runtime/symtab.go`).
const MAGICS: [u32; 2] = [0xffff_fff0, 0xffff_fff1];
/// Limits how much of each part of Go's function table is read. This is enough, because runtime functions come first.
const SEARCHED_BYTES: usize = 256 << 10;
/// The distance below the program at which the counting stub is placed. It is within reach of a 32-bit jump.
const STUB_DISTANCE: u64 = 1 << 20;

#[derive(Clone, Copy)]
pub struct Preemption {
    function: u64,
    /// The address after the instruction that traps.
    trap: u64,
}

impl Preemption {
    /// Patches a program that has not yet run. Returns `None` unless it was built with Go 1.18 or later.
    pub fn install(tracee: &Tracee, program: &fs::File) -> Option<Preemption> {
        let function = find_function(tracee, program)?;
        let mut prologue = [0; 8];
        tracee.read(Address(function), &mut prologue);
        if !prologue.starts_with(&PROLOGUE) {
            return None;
        }
        let stub = tracee.mappings().first()?.range.start.checked_sub(STUB_DISTANCE)?;
        let jump = |from: u64, to: u64| Some(pack!(0xe9_u8, i32::try_from(to as i64 - from as i64 - 5).ok()?));
        // The instructions are `movabs r12, SELECTS; dec qword ptr [r12]; js trap`, the prologue, and the jump back.
        let mut code = pack!([0x49_u8, 0xbc], vdso::SELECTS, [0x49_u8, 0xff, 0x0c, 0x24], [0x78_u8, 13], prologue);
        code.extend(jump(stub + code.len() as u64, function + prologue.len() as u64)?);
        code.push(0xcc);
        let thread = tracee.first_thread();
        let protection = (libc::PROT_READ | libc::PROT_EXEC) as u64;
        let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE) as u64;
        tracee.inject(thread, libc::SYS_mmap, [stub, vdso::PAGE, protection, flags, u64::MAX, 0]).ok()?;
        for (start, code) in [(stub, &code), (function, &jump(function, stub)?)] {
            for (address, chunk) in (start..).step_by(8).zip(code.chunks(8)) {
                thread.patch(address, std::array::from_fn(|at| chunk.get(at).copied().unwrap_or(0xcc)));
            }
        }
        Some(Preemption { function, trap: stub + code.len() as u64 })
    }

    /// Returns whether a thread has stopped at the trap. If so, moves it back to the start of the function, where the
    /// Go runtime can handle a signal.
    pub fn rewind(self, registers: &mut Registers) -> bool {
        let has_trapped = registers.rip == self.trap;
        if has_trapped {
            registers.rip = self.function;
        }
        has_trapped
    }
}

/// Returns the address of [`FUNCTION`] in the process.
fn find_function(tracee: &Tracee, program: &fs::File) -> Option<u64> {
    let table = find_section(program, b".gopclntab")?.offset;
    let header = read(program, table, 72);
    if !MAGICS.contains(&field(&header, 0).ok()?) {
        return None;
    }
    let [text, names, .., functions]: [u64; 6] = field(&header, 24).ok()?;
    let names = read(program, table.checked_add(names)?, SEARCHED_BYTES);
    let name = names.windows(FUNCTION.len()).position(|window| window == FUNCTION)? as u32 + 1;
    let functions = table.checked_add(functions)?;
    let index = read(program, functions, SEARCHED_BYTES);
    let first: u32 = field(&index, 4).ok()?;
    let records = read(program, functions.checked_add(first.into())?, 2 * SEARCHED_BYTES);
    let record = |entry| field::<[u32; 2]>(&records, field::<u32>(entry, 4).ok()?.checked_sub(first)? as usize).ok();
    let [offset, _] = index.chunks(8).map_while(record).find(|[_, own]| *own == name)?;
    // The table names the start of the code only before Go 1.26, and only in a program with fixed addresses.
    let text = if text == 0 { find_section(program, b".text")?.address } else { text };
    // Compute the load bias, which is the entry point in the running process minus the entry point in the ELF file.
    let entry = tracee.auxiliary_vector.chunks(16).find(|pair| field(pair, 0) == Ok(libc::AT_ENTRY))?;
    let moved = field::<u64>(entry, 8).ok()?.checked_sub(field(&read(program, 24, 8), 0).ok()?)?;
    text.checked_add(moved + u64::from(offset))
}

struct Section {
    address: u64,
    offset: u64,
}

/// Finds the ELF section whose name ends with `suffix` (see `elf(5)`).
fn find_section(program: &fs::File, suffix: &[u8]) -> Option<Section> {
    const HEADER_BYTES: usize = 64;
    let file_header = read(program, 0, HEADER_BYTES);
    let [count, names_index]: [u16; 2] = field(&file_header, 60).ok()?;
    let headers = read(program, field(&file_header, 40).ok()?, usize::from(count) * HEADER_BYTES);
    let names = read(program, field(&headers, usize::from(names_index) * HEADER_BYTES + 24).ok()?, 4096);
    headers.chunks(HEADER_BYTES).find_map(|header| {
        let name = names.get(field::<u32>(header, 0).ok()? as usize..)?;
        let [address, offset] = field(header, 16).ok()?;
        until_zero(name).ends_with(suffix).then_some(Section { address, offset })
    })
}

fn read(file: &fs::File, offset: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let len = file.read_at(&mut bytes, offset).unwrap_or(0);
    bytes.truncate(len);
    bytes
}
