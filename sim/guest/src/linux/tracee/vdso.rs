//! The two pages that the simulator shares with all processes of a machine.
//!
//! The first takes the place of the kernel's vDSO (see `vdso(7)`). Most calls of a program only read the clock, and a
//! traced call costs a thousand times as much as a function. That page also has the stubs with which the simulator
//! makes a process perform real system calls. The second page has the time.
//!
//! ```text
//! | BASE: a shared object, one page | DATA: time, wall offset, reads left, ROUNDS, SAVED, SCRATCH |
//! ```
use std::{
    arch::global_asm,
    fs, io,
    os::{fd::AsRawFd, unix::fs::FileExt},
    ptr,
};

use crate::linux::{
    abi::{pack, padded},
    clock::{Clock, STEP_NS},
};

pub const PAGE: u64 = 4096;
pub const BASE: u64 = 0x7e00_0000_0000;
pub const DATA: u64 = BASE + PAGE;
/// The address of a counter: how many more times the thread may pass a yield point before it is preempted.
pub const ROUNDS: u64 = DATA + 24;
/// The address at which the code of a yield point saves a register.
pub const SAVED: u64 = DATA + 32;
/// The address of a buffer for the arguments of real system calls.
pub const SCRATCH: u64 = DATA + 40;
const SCRATCH_BYTES: usize = 256;
/// After this many reads of the clock, the next one is a system call, so that a thread that spins on the clock lets
/// others run.
pub const READS_MAX: u64 = 64;

/// The offset of the code in the first page. Each function has [`SLOT`] bytes.
const CODE: u64 = 0x400;
const SLOT: u64 = 0x80;
const FUNCTIONS: [&str; 3] = ["__vdso_clock_gettime", "__vdso_gettimeofday", "__vdso_time"];
/// Performs the system call in the registers, and traps. The seccomp filter lets the calls of both stubs pass.
pub const CALL_STUB: u64 = BASE + CODE + 3 * SLOT;
/// Opens the path in [`SCRATCH`] with the flags in `rax`, performs `mmap` on that file, closes it, and traps.
pub const MAP_STUB: u64 = CALL_STUB + SLOT;
const CODE_BYTES: usize = 5 * SLOT as usize;

