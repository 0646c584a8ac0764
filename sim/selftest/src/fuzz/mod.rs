//! Gives damaged input to the readers of files and messages. A reader may refuse it, but must not panic, hang or need
//! much memory.
//!
//! Each input is a valid sample with some random changes, and depends only on the seed and its number. Where a format
//! has checksums, half of the inputs get valid checksums, so that they reach the code after the checksum verification.
//!
//! This module uses no other part of this crate.
mod backend;
mod log;
mod mutate;
mod peers;
mod recordings;
mod requests;
mod texts;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::LazyLock,
};

use detcd_sim_core::monitor::memory;
use detcd_world::seed::{Draw, Seed};

/// A reader may allocate this many bytes, plus [`MEMORY_FACTOR`] for each byte of its input. The base is this large
/// because raft-rs's protobuf decoder reserves up to 10 MB based on a length field, even if the data is not there.
pub const MEMORY_BASE_BYTES: usize = 12 << 20;
pub const MEMORY_FACTOR: usize = 400;

pub struct Reader {
    pub name: &'static str,
    /// Valid inputs.
    samples: LazyLock<Vec<Vec<u8>>>,
    /// Turns a sample into a damaged input.
    damage: fn(&[u8], &mut Draw) -> Vec<u8>,
    /// Reads an input, and returns whether it is accepted.
    read: fn(&[u8]) -> bool,
    /// Makes inputs that exceed the reader's limits of size and nesting.
    excesses: fn() -> Vec<Vec<u8>>,
}

pub static READERS: [&Reader; 8] = [
    &log::SEGMENT,
    &log::SNAP,
    &backend::BACKEND,
    &peers::MESSAGE,
    &requests::GATEWAY,
    &texts::SCENARIO,
    &texts::HISTORY,
    &recordings::RECORDING,
];

/// The result of giving one input to a reader.
pub struct Reading {
    pub is_accepted: bool,
    pub memory_bytes: usize,
}

impl Reader {
    pub fn input(&self, seed: u64, number: u64) -> Vec<u8> {
        let mut draw = Seed(seed).child(self.name, number).draws();
        let sample = &self.samples[draw.below(self.samples.len() as u64) as usize];
        (self.damage)(sample, &mut draw)
    }

    /// Gives one input to the reader. The error says what is wrong with the reader.
    pub fn try_input(&self, input: &[u8]) -> Result<Reading, String> {
        let (read, memory_bytes) = memory::peak_during(|| catch_unwind(AssertUnwindSafe(|| (self.read)(input))));
        let is_accepted = read.map_err(|_| "it panics")?;
        if memory_bytes > MEMORY_BASE_BYTES + MEMORY_FACTOR * input.len() {
            return Err(format!("it needs {memory_bytes} bytes of memory for {} bytes of input", input.len()));
        }
        Ok(Reading { is_accepted, memory_bytes })
    }

    /// Checks that the reader accepts each sample, and refuses each excessive input while using little more memory than
    /// the input's own size.
    pub fn try_limits(&self) -> Result<(), String> {
        if let Some(at) = self.samples.iter().position(|sample| !(self.read)(sample)) {
            return Err(format!("it refuses sample {at}"));
        }
        for (at, excess) in (self.excesses)().iter().enumerate() {
            let Reading { is_accepted, memory_bytes } = self.try_input(excess)?;
            if is_accepted || memory_bytes > MEMORY_BASE_BYTES + 40 * excess.len().min(1 << 20) + 2 * excess.len() {
                return Err(format!("it does not refuse excess {at} at once: it needs {memory_bytes} bytes of memory"));
            }
        }
        Ok(())
    }
}

/// A nesting depth that would overflow the stack of a recursive reader.
const DEPTH: usize = 20_000;

fn nested(before: &str, open: &str, close: &str, after: &str) -> Vec<u8> {
    [before, &open.repeat(DEPTH), &close.repeat(DEPTH), after].concat().into_bytes()
}
