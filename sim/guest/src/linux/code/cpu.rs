//! Answers the instructions whose results would depend on the host's CPU: `cpuid`, `xgetbv`, `rdrand`, `rdseed` and
//! `rdtsc`.
//!
//! Libraries choose their code by `cpuid`, so a guest always sees the same CPU. It is an Intel of the level x86-64-v3
//! with AES, and has no random number generator. A host that lacks one of its features hides that feature too.
use std::{arch::x86_64::__cpuid_count, sync::LazyLock};

use iced_x86::{Instruction, Mnemonic};

use super::stepper::general_register;
use crate::linux::tracee::{Registers, VECTOR_BYTES};

pub(super) const CPUID_OPCODE: [u8; 2] = [0x0f, 0xa2];
pub(super) const XGETBV_OPCODE: [u8; 3] = [0x0f, 0x01, 0xd0];
/// The opcode of `rdrand` and `rdseed`. Other instructions share it, but have a lower byte after it.
pub(super) const RANDOM_OPCODE: [u8; 2] = [0x0f, 0xc7];
pub(super) const RANDOM_OPERAND_MIN: u8 = 0xf0;

const LEAF_MAX: u32 = 0xd;
const EXTENDED: u32 = 0x8000_0000;
/// The family, the model and the stepping of Haswell.
const SIGNATURE: u32 = 0x0003_06f2;
const NAME: &[u8] = b"Simulated CPU";
/// The carry flag, and all flags that `rdrand` changes.
const CARRY: u64 = 1;
const ARITHMETIC_FLAGS: u64 = 0x8d5;

/// The features, as `(leaf, index of the register, names by bit)`. The names are those of `/proc/cpuinfo`.
const FEATURES: [(u32, usize, &str); 5] = [
    (1, 3, "0:fpu 4:tsc 8:cx8 15:cmov 19:clflush 23:mmx 24:fxsr 25:sse 26:sse2"),
    (
        1,
        2,
        "0:pni 1:pclmulqdq 9:ssse3 12:fma 13:cx16 19:sse4_1 20:sse4_2 22:movbe 23:popcnt 25:aes 26:xsave 27:osxsave \
         28:avx 29:f16c",
    ),
    (7, 1, "3:bmi1 5:avx2 8:bmi2"),
    (EXTENDED + 1, 2, "0:lahf_lm 5:abm"),
    (EXTENDED + 1, 3, "11:syscall 20:nx 27:rdtscp 29:lm"),
];

struct Feature {
    leaf: u32,
    register: usize,
    bit: u32,
    name: &'static str,
}

static SHOWN: LazyLock<Vec<Feature>> = LazyLock::new(|| {
    let mut features = Vec::new();
    for (leaf, register, names) in FEATURES {
        let host = __cpuid_count(leaf, 0);
        let has_leaf = __cpuid_count(leaf & EXTENDED, 0).eax >= leaf;
        let bits = if has_leaf { [host.eax, host.ebx, host.ecx, host.edx][register] } else { 0 };
        for (bit, name) in names.split(' ').filter_map(|entry| entry.split_once(':')) {
            let bit = 1 << bit.parse::<u32>().expect("the table has numbers");
            features.extend((bits & bit != 0).then_some(Feature { leaf, register, bit, name }));
        }
    }
    features
});

/// Returns the names of the features that a guest sees, separated by spaces.
pub fn features() -> String {
    Vec::from_iter(SHOWN.iter().map(|feature| feature.name)).join(" ")
}

/// Returns `eax`, `ebx`, `ecx` and `edx`. See CPUID in Intel's Software Developer's Manual, volume 2A.
pub fn cpuid(leaf: u32, subleaf: u32) -> [u32; 4] {
    let text = |bytes: &[u8], word: usize| {
        u32::from_le_bytes(std::array::from_fn(|at| bytes.get(4 * word + at).copied().unwrap_or(0)))
    };
    // A cache has a type, a level, and lines of 64 bytes in 8 ways.
    let cache = |kind: u32, level: u32, kib: u32| [kind | level << 5 | 1 << 8, 7 << 22 | 63, kib * 2 - 1, 0];
    let mut registers = match (leaf, subleaf) {
        (0, _) => [LEAF_MAX, text(b"Genu", 0), text(b"ntel", 0), text(b"ineI", 0)],
        (1, _) => [SIGNATURE, 1 << 16 | 8 << 8, 0, 0],
        // These describe the same caches as leaf 4, which saves glibc a hundred questions at each start.
        (2, _) => [0x7d30_2c01, 0xd8, 0, 0],
        (4, 0) => cache(1, 1, 32),
        (4, 1) => cache(2, 1, 32),
        (4, 2) => cache(3, 2, 2 << 10),
        (4, 3) => cache(3, 3, 4 << 10),
        // `xsave` still saves the real registers, so its area has room for those of AVX-512.
        (0xd, 0) => [0b111, VECTOR_BYTES as u32, VECTOR_BYTES as u32, 0],
        (0xd, 2) => [256, 576, 0, 0],
        (EXTENDED, _) => [EXTENDED + 8, 0, 0, 0],
        (0x8000_0002..=0x8000_0004, _) => std::array::from_fn(|at| text(NAME, 4 * (leaf - 0x8000_0002) as usize + at)),
        (0x8000_0008, _) => [48 << 8 | 46, 0, 0, 0],
        _ => [0; 4],
    };
    for feature in SHOWN.iter().filter(|feature| feature.leaf == leaf && (leaf != 7 || subleaf == 0)) {
        registers[feature.register] |= feature.bit;
    }
    registers
}

/// Whether the instruction has to be replaced by a breakpoint. `rdtsc` need not, because every CPU can trap it.
pub(super) fn needs_patch(instruction: &Instruction) -> bool {
    matches!(instruction.mnemonic(), Mnemonic::Cpuid | Mnemonic::Xgetbv | Mnemonic::Rdrand | Mnemonic::Rdseed)
}

/// Executes an instruction that has trapped. The time-stamp counter counts nanoseconds. Returns false if this module
/// does not answer the instruction.
pub fn emulate(
    instruction: &Instruction,
    registers: &mut Registers,
    now_ns: u64,
    random: impl FnOnce() -> u64,
) -> bool {
    match instruction.mnemonic() {
        Mnemonic::Cpuid => {
            [registers.rax, registers.rbx, registers.rcx, registers.rdx] =
                cpuid(registers.rax as u32, registers.rcx as u32).map(u64::from);
        }
        Mnemonic::Xgetbv => {
            // The bits stand for the registers of x87, SSE and AVX.
            registers.rax = if SHOWN.iter().any(|feature| feature.name == "avx") { 0b111 } else { 0b11 };
            registers.rdx = 0;
        }
        mnemonic @ (Mnemonic::Rdtsc | Mnemonic::Rdtscp) => {
            registers.rax = now_ns & 0xffff_ffff;
            registers.rdx = now_ns >> 32;
            if mnemonic == Mnemonic::Rdtscp {
                registers.rcx = 0;
            }
        }
        Mnemonic::Rdrand | Mnemonic::Rdseed => {
            let target = instruction.op0_register();
            let Some(register) = general_register(registers, target) else { return false };
            *register = match target.size() {
                2 => *register & !0xffff | random() & 0xffff,
                4 => random() & 0xffff_ffff,
                _ => random(),
            };
            registers.eflags = registers.eflags & !ARITHMETIC_FLAGS | CARRY;
        }
        _ => return false,
    }
    registers.rip = instruction.next_ip();
    true
}
