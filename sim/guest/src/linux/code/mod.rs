//! The machine code of a real process, and the changes that the simulator makes to it in memory.
//!
//! - `elf` reads a program or a library, and `go` the table of a Go program. `binary` finds the places to patch.
//! - `cpu` answers the instructions whose results would depend on the host's CPU.
//! - `stepper` executes single instructions. `loops` uses it to find out what a loop does.
//! - `stub` builds the code that counts the rounds of a loop.
//!
//! There are three kinds of [`Patch`]. Each replaces the start of one instruction, so a thread that stands at any other
//! instruction is not affected.
mod binary;
pub mod cpu;
mod elf;
pub mod go;
pub mod loops;
mod stepper;
mod stub;

use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    ops::Range,
    sync::Arc,
};

use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};

use self::stub::Stub;
pub use self::{
    binary::Binary,
    elf::Elf,
    stepper::{Stepper, decode},
};
use super::{
    abi::{Address, Answer},
    tracee::{PAGE, Registers, Tid, Tracee},
};

/// The instruction `int3`, which stops the thread with SIGTRAP.
const INT3: u8 = 0xcc;

/// The code of one address space.
#[derive(Clone, Default)]
pub struct Code {
    /// The mapped programs and libraries. The first one is the program. The host does not tell when one is unmapped.
    modules: Vec<Module>,
    patches: BTreeMap<u64, Patch>,
    /// The pages with stubs, including those of patches that are gone.
    stub_pages: Vec<u64>,
    /// The addresses of the patches that have owners.
    owned: Vec<u64>,
    /// The switch points, the oldest first. It is `None` until some were set.
    switch_points: Option<VecDeque<u64>>,
}

/// An executable mapping of a file.
#[derive(Clone)]
pub struct Module {
    pub range: Range<u64>,
    /// The offset in the file at which the mapping starts.
    pub offset: u64,
    pub file: Arc<File>,
    /// The path that the guest sees.
    pub path: String,
    pub binary: Arc<Binary>,
}

#[derive(Clone)]
struct Patch {
    original: Vec<u8>,
    written: Vec<u8>,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    /// A breakpoint on an instruction that [`cpu`] answers.
    Emulated,
    /// A breakpoint that is removed when a thread reaches it. Another thread then gets its turn.
    SwitchPoint,
    /// A jump to a stub, or a breakpoint that stands for such a jump.
    YieldPoint {
        stub: Stub,
        /// A runtime moves and rewrites the code that it has generated. So a patch of such code is in memory only while
        /// one of the threads runs that have spun there. The list is empty for the code of a file.
        owners: Vec<Tid>,
    },
}

/// The reason why a thread has reached one of the simulator's own breakpoints.
pub enum Reached {
    /// The thread stands at this instruction, which [`cpu`] answers.
    Emulated(iced_x86::Instruction),
    SwitchPoint,
    /// The thread stands at the entry of a stub, and can go on.
    Stub,
    /// The thread has used up its rounds, and stands at the yield point.
    YieldPoint,
}

impl Module {
    /// Returns the address of the byte at this offset of the file, if it is mapped.
    fn address_of(&self, offset: u64) -> Option<u64> {
        Some(self.range.start + offset.checked_sub(self.offset)?).filter(|address| self.range.contains(address))
    }
}

impl Code {
    pub fn modules(&self) -> &[Module] {
        &self.modules
    }

    pub fn is_go(&self) -> bool {
        self.modules.first().is_some_and(|program| program.binary.is_go)
    }

    pub fn module_at(&self, address: u64) -> Option<&Module> {
        self.modules.iter().find(|module| module.range.contains(&address))
    }

    /// Takes note of a new private, executable mapping, and patches it.
    pub fn add_module(&mut self, tracee: &Tracee, thread: Tid, module: Module) -> Answer<()> {
        let range = module.range.clone();
        self.forget_modules(|old| old.range.start < range.end && range.start < old.range.end);
        self.patches.retain(|address, _| !range.contains(address));
        for (offset, original) in &module.binary.emulated {
            if let Some(address) = module.address_of(*offset) {
                tracee.patch(thread, address, &[INT3]);
                self.patches
                    .insert(address, Patch { original: original.clone(), written: vec![INT3], kind: Kind::Emulated });
            }
        }
        let known_loop = module.binary.known_loop.and_then(|offset| module.address_of(offset));
        self.modules.push(module);
        if let Some(address) = known_loop.and_then(|function| stub::first_jumpable(tracee, function)) {
            self.add_yield_point(tracee, thread, address)?;
        }
        Ok(())
    }