global_asm!(
    ".pushsection .rodata",
    ".globl detcd_guest_vdso",
    ".hidden detcd_guest_vdso",
    // This advances the clock and loads it into `rax`, or jumps to the label 9 if no reads are left.
    ".macro detcd_guest_tick",
    "    movabs r8, {data}",
    "    dec qword ptr [r8 + 16]",
    "    js 9f",
    "    add qword ptr [r8], {step}",
    "    mov rax, [r8]",
    "    xor edx, edx",
    "    mov ecx, 1000000000",
    ".endm",
    ".macro detcd_guest_fall_back number",
    "9:  mov eax, \\number",
    "    syscall",
    "    ret",
    "    .balign {slot}",
    ".endm",
    ".balign {slot}",
    // This is `clock_gettime(edi, rsi)`. The bit mask selects the clocks from CLOCK_REALTIME (0) to CLOCK_BOOTTIME (7),
    // except the CPU-time clocks.
    "detcd_guest_vdso:",
    "    cmp edi, 7",
    "    ja 9f",
    "    mov eax, 0b11110011",
    "    bt eax, edi",
    "    jnc 9f",
    "    detcd_guest_tick",
    "    test edi, edi",
    "    jz 2f",
    "    cmp edi, {coarse}",
    "    jne 3f",
    "2:  add rax, [r8 + 8]",
    "3:  div rcx",
    "    mov [rsi], rax",
    "    mov [rsi + 8], rdx",
    "    xor eax, eax",
    "    ret",
    "    detcd_guest_fall_back {clock_gettime}",
    // This is `gettimeofday(rdi, rsi)`, for a caller that wants the time and no time zone.
    "    test rdi, rdi",
    "    jz 9f",
    "    test rsi, rsi",
    "    jnz 9f",
    "    detcd_guest_tick",
    "    add rax, [r8 + 8]",
    "    div rcx",
    "    mov [rdi], rax",
    "    mov eax, edx",
    "    xor edx, edx",
    "    mov ecx, 1000",
    "    div ecx",
    "    mov [rdi + 8], rax",
    "    xor eax, eax",
    "    ret",
    "    detcd_guest_fall_back {gettimeofday}",
    // This is `time(rdi)`.
    "    detcd_guest_tick",
    "    add rax, [r8 + 8]",
    "    div rcx",
    "    test rdi, rdi",
    "    jz 2f",
    "    mov [rdi], rax",
    "2:  ret",
    "    detcd_guest_fall_back {time}",
    // This is `CALL_STUB`.
    "    syscall",
    "    int3",
    "    .balign {slot}",
    // This is `MAP_STUB`.
    "    mov r12, rdi",
    "    mov r13, rsi",
    "    movabs rdi, {scratch}",
    "    mov rsi, rax",
    "    mov eax, {open}",
    "    syscall",
    "    mov r8, rax",
    "    mov rdi, r12",
    "    mov rsi, r13",
    "    mov eax, {mmap}",
    "    syscall",
    "    mov r12, rax",
    "    mov rdi, r8",
    "    mov eax, {close}",
    "    syscall",
    "    mov rax, r12",
    "    int3",
    "    .balign {slot}",
    ".popsection",
    data = const DATA,
    scratch = const SCRATCH,
    step = const STEP_NS,
    slot = const SLOT,
    coarse = const libc::CLOCK_REALTIME_COARSE,
    clock_gettime = const libc::SYS_clock_gettime,
    gettimeofday = const libc::SYS_gettimeofday,
    time = const libc::SYS_time,
    open = const libc::SYS_open,
    mmap = const libc::SYS_mmap,
    close = const libc::SYS_close,
);

// SAFETY: the assembly above defines this many constant bytes.
unsafe extern "C" {
    safe static detcd_guest_vdso: [u8; CODE_BYTES];
}

pub fn is_in_vdso(address: u64) -> bool {
    (BASE..DATA).contains(&address)
}

/// The simulator's side of the pages.
pub struct Vdso {
    pub(super) file: fs::File,
    /// The second page. No process runs while the simulator accesses it.
    data: *mut [u64; 4],
}

impl Vdso {
    /// Puts the pages into an empty memory file.
    pub fn new(file: fs::File) -> io::Result<Vdso> {
        file.write_all_at(&padded(&image(), 2 * PAGE as usize), 0)?;
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the host chooses a free address.
        let data = unsafe {
            libc::mmap(ptr::null_mut(), PAGE as _, protection, libc::MAP_SHARED, file.as_raw_fd(), PAGE as _)
        };
        if data == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(Vdso { file, data: data.cast() }) }
    }

    /// Writes the time to the shared page, and resets the budget of clock reads.
    pub fn set_clock(&self, clock: &Clock) {
        // SAFETY: the page is mapped.
        unsafe { self.data.cast::<[u64; 3]>().write_volatile([clock.now_ns, clock.wall_offset_ns, READS_MAX]) };
    }

    pub fn set_rounds(&self, rounds: u64) {
        assert!(rounds > 0, "a yield point traps when the count becomes 0");
        // SAFETY: the page is mapped.
        unsafe { self.data.byte_add((ROUNDS - DATA) as usize).cast::<u64>().write_volatile(rounds) };
    }

    pub fn rounds(&self) -> u64 {
        // SAFETY: the page is mapped.
        unsafe { self.data.read_volatile()[3] }
    }

    /// Returns the monotonic time, which each read by the guest has advanced.
    pub fn now_ns(&self) -> u64 {
        // SAFETY: the page is mapped.
        unsafe { self.data.read_volatile()[0] }
    }

    pub(super) fn set_scratch(&self, bytes: &[u8]) {
        let mut scratch = [0; SCRATCH_BYTES];
        scratch[..bytes.len()].copy_from_slice(bytes);
        // SAFETY: the buffer lies within the page.
        unsafe { self.data.byte_add((SCRATCH - DATA) as usize).cast::<[u8; SCRATCH_BYTES]>().write(scratch) };
    }
}

