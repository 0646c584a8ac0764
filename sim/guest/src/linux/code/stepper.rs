//! Executes a thread one instruction at a time, and tells what each instruction reads and writes.
//!
//! A single step costs as much as a system call. It changes nothing that the thread would not have done by itself.
use std::ops::Range;

use iced_x86::{
    Decoder, DecoderOptions, FlowControl, Instruction, InstructionInfoFactory, OpAccess, Register, UsedRegister,
};

use super::Code;
use crate::{
    Error,
    linux::{
        abi::Address,
        tracee::{Registers, Tid, Tracee, is_in_vdso},
    },
};

const INSTRUCTION_BYTES_MAX: usize = 15;

pub struct Stepper<'a> {
    pub tracee: &'a Tracee,
    pub thread: Tid,
    pub registers: &'a mut Registers,
    code: &'a Code,
    factory: InstructionInfoFactory,
}

/// An instruction, with the registers and the memory that it uses at the moment.
pub struct Effects {
    pub instruction: Instruction,
    pub stack_pointer: u64,
    pub registers: Vec<UsedRegister>,
    /// The registers from which the addresses of memory are computed.
    pub pointers: Vec<Register>,
    pub reads: Vec<Range<u64>>,
    pub writes: Vec<Range<u64>>,
    /// False if the instruction uses further memory, as `rep movs` and `xsave` do.
    pub is_complete: bool,
}

impl<'a> Stepper<'a> {
    pub fn new(tracee: &'a Tracee, code: &'a Code, thread: Tid, registers: &'a mut Registers) -> Stepper<'a> {
        Stepper { tracee, thread, registers, code, factory: InstructionInfoFactory::new() }
    }

    /// Describes the next instruction. Returns `None` if it enters the kernel, or is or leads into the simulator's
    /// code.
    pub fn next(&mut self) -> Option<Effects> {
        let instruction = decode(self.tracee, self.registers.rip);
        let is_own = |address: u64| is_in_vdso(address) || self.code.is_in_stub(address);
        let traps = match instruction.flow_control() {
            FlowControl::Interrupt | FlowControl::Exception | FlowControl::XbeginXabortXend => true,
            FlowControl::Call => !instruction.is_call_near(),
            _ => false,
        };
        // `pushf` would save the flag that makes the CPU stop after each instruction.
        let shows_flags = instruction.mnemonic() == iced_x86::Mnemonic::Pushfq;
        if traps || shows_flags || is_own(instruction.ip()) || is_own(instruction.near_branch_target()) {
            return None;
        }
        let info = self.factory.info(&instruction);
        let mut effects = Effects {
            instruction,
            stack_pointer: self.registers.rsp,
            registers: info.used_registers().to_vec(),
            pointers: Vec::new(),
            reads: Vec::new(),
            writes: Vec::new(),
            is_complete: true,
        };
        for memory in info.used_memory().iter().filter(|memory| memory.access() != OpAccess::NoMemAccess) {
            let start = memory.virtual_address(0, |register, _, _| value(self.registers, register));
            let len = memory.memory_size().size() as u64;
            let Some(range) = start.filter(|_| len > 0).and_then(|start| Some(start..start.checked_add(len)?)) else {
                effects.is_complete = false;
                continue;
            };
            effects.pointers.extend([memory.base(), memory.index()]);
            if memory.access() != OpAccess::Write {
                effects.reads.push(range.clone());
            }
            if is_write(memory.access()) {
                effects.writes.push(range);
            }
        }
        Some(effects)
    }

    /// Executes the next instruction. Returns false if it has trapped, which it will do again when the thread goes on.
    pub fn step(&mut self) -> Result<bool, Error> {
        self.tracee.step(self.thread, self.registers)
    }

    /// Returns as many bytes of this range as can be read.
    pub fn read(&self, range: &Range<u64>) -> Vec<u8> {
        self.tracee.read_range(range)
    }
}

pub fn is_write(access: OpAccess) -> bool {
    matches!(access, OpAccess::Write | OpAccess::CondWrite | OpAccess::ReadWrite | OpAccess::ReadCondWrite)
}

/// Decodes the instruction at this address. It is invalid if the memory cannot be read.
pub fn decode(tracee: &Tracee, address: u64) -> Instruction {
    let mut bytes = [0; INSTRUCTION_BYTES_MAX];
    let len = tracee.read(Address(address), &mut bytes);
    decode_bytes(&bytes[..len], address)
}

pub(super) fn decode_bytes(bytes: &[u8], address: u64) -> Instruction {
    Decoder::with_ip(64, bytes, address, DecoderOptions::NONE).decode()
}

/// Returns the general registers in the order of their numbers.
pub(super) fn general_registers(registers: &mut Registers) -> [&mut u64; 16] {
    let Registers { rax, rcx, rdx, rbx, rsp, rbp, rsi, rdi, r8, r9, r10, r11, r12, r13, r14, r15, .. } = registers;
    [rax, rcx, rdx, rbx, rsp, rbp, rsi, rdi, r8, r9, r10, r11, r12, r13, r14, r15]
}

/// Returns the whole general register of which `part` is a part.
pub(super) fn general_register(registers: &mut Registers, part: Register) -> Option<&mut u64> {
    general_registers(registers).into_iter().nth(part.full_register().number()).filter(|_| part.is_gpr())
}

/// Returns what a register contributes to an address.
fn value(registers: &mut Registers, register: Register) -> Option<u64> {
    match register {
        Register::FS => Some(registers.fs_base),
        Register::GS => Some(registers.gs_base),
        _ if register.is_segment_register() => Some(0),
        _ if register.is_gpr64() => general_register(registers, register).copied(),
        _ if register.is_gpr32() => general_register(registers, register).map(|whole| *whole & 0xffff_ffff),
        _ => None,
    }
}
