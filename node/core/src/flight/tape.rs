//! The tape: a bounded in-memory buffer of a replica's most recent inputs.
//!
//! The tape has two segments. Each holds a clone of the replica and the inputs that followed. When the newer segment
//! reaches half of the tape's size limit or time limit, the older one is dropped. A clone shares its records with the
//! replica, and is encoded only when a recording is written.
use core::time::Duration;
use std::{mem::take, sync::Arc};

use super::{Cause, FIRST_WORDS, FORMAT, Header, Mark, save_input, save_mark, save_time};
use crate::{
    consensus::Message,
    image::{Image, Mask, Sink, Writer},
    replica::{Input, Output, Replica, Snapshot},
};

/// The size of the buffers in which encoded inputs are kept. An [`Excerpt`] shares these buffers with the tape. They
/// are reused, because allocating memory costs more than everything else that the tape does.
const CHUNK_BYTES: usize = 64 << 10;
/// The most memory that the tape reserves in advance, because a member with a larger bound may never need it all.
const RESERVED_BYTES_MAX: usize = 128 << 20;

/// Limits on the history that the tape holds, by size and by time. After a discard of old inputs, the tape still holds
/// at least half of the size limit or half of the time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The limit on the total size of the encoded inputs.
    pub bytes: usize,
    pub time: Duration,
}

pub struct Tape {
    bounds: Bounds,
    mask: Option<Mask>,
    older: Option<Segment>,
    newer: Segment,
    /// The most recently encoded inputs. They belong to the segment `newer`, but have not been moved into one of its
    /// buffers yet.
    chunk: Vec<u8>,
    /// Buffers that no segment is using.
    spare: Vec<Vec<u8>>,
    inputs: u64,
    mark: Mark,
    /// The number of long commands that are still being applied on another thread. No new segment begins until this is
    /// 0, because a replay that starts at that segment could not reproduce the command.
    long_commands: usize,
    /// Whether the next input is the first in an iteration of the driver's loop. Each iteration ends with
    /// `Input::InboxEmpty`.
    is_between_iterations: bool,
    is_in_step: bool,
}

pub struct Segment {
    start: Arc<Replica>,
    inputs_before: u64,
    /// The time of the segment's first input.
    began: Option<Duration>,
    parts: Vec<Part>,
    bytes: usize,
}

#[derive(Clone)]
enum Part {
    Items(Arc<Vec<u8>>),
    /// A received snapshot. It is kept unencoded, because its state machine would take long to encode.
    Snapshot(Box<Message>, Snapshot),
}

impl Part {
    fn bytes(&self) -> usize {
        match self {
            Part::Items(items) => items.len(),
            Part::Snapshot(_, snapshot) => snapshot.0.store.bytes() as usize,
        }
    }
}

impl Segment {
    fn push(&mut self, part: Part) {
        self.bytes += part.bytes();
        self.parts.push(part);
    }

    fn new(replica: &Replica, inputs_before: u64) -> Segment {
        Segment { start: Arc::new(replica.clone()), inputs_before, began: None, parts: Vec::new(), bytes: 0 }
    }
}

impl Tape {
    /// Starts a tape. The replica must not have a long command in progress.
    pub fn new(replica: &Replica, bounds: Bounds, mask: Option<Mask>) -> Tape {
        Tape {
            bounds,
            mask,
            older: None,
            newer: Segment::new(replica, 0),
            chunk: Vec::new(),
            spare: Vec::new(),
            inputs: 0,
            mark: Mark::of(replica),
            long_commands: 0,
            is_between_iterations: true,
            is_in_step: false,
        }
    }

    /// Allocates the tape's memory now, so that no step has to wait for the kernel to provide it.
    pub fn reserve(&mut self) {
        // Fill with ones, because zeroed memory would not be touched, and so not be backed by pages.
        self.spare.resize(self.bounds.bytes.min(RESERVED_BYTES_MAX) / CHUNK_BYTES, vec![1; CHUNK_BYTES]);
    }

    /// Records an input. Call it before each step of the replica. If an old segment was discarded to make room, it is
    /// returned, because freeing it may take long.
    pub fn before_step(&mut self, replica: &Replica, input: &Input, now: impl FnOnce() -> Duration) -> Option<Segment> {
        let is_full = self.newer.bytes + self.chunk.len() >= self.bounds.bytes / 2;
        let may_cut = self.long_commands == 0;
        let mut dropped = None;
        if self.is_between_iterations || is_full && may_cut {
            let now = now();
            let is_old = self.newer.began.is_some_and(|began| now.saturating_sub(began) >= self.bounds.time / 2);
            if (is_full || is_old) && may_cut {
                self.end_chunk();
                dropped = self.older.replace(std::mem::replace(&mut self.newer, Segment::new(replica, self.inputs)));
                dropped.iter_mut().for_each(|segment| self.take_buffers(segment));
            }
            self.newer.began.get_or_insert(now);
            save_time(now, &mut self.writer());
        }
        self.add(input);
        dropped
    }

