//! The run's hash. Two runs with the same hash had the same events, in the same order and at the same simulated times.
//!
//! Each event goes into a rolling hash, with its time. At regular intervals a number from the executor's random
//! generator goes in, too. The executor uses that generator whenever it chooses the next task, so this covers the order
//! in which tasks ran.
//!
//! Hashes of different versions of the simulator cannot be compared. Only the length and the first letter of an event's
//! kind are hashed.
use std::{
    fmt::{Debug, Display},
    fs::File,
    hash::{Hash, Hasher},
    io::{self, BufWriter, Write as _},
};

use detcd_history::Nanos;
use detcd_world::executor;

/// The number of events between two samples of the executor's random generator.
const DRAW_EVENTS: u64 = 1_000;

pub struct RunHash {
    hash: RollingHash,
    events: u64,
    next_draw: u64,
    /// The trace file, which gets a line for each event.
    trace: Option<BufWriter<File>>,
}

impl RunHash {
    pub fn new(trace: Option<File>) -> RunHash {
        let hash = RollingHash::default();
        RunHash { hash, events: 0, next_draw: DRAW_EVENTS, trace: trace.map(BufWriter::new) }
    }

    /// The hash so far, and the number of events in it.
    pub fn value(&self) -> (u64, u64) {
        (self.hash.0, self.events)
    }

    pub fn add<T: Hash + Debug + ?Sized>(&mut self, now: Nanos, kind: &'static str, number: u64, what: &T) {
        self.add_as(now, kind, number, what, &format_args!("{now} {kind} {number} {what:?}"));
    }

    /// Like [`RunHash::add`], but the caller supplies the line that is written to the trace.
    pub fn add_as<T: Hash + ?Sized>(&mut self, now: Nanos, kind: &str, number: u64, what: &T, line: &dyn Display) {
        self.events += 1;
        self.hash.write_u64(now.0);
        self.hash.write_u64(kind.len() as u64 ^ (kind.as_bytes()[0] as u64) << 8 ^ number << 16);
        what.hash(&mut self.hash);
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{line}").expect("the trace file can be written");
        }
        if self.events == self.next_draw {
            self.next_draw += DRAW_EVENTS;
            let draw = executor::random();
            self.add(now, "checkpoint", self.events, &draw);
        }
    }

    pub fn flush_trace(&mut self) -> io::Result<()> {
        self.trace.as_mut().map_or(Ok(()), BufWriter::flush)
    }
}

/// A fast and stable hash: one multiplication for each 8 bytes.
pub struct RollingHash(u64);

impl Default for RollingHash {
    fn default() -> RollingHash {
        RollingHash(0xcbf2_9ce4_8422_2325)
    }
}

impl Hasher for RollingHash {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.write_u64(u64::from_le_bytes(*word)));
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.write_u64(u64::from_le_bytes(last) ^ (bytes.len() as u64) << 56);
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95);
    }
}