    /// Makes the instruction at this address count how often it runs. Returns false if that is not possible.
    pub fn add_yield_point(&mut self, tracee: &Tracee, thread: Tid, address: u64) -> Answer<bool> {
        self.remove_switch_point(tracee, thread, address);
        match self.patches.get_mut(&address) {
            Some(patch) if holds(tracee, address, &patch.written) => return Ok(true),
            Some(Patch { original, written, kind: Kind::YieldPoint { owners, .. } })
                if holds(tracee, address, original) =>
            {
                owners.push(thread);
                tracee.patch(thread, address, written);
                return Ok(true);
            }
            _ => {}
        }
        let Some(page) = stub::map_page_near(tracee, thread, address)? else { return Ok(false) };
        let Some((stub, original, written)) = Stub::install(tracee, thread, address, page) else { return Ok(false) };
        let is_generated = self.module_at(address).is_none();
        let owners = Vec::from_iter(is_generated.then_some(thread));
        tracee.patch(thread, address, &written);
        if !holds(tracee, address, &written) {
            return Ok(false);
        }
        self.patches.insert(address, Patch { original, written, kind: Kind::YieldPoint { stub, owners } });
        self.stub_pages.push(page);
        if is_generated && !self.owned.contains(&address) {
            self.owned.push(address);
        }
        Ok(true)
    }

    /// Writes the patches that this thread owns into memory, unless the code has changed since they were made.
    pub fn enter(&self, tracee: &Tracee, thread: Tid) {
        for (address, patch) in
            self.owned_by(thread).filter(|(address, patch)| holds(tracee, *address, &patch.original))
        {
            tracee.patch(thread, address, &patch.written);
        }
    }

    /// Takes the patches that this thread owns out of memory.
    pub fn leave(&self, tracee: &Tracee, thread: Tid) {
        for (address, patch) in self.owned_by(thread) {
            patch.undo(tracee, thread, address);
        }
    }

    fn owned_by(&self, thread: Tid) -> impl Iterator<Item = (u64, &Patch)> {
        let patches = self.owned.iter().filter_map(|address| Some((*address, self.patches.get(address)?)));
        patches.filter(
            move |(_, patch)| matches!(&patch.kind, Kind::YieldPoint { owners, .. } if owners.contains(&thread)),
        )
    }

    /// Calls `act` while the memory has the program's own code at all yield points.
    pub fn without_yield_points<R>(&self, tracee: &Tracee, thread: Tid, act: impl FnOnce() -> R) -> R {
        let mut lifted = Vec::new();
        for (address, patch) in &self.patches {
            if matches!(patch.kind, Kind::YieldPoint { .. }) && patch.undo(tracee, thread, *address) {
                lifted.push((*address, &patch.written));
            }
        }
        let result = act();
        lifted.into_iter().for_each(|(address, written)| tracee.patch(thread, address, written));
        result
    }

    pub fn has_switch_points(&self) -> bool {
        self.switch_points.is_some()
    }

    /// Draws `count` new switch points, and removes the oldest ones beyond `max`.
    pub fn renew_switch_points(&mut self, tracee: &Tracee, thread: Tid, count: usize, max: usize, seed: u64) {
        self.forget_unmapped(tracee);
        let mut random = SplitMix64::seed_from_u64(seed);
        let mut draw = |bound: usize| (random.next_u64() % bound as u64) as usize;
        let mut points = self.switch_points.take().unwrap_or_default();
        points.extend((0..count).filter_map(|_| self.add_switch_point(tracee, thread, &mut draw)));
        let excess = points.len().saturating_sub(max);
        points.drain(..excess).for_each(|address| self.remove_switch_point(tracee, thread, address));
        self.switch_points = Some(points);
    }

