//! Finds the functions of an ELF file, and the instructions in them that the simulator has to answer.
//!
//! Released programs often have no symbols. But nearly all have the table with which their stacks are unwound: the
//! section `.eh_frame`, or Go's own table. An instruction of x86 can only be recognized by decoding from a known start,
//! so code outside of these tables stays as it is.
use std::{
    collections::BTreeMap,
    fs::File,
    ops::Range,
    os::unix::fs::MetadataExt,
    sync::{Arc, LazyLock},
};

use iced_x86::{Decoder, DecoderOptions};
use memchr::memmem;
use parking_lot::Mutex;

use super::{cpu, elf::Elf, go};

/// What the simulator needs to know about the code of a file. All places are offsets in the file.
#[derive(Default)]
pub struct Binary {
    pub is_go: bool,
    /// The instructions that [`cpu`] answers, with their bytes.
    pub(super) emulated: Vec<(u64, Vec<u8>)>,
    /// The starts of the functions at which threads may be switched, in order.
    pub(super) switch_points: Vec<u64>,
    /// A function that gets a yield point from the start. See [`go::KNOWN_LOOP`].
    pub(super) known_loop: Option<u64>,
}

/// The device, the inode, the size and the time of the last change of a file.
type Identity = (u64, u64, u64, i64, i64);

/// A shell script starts the same programs hundreds of times.
static KNOWN: LazyLock<Mutex<BTreeMap<Identity, Arc<Binary>>>> = LazyLock::new(Mutex::default);

impl Binary {
    /// Examines a file. The result is empty if the file is no ELF file for x86-64.
    pub fn of(file: &File) -> Arc<Binary> {
        let Ok(metadata) = file.metadata() else { return Arc::default() };
        let examine = || Arc::new(Elf::read(file, Binary::examine).unwrap_or_default());
        // A guest can change its own files within one tick of the host's clock. They are in no directory of the host.
        if metadata.nlink() == 0 {
            return examine();
        }
        let identity = (metadata.dev(), metadata.ino(), metadata.size(), metadata.ctime(), metadata.ctime_nsec());
        KNOWN.lock().entry(identity).or_insert_with(examine).clone()
    }

    fn examine(elf: &Elf<'_>) -> Binary {
        let of_go = go::functions(elf);
        let of_others = elf.unwound_functions();
        let candidates = of_go.iter().filter(|function| function.may_switch()).map(|function| &function.range);
        let mut switch_points: Vec<_> =
            candidates.chain(&of_others).filter_map(|range| elf.offset_of(range.start)).collect();
        switch_points.sort_unstable();
        let known_loop = of_go.iter().find(|function| function.name == go::KNOWN_LOOP);
        let mut functions: Vec<_> = of_go.iter().map(|function| function.range.clone()).chain(of_others).collect();
        functions.sort_unstable_by_key(|range| range.start);
        Binary {
            is_go: go::has_table(elf),
            emulated: emulated_instructions(elf, &functions),
            switch_points,
            known_loop: known_loop.and_then(|function| elf.offset_of(function.range.start)),
        }
    }
}

/// Decodes only the functions that contain the bytes of an opcode in question, because decoding all would take seconds.
fn emulated_instructions(elf: &Elf<'_>, functions: &[Range<u64>]) -> Vec<(u64, Vec<u8>)> {
    let Some((first, last)) = functions.first().zip(functions.last()) else { return Vec::new() };
    let mut suspects = Vec::new();
    for (start, bytes) in elf.segments_within(first.start..last.end) {
        let cpuid = memmem::find_iter(bytes, &cpu::CPUID_OPCODE).chain(memmem::find_iter(bytes, &cpu::XGETBV_OPCODE));
        let is_random = |at: &usize| bytes.get(at + 2).is_some_and(|operand| *operand >= cpu::RANDOM_OPERAND_MIN);
        for at in cpuid.chain(memmem::find_iter(bytes, &cpu::RANDOM_OPCODE).filter(is_random)) {
            let address = start + at as u64;
            let index = functions.partition_point(|range| range.start <= address).checked_sub(1);
            suspects.extend(index.filter(|index| functions[*index].contains(&address)));
        }
    }
    suspects.sort_unstable();
    suspects.dedup();
    let mut found = Vec::new();
    for range in suspects.into_iter().map(|index| &functions[index]) {
        let Some(bytes) = elf.bytes(range.clone()) else { continue };
        let instructions = Decoder::with_ip(64, bytes, range.start, DecoderOptions::NONE).into_iter();
        for instruction in instructions.take_while(|it| !it.is_invalid()).filter(cpu::needs_patch) {
            let own = elf.bytes(instruction.ip()..instruction.next_ip()).map(Vec::from);
            found.extend(elf.offset_of(instruction.ip()).zip(own));
        }
    }
    found
}
