//! The clock that a guest reads without a system call. It takes the place of the kernel's vDSO (see `vdso(7)`).
//!
//! Most calls of a program only read the clock, and a traced call costs a thousand times as much as this function.
//!
//! ```text
//! | BASE: a shared object, one page | CLOCK: one page | SCRATCH: arguments that replace those of a call |
//! ```
use std::{arch::global_asm, slice};

const PAGE: u64 = 4096;
pub const BASE: u64 = 0x7e00_0000_0000;
pub const CODE_BYTES: u64 = PAGE;
/// The address of the [`ClockPage`].
pub const CLOCK: u64 = BASE + CODE_BYTES;
/// The addresses of two buffers, each with room for a path of any length.
pub const SCRATCH: [u64; 2] = [CLOCK + PAGE, CLOCK + 3 * PAGE];
pub const BYTES: u64 = 6 * PAGE;
/// The simulated time that one read of the clock, or one system call, takes. Computing takes no simulated time.
pub const STEP_NS: u64 = 1_000;
/// After this many reads of the clock, the next one is a real system call, so that a thread that spins on the clock
/// lets others run.
pub const READS_MAX: u64 = 64;

/// The data that the guest's clock function reads: the monotonic time, the wall time minus the monotonic time, and the
/// number of reads that are left before it must make a real system call.
pub type ClockPage = [u64; 3];

// This implements `clock_gettime(edi, rsi)`. The bit mask selects the clocks from CLOCK_REALTIME (0) to CLOCK_BOOTTIME
// (7), except the CPU-time clocks.
global_asm!(
    ".pushsection .rodata",
    ".globl detcd_guest_clock_begin, detcd_guest_clock_end",
    ".hidden detcd_guest_clock_begin, detcd_guest_clock_end",
    "detcd_guest_clock_begin:",
    "    movabs r8, {clock}",
    "    cmp edi, 7",
    "    ja 4f",
    "    mov eax, 0b11110011",
    "    bt eax, edi",
    "    jnc 4f",
    "    dec qword ptr [r8 + 16]",
    "    js 4f",
    "    add qword ptr [r8], {step}",
    "    mov rax, [r8]",
    "    test edi, edi",
    "    jz 2f",
    "    cmp edi, {coarse}",
    "    jne 3f",
    "2:  add rax, [r8 + 8]",
    "3:  xor edx, edx",
    "    mov ecx, 1000000000",
    "    div rcx",
    "    mov [rsi], rax",
    "    mov [rsi + 8], rdx",
    "    xor eax, eax",
    "    ret",
    "4:  mov eax, {call}",
    "    syscall",
    "    ret",
    "detcd_guest_clock_end:",
    ".popsection",
    clock = const CLOCK,
    step = const STEP_NS,
    coarse = const libc::CLOCK_REALTIME_COARSE,
    call = const libc::SYS_clock_gettime,
);

fn code() -> &'static [u8] {
    unsafe extern "C" {
        static detcd_guest_clock_begin: u8;
        static detcd_guest_clock_end: u8;
    }
    let begin = &raw const detcd_guest_clock_begin;
    let end = &raw const detcd_guest_clock_end;
    // SAFETY: the bytes between the two labels are constant.
    unsafe { slice::from_raw_parts(begin, end.addr() - begin.addr()) }
}

/// Builds an ELF file (see `elf(5)`) with one symbol of one version. It has only what glibc, musl and Go look at.
pub fn image() -> Vec<u8> {
    const HEADERS: u64 = 0x40;
    const DYNAMIC: u64 = 0x100;
    const HASH: u64 = 0x200;
    const SYMBOLS: u64 = 0x240;
    const NAMES: u64 = 0x280;
    const VERSIONS: u64 = 0x2c0;
    const VERSION_OF_SYMBOLS: u64 = 0x2f0;
    const CODE: u64 = 0x300;
    const SYMBOL_BYTES: u64 = 24;
    const NAME: &[u8] = b"\0__vdso_clock_gettime\0LINUX_2.6\0";
    const VERSION_NAME: u64 = 22;
    const VERSION_HASH: u64 = 0x03ae_75f6;
    let mut image = vec![0; CODE_BYTES as usize];
    let mut put = |at: u64, bytes: &[u8]| image[at as usize..][..bytes.len()].copy_from_slice(bytes);
    put(0, b"\x7fELF\x02\x01\x01");
    // The ELF header has the type, machine, version, entry, program headers, no sections, flags, and the sizes and
    // numbers of headers.
    put(
        16,
        &fields(&[(3, 2), (62, 2), (1, 4), (0, 8), (HEADERS, 8), (0, 8), (0, 4), (64, 2), (56, 2), (2, 2), (64, 2)]),
    );
    let segment = |kind: u32, flags: u32, at: u64, len: u64| {
        fields(&[(kind.into(), 4), (flags.into(), 4), (at, 8), (at, 8), (at, 8), (len, 8), (len, 8), (8, 8)])
    };
    let dynamic = [
        [4, HASH],                         // DT_HASH
        [5, NAMES],                        // DT_STRTAB
        [6, SYMBOLS],                      // DT_SYMTAB
        [10, NAME.len() as u64],           // DT_STRSZ
        [11, SYMBOL_BYTES],                // DT_SYMENT
        [0x6fff_fff0, VERSION_OF_SYMBOLS], // DT_VERSYM
        [0x6fff_fffc, VERSIONS],           // DT_VERDEF
        [0x6fff_fffd, 1],                  // DT_VERDEFNUM
        [0, 0],                            // DT_NULL
    ];
    let load = segment(libc::PT_LOAD, libc::PF_R | libc::PF_X, 0, CODE_BYTES);
    put(HEADERS, &[load, segment(libc::PT_DYNAMIC, libc::PF_R, DYNAMIC, size_of_val(&dynamic) as u64)].concat());
    put(DYNAMIC, &dynamic.as_flattened().iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>());
    // The hash table has one bucket and two symbols, of which the first is always empty.
    put(HASH, &fields(&[(1, 4), (2, 4), (1, 4), (0, 4), (0, 4)]));
    // The symbol has a name, the type of a global function, a visibility, an arbitrary section, an address and a size.
    put(SYMBOLS + SYMBOL_BYTES, &fields(&[(1, 4), (0x12, 1), (0, 1), (1, 2), (CODE, 8), (code().len() as u64, 8)]));
    // The version definition has its format, flags, number, one name, the name's hash, the name's offset, and no next
    // version. Then comes that name, with no next name.
    put(
        VERSIONS,
        &fields(&[(1, 2), (0, 2), (2, 2), (1, 2), (VERSION_HASH, 4), (20, 4), (0, 4), (VERSION_NAME, 4), (0, 4)]),
    );
    put(VERSION_OF_SYMBOLS, &fields(&[(0, 2), (2, 2)]));
    put(NAMES, NAME);
    put(CODE, code());
    image
}

/// Encodes each value in little-endian order, with the given number of bytes.
fn fields(values: &[(u64, usize)]) -> Vec<u8> {
    values.iter().flat_map(|(value, bytes)| value.to_le_bytes().into_iter().take(*bytes)).collect()
}
