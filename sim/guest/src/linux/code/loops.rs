//! Finds out whether a thread that makes no system call waits for another one, and where its loop can count rounds.
//!
//! The analysis follows the thread until it is back at its first instruction. A value that differs then is *varying*,
//! and so is each value that the round has computed from it. If no branch and no address depends on a varying value,
//! all further rounds take the same path. The loop can then end only when another thread changes the memory that it
//! reads.
use std::{collections::BTreeMap, collections::BTreeSet, ops::Range};

use iced_x86::{FlowControl, Mnemonic, OpAccess, OpKind, Register};

use super::{
    stepper::{Effects, Stepper, general_registers, is_write},
    stub,
};
use crate::{
    Error,
    linux::tracee::{Registers, Tracee},
};

/// The instructions that a thread was seen to execute.
pub struct Trace {
    path: Vec<Effects>,
    pub kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The loop waits, and a round changes nothing. It makes no difference in which round the thread is stopped.
    Idles,
    /// The loop waits, but a round changes something, such as a counter.
    Counts,
    /// The thread may be computing, or waiting in a way that cannot be proven.
    Unknown,
}

/// The memory that a waiting loop reads or writes, with its contents.
pub struct Watch(Vec<(Range<u64>, Vec<u8>)>);

/// Executes up to `max` instructions. Stops after one round if that proves that the loop waits.
pub fn follow(stepper: &mut Stepper<'_>, max: usize) -> Result<Trace, Error> {
    let first = *stepper.registers;
    let first_vectors = stepper.thread.vector_registers();
    let mut first_bytes = BTreeMap::new();
    let mut path = Vec::new();
    let mut is_complete = true;
    while let Some(effects) = stepper.next().filter(|_| path.len() < max) {
        for range in &effects.writes {
            range.clone().zip(stepper.read(range)).for_each(|(at, byte)| _ = first_bytes.entry(at).or_insert(byte));
        }
        if !stepper.step()? {
            break;
        }
        is_complete &= effects.is_complete;
        path.push(effects);
        if !is_complete || (stepper.registers.rip, stepper.registers.rsp) != (first.rip, first.rsp) {
            continue;
        }
        let mut varying = Varying::between(first, *stepper.registers);
        // Most loops that compute fail this test, which needs no memory.
        if varying.clone().decides_path(&path) {
            continue;
        }
        varying.has_vectors = stepper.thread.vector_registers() != first_vectors;
        for range in ranges(first_bytes.keys().copied()) {
            let now = range.clone().zip(stepper.read(&range));
            varying.bytes.extend(now.filter(|(at, byte)| first_bytes[at] != *byte).map(|(at, _)| at));
        }
        if varying == Varying::default() {
            return Ok(Trace { path, kind: Kind::Idles });
        }
        if !varying.decides_path(&path) {
            return Ok(Trace { path, kind: Kind::Counts });
        }
    }
    Ok(Trace { path, kind: Kind::Unknown })
}

/// Joins ascending addresses into ranges.
fn ranges(addresses: impl Iterator<Item = u64>) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for address in addresses {
        match ranges.last_mut() {
            Some(last) if last.end == address => last.end += 1,
            _ => ranges.push(address..address + 1),
        }
    }
    ranges
}

impl Trace {
    /// Chooses the instruction that is to count the rounds. The choice does not depend on where the trace has begun.
    ///
    /// In a loop that idles, the instruction runs once in a round, so that the thread always stands there in the same
    /// state. In an unknown loop, it runs in each quarter of the trace, so that a rare branch is not taken for the
    /// loop.
    pub fn place(&self) -> Option<u64> {
        let quarter = self.path.len().div_ceil(4).max(1);
        let mut seen: BTreeMap<u64, (usize, u8)> = BTreeMap::new();
        for (index, effects) in self.path.iter().enumerate() {
            let (count, quarters) = seen.entry(effects.instruction.ip()).or_default();
            *count += 1;
            *quarters |= 1 << (index / quarter);
        }
        self.best_place(|address| match self.kind {
            Kind::Idles => seen[&address].0 == 1,
            Kind::Counts => true,
            Kind::Unknown => seen[&address].1 == 0b1111,
        })
    }

    /// Chooses among all instructions, for a loop whose rounds are longer than the trace.
    pub fn any_place(&self) -> Option<u64> {
        self.best_place(|_| true)
    }

    /// Prefers an instruction that a jump can replace, because a breakpoint is ten thousand times slower. Then it
    /// prefers the outermost function, because other code may call the inner ones.
    fn best_place(&self, is_allowed: impl Fn(u64) -> bool) -> Option<u64> {
        let allowed = self.path.iter().filter(|it| stub::can_copy(&it.instruction) && is_allowed(it.instruction.ip()));
        let rank = |it: &&Effects| (!stub::is_jumpable(&it.instruction), !it.stack_pointer, it.instruction.ip());
        allowed.min_by_key(rank).map(|it| it.instruction.ip())
    }