    /// Sets a switch point at the start of a function, which `draw` chooses. Returns its address.
    ///
    /// Half of the points go to the program, because its libraries may have far more functions. Half of them go near
    /// the end of the file, where linkers put the code that depends on the rest, as Go does with the package `main`.
    fn add_switch_point(&mut self, tracee: &Tracee, thread: Tid, draw: &mut impl FnMut(usize) -> usize) -> Option<u64> {
        let choices = if draw(2) == 0 { 1 } else { self.modules.len().max(1) };
        let module = self.modules.get(draw(choices))?;
        let starts = &module.binary.switch_points;
        let bits = starts.len().checked_ilog2()? as usize + 1;
        let window = if draw(2) == 0 { starts.len() } else { starts.len().min(2 << draw(bits)) };
        let address = module.address_of(starts[starts.len() - 1 - draw(window)])?;
        let mut original = vec![0];
        if self.patches.contains_key(&address) || tracee.read(Address(address), &mut original) == 0 {
            return None;
        }
        tracee.patch(thread, address, &[INT3]);
        self.patches.insert(address, Patch { original, written: vec![INT3], kind: Kind::SwitchPoint });
        Some(address)
    }

    /// Removes the switch point at this address, if it is still there.
    fn remove_switch_point(&mut self, tracee: &Tracee, thread: Tid, address: u64) {
        if matches!(self.patches.get(&address), Some(Patch { kind: Kind::SwitchPoint, .. })) {
            self.remove(tracee, thread, address);
        }
    }

    /// Forgets the libraries that the process has unmapped, whose addresses may hold data by now.
    fn forget_unmapped(&mut self, tracee: &Tracee) {
        let mappings = tracee.mappings();
        self.forget_modules(|module| {
            !mappings.iter().any(|it| it.range.contains(&module.range.start) && it.is_executable() && it.inode != 0)
        });
    }

    /// The patches of these modules stay known, because a program may have copied its code to the same address. But
    /// they are removed only if a thread reaches them.
    fn forget_modules(&mut self, is_gone: impl Fn(&Module) -> bool) {
        for module in self.modules.extract_if(.., |module| is_gone(module)) {
            self.switch_points.iter_mut().for_each(|points| points.retain(|point| !module.range.contains(point)));
        }
    }

    fn remove(&mut self, tracee: &Tracee, thread: Tid, address: u64) {
        if let Some(patch) = self.patches.remove(&address) {
            patch.undo(tracee, thread, address);
        }
    }

    pub fn is_in_stub(&self, address: u64) -> bool {
        self.stub_pages.contains(&(address - address % PAGE))
    }

    fn stubs(&self) -> impl Iterator<Item = (u64, &Stub)> {
        self.patches.iter().filter_map(|(address, patch)| match &patch.kind {
            Kind::YieldPoint { stub, .. } => Some((*address, stub)),
            _ => None,
        })
    }

    /// Handles a thread that has executed `int3`, and moves it to where it goes on. Returns `None` if that instruction
    /// is the program's own.
    pub fn reach(&mut self, tracee: &Tracee, thread: Tid, registers: &mut Registers) -> Option<Reached> {
        let address = registers.rip.wrapping_sub(1);
        if self.is_in_stub(address) {
            registers.rip = self.stubs().find(|(_, stub)| stub.trap == address)?.0;
            return Some(Reached::YieldPoint);
        }
        let patch = self.patches.get(&address)?;
        registers.rip = address;
        Some(match &patch.kind {
            Kind::Emulated => Reached::Emulated(stepper::decode_bytes(&patch.original, address)),
            Kind::YieldPoint { stub, .. } => {
                registers.rip = stub.entry;
                Reached::Stub
            }
            Kind::SwitchPoint => {
                self.remove(tracee, thread, address);
                Reached::SwitchPoint
            }
        })
    }

    /// If a thread stands at the copy of an instruction in a stub, moves it to the original. A signal handler or a
    /// debugger would not know the copy.
    pub fn leave_stub(&self, registers: &mut Registers) {
        if self.is_in_stub(registers.rip) {
            let original = self.stubs().find_map(|(_, stub)| stub.originals.get(&registers.rip));
            registers.rip = original.copied().unwrap_or(registers.rip);
        }
    }
}

impl Patch {
    /// Puts the original bytes back. Returns false if the memory did not have the patch.
    fn undo(&self, tracee: &Tracee, thread: Tid, address: u64) -> bool {
        let is_there = holds(tracee, address, &self.written);
        if is_there {
            tracee.patch(thread, address, &self.original[..self.written.len()]);
        }
        is_there
    }
}

/// Whether the memory at this address has these bytes.
fn holds(tracee: &Tracee, address: u64, bytes: &[u8]) -> bool {
    let mut found = vec![0; bytes.len()];
    tracee.read(Address(address), &mut found) == bytes.len() && found == bytes
}