impl Drop for Vdso {
    fn drop(&mut self) {
        // SAFETY: the page is no longer used.
        unsafe { libc::munmap(self.data.cast(), PAGE as _) };
    }
}

/// Builds an ELF file (see `elf(5)`) whose symbols have one version. It has only what glibc, musl and Go look at.
fn image() -> Vec<u8> {
    const HEADERS: u64 = 0x40;
    const DYNAMIC: u64 = 0x100;
    const HASH: u64 = 0x200;
    const SYMBOLS: u64 = 0x240;
    const NAMES: u64 = 0x300;
    const VERSIONS: u64 = 0x380;
    const VERSION_OF_SYMBOLS: u64 = 0x3c0;
    const SYMBOL_BYTES: u64 = 24;
    const VERSION_HASH: u32 = 0x03ae_75f6;
    let mut image = vec![0; PAGE as usize];
    let mut put = |at: u64, bytes: &[u8]| image[at as usize..][..bytes.len()].copy_from_slice(bytes);
    put(0, b"\x7fELF\x02\x01\x01");
    // The ELF header has the type, machine, version, entry, program headers, no sections, flags, and the sizes and
    // numbers of headers.
    put(16, &pack!(libc::ET_DYN, libc::EM_X86_64, 1_u32, [0, HEADERS, 0], 0_u32, [64_u16, 56, 2, 64]));
    let mut names = String::from("\0LINUX_2.6\0");
    for (number, name) in (0..).zip(FUNCTIONS) {
        // A symbol has a name, the type of a global function, an arbitrary section, an address and a size.
        let symbol = pack!(names.len() as u32, 0x12_u16, 1_u16, [CODE + number * SLOT, SLOT]);
        put(SYMBOLS + (number + 1) * SYMBOL_BYTES, &symbol);
        names.extend([name, "\0"]);
    }
    let dynamic = pack!([
        [4, HASH],                         // DT_HASH
        [5, NAMES],                        // DT_STRTAB
        [6, SYMBOLS],                      // DT_SYMTAB
        [10, names.len() as u64],          // DT_STRSZ
        [11, SYMBOL_BYTES],                // DT_SYMENT
        [0x6fff_fff0, VERSION_OF_SYMBOLS], // DT_VERSYM
        [0x6fff_fffc, VERSIONS],           // DT_VERDEF
        [0x6fff_fffd, 1],                  // DT_VERDEFNUM
        [0, 0],                            // DT_NULL
    ]);
    let segment = |kind: u32, flags: u32, at: u64, len: u64| pack!(kind, flags, [at, at, at, len, len, 8]);
    let load = segment(libc::PT_LOAD, libc::PF_R | libc::PF_X, 0, PAGE);
    put(HEADERS, &[load, segment(libc::PT_DYNAMIC, libc::PF_R, DYNAMIC, dynamic.len() as u64)].concat());
    put(DYNAMIC, &dynamic);
    // The ELF hash table is `[nbucket, nchain]`, one bucket, and the chain array. Symbol 0 is the null symbol, and
    // symbols 1 to 3 form a single chain.
    put(HASH, &pack!([1_u32, 4], 1_u32, [0_u32, 2, 3, 0]));
    // This is an `Elf64_Verdef` (`vd_version`, `vd_flags`, `vd_ndx`, `vd_cnt`, `vd_hash`, `vd_aux`, `vd_next`),
    // followed by its only `Elf64_Verdaux` (`vda_name`, `vda_next`).
    put(VERSIONS, &pack!([1_u16, 0, 2, 1], [VERSION_HASH, 20, 0], [1_u32, 0]));
    put(VERSION_OF_SYMBOLS, &pack!([0_u16, 2, 2, 2]));
    put(NAMES, names.as_bytes());
    put(CODE, &detcd_guest_vdso);
    image
}
