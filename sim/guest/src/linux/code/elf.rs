//! Reads the segments, the sections and the symbols of a program or a library.
use std::{collections::BTreeMap, fs::File, ops::Range};

use gimli::{BaseAddresses, CieOrFde, EhFrame, EndianSlice, LittleEndian, UnwindSection};
use memmap2::Mmap;
use object::{Object, ObjectSection, ObjectSegment, ObjectSymbol, read::elf::ElfFile64};

/// An ELF file (see `elf(5)`). Its addresses are those that the linker has chosen.
pub struct Elf<'a> {
    file: ElfFile64<'a>,
    /// The loaded segments, as `(address, offset, bytes)`.
    segments: Vec<(u64, u64, &'a [u8])>,
}

impl<'a> Elf<'a> {
    /// Calls `read` with the file, unless it is no ELF file with 64 bits.
    pub fn read<R>(file: &File, read: impl FnOnce(&Elf<'_>) -> R) -> Option<R> {
        // SAFETY: no guest runs while the mapping exists, and a program of the host is replaced rather than changed.
        let bytes = unsafe { Mmap::map(file) }.ok()?;
        let file = ElfFile64::parse(&*bytes).ok()?;
        let segments = file.segments().filter_map(|it| Some((it.address(), it.file_range().0, it.data().ok()?)));
        Some(read(&Elf { segments: segments.collect(), file }))
    }

    /// Returns the address and the bytes of the section whose name ends with `suffix`.
    pub fn section(&self, suffix: &str) -> Option<(u64, &'a [u8])> {
        let section = self.file.sections().find(|section| section.name().is_ok_and(|name| name.ends_with(suffix)))?;
        Some((section.address(), section.data().ok()?))
    }

    pub(super) fn bytes(&self, range: Range<u64>) -> Option<&'a [u8]> {
        self.segments.iter().find_map(|(start, _, bytes)| {
            bytes.get(range.start.checked_sub(*start)? as usize..range.end.checked_sub(*start)? as usize)
        })
    }

    pub(super) fn segments_within(&self, range: Range<u64>) -> impl Iterator<Item = (u64, &'a [u8])> {
        self.segments.iter().filter_map(move |(address, _, bytes)| {
            let start = range.start.max(*address);
            Some((start, self.bytes(start..range.end.min(address.saturating_add(bytes.len() as u64)))?))
        })
    }

    pub(super) fn offset_of(&self, address: u64) -> Option<u64> {
        self.segments.iter().find_map(|(start, offset, bytes)| {
            address.checked_sub(*start).filter(|within| *within < bytes.len() as u64).map(|within| offset + within)
        })
    }

    pub fn address_of(&self, offset: u64) -> Option<u64> {
        self.segments.iter().find_map(|(address, start, bytes)| {
            offset.checked_sub(*start).filter(|within| *within < bytes.len() as u64)?.checked_add(*address)
        })
    }

    /// Returns the table for unwinding stacks, and the addresses to which its pointers are relative.
    pub fn eh_frame(&self) -> Option<(EhFrame<EndianSlice<'a, LittleEndian>>, BaseAddresses)> {
        let (address, bytes) = self.section(".eh_frame")?;
        Some((EhFrame::new(bytes, LittleEndian), BaseAddresses::default().set_eh_frame(address)))
    }

    /// Returns the name of the symbol that covers this address. A stripped library still has those that it exports.
    pub fn symbol(&self, address: u64) -> Option<String> {
        let mut symbols = self.file.symbols().chain(self.file.dynamic_symbols());
        let symbol = symbols.find(|it| address.checked_sub(it.address()).is_some_and(|within| within < it.size()))?;
        symbol.name().ok().map(str::to_owned)
    }

    /// Returns the functions that have an entry in `.eh_frame`.
    pub(super) fn unwound_functions(&self) -> Vec<Range<u64>> {
        let Some((table, bases)) = self.eh_frame() else { return Vec::new() };
        let mut functions = Vec::new();
        let mut headers = BTreeMap::new();
        let mut entries = table.entries(&bases);
        while let Ok(Some(entry)) = entries.next() {
            let CieOrFde::Fde(entry) = entry else { continue };
            let entry = entry.parse(|table, bases, offset| {
                headers.entry(offset.0).or_insert_with(|| table.cie_from_offset(bases, offset)).clone()
            });
            // The entry of the code that returns from a signal handler begins one byte before that code.
            let entry = entry.ok().filter(|entry| entry.len() > 0 && !entry.is_signal_trampoline());
            functions.extend(entry.map(|entry| entry.initial_address()..entry.end_address()));
        }
        functions
    }
}
