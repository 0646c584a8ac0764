//! Reads the table of functions that every Go program has, even without symbols. See `pcHeader` in Go's
//! `runtime/symtab.go`.
//!
//! A program whose table has another format still runs. It only lacks switch points, and sees the host's CPU.
use std::ops::Range;

use super::elf::Elf;
use crate::linux::abi::{field, until_zero};

/// kube-apiserver starts with a loop around a `select` of a closed channel. Its rounds differ, so finding it would cost
/// each run some seconds and a second start. A yield point in this function only saves that time.
pub const KNOWN_LOOP: &[u8] = b"runtime.selectgo";
const SECTION: &str = ".gopclntab";
/// The first four bytes of the table since Go 1.18.
const MAGICS: [u32; 2] = [0xffff_fff0, 0xffff_fff1];
/// The runtime is not under test, and the FIPS module compares its own code with a checksum.
const WITHOUT_SWITCHES: [&[u8]; 5] = [b"runtime", b"internal/", b"crypto/", b"go:", b"type:"];
/// The linker aligns each function to this many bytes, and fills the gap before it with `int3`.
const ALIGNMENT: usize = 32;
/// The most bytes that a linker of C puts before the code of Go.
const FOREIGN_BYTES_MAX: u64 = 1 << 20;

pub struct Function<'a> {
    pub range: Range<u64>,
    pub name: &'a [u8],
}

impl Function<'_> {
    /// Whether the function may get a switch point. Functions in assembly have no package in their name.
    pub fn may_switch(&self) -> bool {
        self.name.contains(&b'.') && !WITHOUT_SWITCHES.iter().any(|prefix| self.name.starts_with(prefix))
    }
}

pub fn has_table(elf: &Elf<'_>) -> bool {
    elf.section(SECTION).is_some()
}

/// Returns the functions, or none if this is no Go program whose table is understood.
pub fn functions<'a>(elf: &Elf<'a>) -> Vec<Function<'a>> {
    let read = || {
        let mut functions = relative_functions(elf.section(SECTION)?.1)?;
        let text = start_of_code(elf, &functions)?;
        for Function { range, .. } in &mut functions {
            *range = text + range.start..text + range.end;
        }
        Some(functions)
    };
    read().unwrap_or_default()
}

/// Returns the name of the Go function at this address.
pub fn function_at(elf: &Elf<'_>, address: u64) -> Option<String> {
    let function = functions(elf).into_iter().find(|function| function.range.contains(&address))?;
    Some(String::from_utf8_lossy(function.name).into())
}

/// Returns the functions with their offsets from the start of Go's code.
fn relative_functions(table: &[u8]) -> Option<Vec<Function<'_>>> {
    field(table, 0).ok().filter(|magic| MAGICS.contains(magic))?;
    let [count, _, _, names, .., index]: [usize; 8] = field(table, 8).ok()?;
    let names = table.get(names..)?;
    let index = table.get(index..)?;
    let function = |number: usize| {
        let [start, record, end]: [u32; 3] = field(index, 8 * number).ok()?;
        let name: u32 = field(index, record as usize + 4).ok()?;
        Some(Function { range: start.into()..end.into(), name: until_zero(names.get(name as usize..)?) })
    };
    (0..count).map(function).collect()
}

/// Finds the address at which the gaps before the functions are where the table says. The table has that address only
/// before Go 1.26, and only in a program with fixed addresses.
fn start_of_code(elf: &Elf<'_>, functions: &[Function<'_>]) -> Option<u64> {
    const SAMPLE: usize = 64;
    let sample = functions.get(1..=SAMPLE)?;
    let first = elf.section(".text")?.0.checked_next_multiple_of(ALIGNMENT as u64)?;
    // No sum of an address and an offset of 32 bits may overflow.
    first.checked_add(FOREIGN_BYTES_MAX + (2 << 32))?;
    let fits = |text: &u64| {
        let follows_gap = |function: &&Function<'_>| {
            let start = text + function.range.start;
            matches!(elf.bytes(start - 1..start + 1), Some([super::INT3, byte]) if *byte != super::INT3)
        };
        sample.iter().filter(follows_gap).count() >= SAMPLE * 3 / 4
    };
    (first.max(1)..first + FOREIGN_BYTES_MAX).step_by(ALIGNMENT).find(fits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linux::abi::pack;

    #[test]
    fn a_table_is_read_and_no_damage_to_it_panics() {
        let header = pack!(MAGICS[1], 0_u32, [2_usize, 0, 0, 72, 0, 0, 0, 80]);
        let table = [header, b"a.b\0c\0\0\0".into(), pack!([0_u32, 20, 32, 28, 96], [0_u32, 0, 32, 4])].concat();
        let functions = relative_functions(&table).unwrap();
        let found: Vec<_> = functions.iter().map(|it| (it.range.clone(), it.name, it.may_switch())).collect();
        assert_eq!(found, [(0..32, &b"a.b"[..], true), (32..96, b"c", false)]);
        for bit in 0..table.len() * 8 {
            let mut damaged = table.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(relative_functions(&damaged).is_none_or(|functions| functions.len() <= 3));
            assert!(relative_functions(&table[..bit / 8]).is_none());
        }
    }
}
