//! Builds the code of a *yield point*: an instruction that counts how often it runs, and traps after a number of
//! rounds.
//!
//! The instruction is replaced by a jump to a stub, which counts, executes a copy of the instruction, and jumps back.
//! The stub changes no register, no flag and nothing on the stack.
//!
//! An instruction that is shorter than a jump is replaced by a breakpoint instead. Its stub also has copies of the next
//! instructions, so that a tight loop stays within the stub and reaches the breakpoint only once.
use std::collections::BTreeMap;

use iced_x86::{BlockEncoder, BlockEncoderOptions, Code, FlowControl, Instruction, InstructionBlock};

use super::{INT3, cpu, stepper::decode};
use crate::linux::{
    abi::{Answer, Errno, pack},
    tracee::{PAGE, ROUNDS, SAVED, Tid, Tracee},
};

const JUMP_BYTES: usize = 5;
/// The most instructions that a stub has copies of.
const COPIES_MAX: usize = 32;
/// A jump and an operand reach 2 GiB. This leaves room for the operands of the copies.
const DISTANCE_MAX: u64 = 1 << 30;
/// A page is put only into a gap of this size, because a program may want to fill a small gap that it has made.
const GAP_BYTES_MIN: u64 = 2 << 20;

#[derive(Clone)]
pub struct Stub {
    pub entry: u64,
    /// The address of the `int3` that ends the rounds.
    pub trap: u64,
    /// The addresses of the original instructions, by those of their copies.
    pub originals: BTreeMap<u64, u64>,
}

/// Whether a copy of the instruction does the same as the original.
pub fn can_copy(instruction: &Instruction) -> bool {
    let goes_on = match instruction.flow_control() {
        FlowControl::Next | FlowControl::ConditionalBranch | FlowControl::UnconditionalBranch => true,
        FlowControl::Call => instruction.is_call_near(),
        _ => false,
    };
    goes_on && !instruction.is_string_instruction() && !cpu::needs_patch(instruction)
}

pub fn is_jumpable(instruction: &Instruction) -> bool {
    instruction.len() >= JUMP_BYTES
}

/// Returns the first instruction from this address on that a jump can replace.
pub fn first_jumpable(tracee: &Tracee, address: u64) -> Option<u64> {
    copies(tracee, address).find(is_jumpable).map(|instruction| instruction.ip())
}

fn copies(tracee: &Tracee, address: u64) -> impl Iterator<Item = Instruction> {
    let next = |last: &Instruction| {
        let falls_through = matches!(last.flow_control(), FlowControl::Next | FlowControl::ConditionalBranch);
        falls_through.then(|| decode(tracee, last.next_ip()))
    };
    std::iter::successors(Some(decode(tracee, address)), next).take_while(can_copy).take(COPIES_MAX)
}

/// Maps a page for a stub as near to this address as possible.
pub fn map_page_near(tracee: &Tracee, thread: Tid, address: u64) -> Answer<Option<u64>> {
    let mut pages = Vec::new();
    let mut gap_start = 0;
    for mapping in tracee.mappings() {
        if mapping.range.start - gap_start >= GAP_BYTES_MIN {
            // The stack grows down into its gap, and the heap grows up into another one.
            pages.push(if mapping.name == "[stack]" { gap_start + PAGE } else { mapping.range.start - 2 * PAGE });
        }
        gap_start = mapping.range.end;
    }
    pages.sort_by_key(|page| page.abs_diff(address));
    let protection = (libc::PROT_READ | libc::PROT_EXEC) as u64;
    let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE) as u64;
    for page in pages {
        match tracee.inject(thread, libc::SYS_mmap, [page, PAGE, protection, flags, u64::MAX, 0]) {
            Err(Errno(_)) => {}
            mapped => return mapped.and(Ok(Some(page))),
        }
    }
    Ok(None)
}

impl Stub {
    /// Writes a stub into `page`. Returns it with the bytes that it has copies of, and the bytes that lead to it.
    pub fn install(tracee: &Tracee, thread: Tid, address: u64, page: u64) -> Option<(Stub, Vec<u8>, Vec<u8>)> {
        let mut copies: Vec<_> = copies(tracee, address).collect();
        let is_jump = is_jumpable(copies.first()?) && page.abs_diff(address) < DISTANCE_MAX;
        copies.truncate(if is_jump { 1 } else { COPIES_MAX });
        let original = tracee.read_range(&(address..copies.last()?.next_ip()));
        let (stub, code) = Stub::build(&copies, page)?;
        tracee.patch(thread, page, &code);
        let distance = stub.entry.wrapping_sub(address + JUMP_BYTES as u64) as i32;
        Some((stub, original, if is_jump { pack!(0xe9_u8, distance) } else { vec![INT3] }))
    }

    fn build(copies: &[Instruction], page: u64) -> Option<(Stub, Vec<u8>)> {
        // This is `xchg rax, rcx; mov rax, [SAVED]`.
        let restore = pack!([0x48_u8, 0x91], [0x48_u8, 0xa1], SAVED);
        let trap = [&restore[..], &[INT3]].concat();
        // This is `mov [SAVED], rax; mov rax, [ROUNDS]; lea rax, [rax - 1]; mov [ROUNDS], rax; xchg rax, rcx`.
        let count = pack!(
            [0x48_u8, 0xa3],
            SAVED,
            [0x48_u8, 0xa1],
            ROUNDS,
            0xff40_8d48_u32,
            [0x48_u8, 0xa3],
            ROUNDS,
            0x9148_u16
        );
        // This is `jrcxz trap`, the only conditional jump that needs no flags.
        let branch = pack!(0xe3_u8, -((trap.len() + count.len() + 2) as i8));
        let mut block = as_data(&[count, branch, restore].concat())?;
        // The encoder leads a branch to the instruction that has its target as the address. So a branch to the start of
        // the loop is counted too.
        block[0].set_ip(copies[0].ip());
        let mut originals = vec![None; block.len()];
        for (index, mut copy) in copies.iter().copied().enumerate() {
            let original = copy.ip();
            if copy.is_call_near() {
                block.extend(as_data(&push(copy.next_ip()))?);
                copy = Instruction::with_branch(Code::Jmp_rel32_64, copy.near_branch_target()).ok()?;
            } else if index == 0 {
                copy.set_ip(0);
            }
            originals.resize(block.len(), None);
            originals.push(Some(original));
            block.push(copy);
        }
        block.push(Instruction::with_branch(Code::Jmp_rel32_64, copies.last()?.next_ip()).ok()?);
        let entry = page + trap.len() as u64;
        let options = BlockEncoderOptions::RETURN_NEW_INSTRUCTION_OFFSETS;
        let encoded = BlockEncoder::encode(64, InstructionBlock::new(&block, entry), options).ok()?;
        let moved = encoded.new_instruction_offsets.iter().map(|offset| entry + u64::from(*offset));
        let originals = moved.zip(originals).filter_map(|(copy, original)| Some((copy, original?))).collect();
        Some((Stub { entry, trap: entry - 1, originals }, [trap, encoded.code_buffer].concat()))
    }
}

/// Returns the code that pushes the return address of a call. It must be the original one, by which stacks are unwound.
fn push(address: u64) -> Vec<u8> {
    // This is `push LOW; mov dword ptr [rsp + 4], HIGH`.
    pack!(0x68_u8, address as u32, [0xc7_u8, 0x44, 0x24, 4], (address >> 32) as u32)
}

fn as_data(code: &[u8]) -> Option<Vec<Instruction>> {
    code.chunks(16).map(|chunk| Instruction::with_declare_byte(chunk).ok()).collect()
}