    fn add(&mut self, input: &Input) {
        self.inputs += 1;
        self.is_in_step = true;
        self.is_between_iterations = matches!(input, Input::InboxEmpty);
        self.long_commands -= usize::from(matches!(input, Input::Applied(_)));
        if let Input::Snapshot { message, snapshot } = input {
            self.end_chunk();
            self.newer.push(Part::Snapshot(Box::new(message.clone()), snapshot.clone()));
        } else {
            save_input(input, &mut self.writer());
        }
        if self.chunk.len() >= CHUNK_BYTES {
            self.keep(self.chunk.len() / CHUNK_BYTES * CHUNK_BYTES);
        }
    }

    /// Records a summary of the replica's state if it has changed, and counts the long commands that `outputs` start.
    /// Call it after each step of the replica.
    pub fn after_step(&mut self, replica: &Replica, outputs: &[Output]) {
        self.is_in_step = false;
        // Only the last step of an iteration can start a long command.
        if self.is_between_iterations {
            self.long_commands += outputs.iter().filter(|output| matches!(output, Output::Apply(_))).count();
        }
        let mark = Mark::of(replica);
        if mark != self.mark {
            self.mark = mark;
            save_mark(mark, &mut self.writer());
        }
    }

    fn writer(&mut self) -> Writer<'_> {
        Writer::new(&mut self.chunk, self.mask.as_ref())
    }

    fn end_chunk(&mut self) {
        self.keep(self.chunk.len());
    }

    /// Moves the first `bytes` bytes of `self.chunk` into buffers of the newer segment.
    fn keep(&mut self, bytes: usize) {
        for piece in self.chunk[..bytes].chunks(CHUNK_BYTES) {
            let mut buffer = self.spare.pop_if(|_| piece.len() == CHUNK_BYTES).unwrap_or_default();
            piece.clone_into(&mut buffer);
            self.newer.push(Part::Items(Arc::new(buffer)));
        }
        self.chunk.drain(..bytes);
    }

    /// Recycles the full buffers of a discarded segment, unless an excerpt shares them.
    fn take_buffers(&mut self, dropped: &mut Segment) {
        // Recycle no more than half of the tape's size limit. A segment can be larger than that if the tape could not
        // start a new one in time.
        for part in dropped.parts.iter_mut().take(self.bounds.bytes / 2 / CHUNK_BYTES) {
            if let Part::Items(items) = part {
                self.spare.extend(Arc::get_mut(items).filter(|items| items.len() == CHUNK_BYTES).map(take));
            }
        }
    }

    /// Whether the step for the last input is still running.
    pub fn is_in_step(&self) -> bool {
        self.is_in_step
    }

    /// Captures everything that the tape holds now. This is fast. For `origin`, see [`Header`].
    pub fn excerpt(&self, cause: Cause, origin: Duration) -> Excerpt {
        let first = self.older.as_ref().unwrap_or(&self.newer);
        let parts = self.older.iter().chain([&self.newer]).flat_map(|segment| segment.parts.iter().cloned());
        Excerpt {
            header: Header { cause, is_masked: self.mask.is_some(), inputs_before: first.inputs_before, origin },
            mask: self.mask.clone(),
            start: first.start.clone(),
            parts: parts.chain([Part::Items(Arc::new(self.chunk.clone()))]).collect(),
        }
    }
}

/// The content of the tape at one moment, ready to be written out as a recording.
pub struct Excerpt {
    header: Header,
    mask: Option<Mask>,
    start: Arc<Replica>,
    parts: Vec<Part>,
}

impl Excerpt {
    /// The approximate size of the recording.
    pub fn bytes(&self) -> u64 {
        self.start.status().bytes + self.parts.iter().map(Part::bytes).sum::<usize>() as u64
    }

    /// Encodes the recording and passes its bytes to `sink`. This takes as long as writing a snapshot.
    pub fn write(self, sink: Sink<'_>) {
        let mut crc = 0;
        let mut write = |bytes: &[u8]| {
            crc = crc32c::crc32c_append(crc, bytes);
            sink(bytes);
        };
        let mask = self.mask.as_ref();
        let mut rest = format!("{FIRST_WORDS} {FORMAT} of {}\n", env!("CARGO_PKG_VERSION")).into_bytes();
        let frontier = self.start.frontier();
        ((self.header, self.start), frontier).save(&mut Writer::new(&mut rest, mask).spilling(&mut write));
        for part in self.parts {
            match part {
                Part::Items(items) => [&take(&mut rest)[..], &items].into_iter().for_each(&mut write),
                Part::Snapshot(message, snapshot) => {
                    let input = Input::Snapshot { message: *message, snapshot };
                    save_input(&input, &mut Writer::new(&mut rest, mask).spilling(&mut write));
                }
            }
        }
        write(&rest);
        sink(&crc.to_le_bytes());
    }
}