    /// Returns the average number of instructions from one execution of this address to the next.
    pub fn instructions_per_round(&self, place: u64) -> u64 {
        let rounds = self.path.iter().filter(|it| it.instruction.ip() == place).count();
        (self.path.len() / rounds.max(1)).max(1) as u64
    }

    /// Returns the memory whose change may end the loop, or that the loop would then write again.
    pub fn watch(&self, tracee: &Tracee) -> Watch {
        let used = self.path.iter().flat_map(|effects| effects.reads.iter().chain(&effects.writes));
        let used: BTreeSet<_> = used.cloned().flatten().collect();
        Watch(ranges(used.into_iter()).into_iter().map(|range| (range.clone(), tracee.read_range(&range))).collect())
    }
}

impl Watch {
    pub fn has_changed(&self, tracee: &Tracee) -> bool {
        self.0.iter().any(|(range, bytes)| tracee.read_range(range) != *bytes)
    }
}

/// The parts of a thread's state that may differ from round to round.
#[derive(Clone, Default, PartialEq, Eq)]
struct Varying {
    /// One bit for each general register.
    registers: u16,
    /// The flags, as the bits of [`iced_x86::RflagsBits`].
    flags: u32,
    /// All other registers count as one.
    has_vectors: bool,
    bytes: BTreeSet<u64>,
}

impl Varying {
    fn between(mut one: Registers, mut other: Registers) -> Varying {
        /// The flags that instructions read and write. The others belong to the kernel and to debuggers.
        const STATUS_FLAGS: u64 = 0xcd5;
        let flags = if (one.eflags ^ other.eflags) & STATUS_FLAGS == 0 { 0 } else { u32::MAX };
        let pairs = general_registers(&mut one).into_iter().zip(general_registers(&mut other));
        let registers = pairs.enumerate().map(|(number, (one, other))| u16::from(one != other) << number).sum();
        Varying { registers, flags, ..Varying::default() }
    }

    /// Whether a branch or an address of some later round may depend on something varying.
    fn decides_path(mut self, round: &[Effects]) -> bool {
        loop {
            let mut after = self.clone();
            if round.iter().any(|effects| after.pass(effects)) {
                return true;
            }
            after.registers |= self.registers;
            after.flags |= self.flags;
            after.bytes.extend(&self.bytes);
            if after == self {
                return false;
            }
            self = after;
        }
    }

    fn has(&self, register: Register) -> bool {
        match register {
            _ if register.is_gpr() => self.registers & 1 << register.full_register().number() != 0,
            Register::None | Register::RIP | Register::EIP => false,
            _ => self.has_vectors && !register.is_segment_register(),
        }
    }

    /// Marks the results of one instruction. Returns true if its branch or its addresses are varying.
    fn pass(&mut self, effects: &Effects) -> bool {
        let instruction = &effects.instruction;
        let reads_varying =
            effects.registers.iter().any(|it| it.access() != OpAccess::Write && self.has(it.register()))
                || self.flags & instruction.rflags_read() != 0
                || effects.reads.iter().any(|range| self.bytes.range(range.clone()).next().is_some());
        // A division traps for some operands, and so ends the loop.
        let decides = instruction.flow_control() != FlowControl::Next
            || matches!(instruction.mnemonic(), Mnemonic::Div | Mnemonic::Idiv);
        if (reads_varying && decides) || effects.pointers.iter().any(|register| self.has(*register)) {
            return true;
        }
        let names_stack_pointer =
            instruction.op0_kind() == OpKind::Register && instruction.op0_register() == Register::RSP;
        for written in effects.registers.iter().filter(|it| is_write(it.access())).map(|it| it.register()) {
            let bit = if written.is_gpr() { 1 << written.full_register().number() } else { 0 };
            match reads_varying {
                // `push` and `pop` move the stack pointer by the same distance, whatever they transfer.
                _ if written == Register::RSP && instruction.stack_pointer_increment() != 0 && !names_stack_pointer => {
                }
                true if bit == 0 => self.has_vectors = true,
                true => self.registers |= bit,
                // A write to one or two bytes keeps the rest of the register.
                false if written.size() >= 4 => self.registers &= !bit,
                false => {}
            }
        }
        let flags = instruction.rflags_modified();
        self.flags = if reads_varying { self.flags | flags } else { self.flags & !flags };
        for address in effects.writes.iter().cloned().flatten() {
            if reads_varying {
                self.bytes.insert(address);
            } else {
                self.bytes.remove(&address);
            }
        }
        false
    }
}
