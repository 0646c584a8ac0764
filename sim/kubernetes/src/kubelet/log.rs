//! Keeps the lines that one start of a container has printed.
use std::{collections::VecDeque, mem, time::Duration};

use detcd_guest::Output;

/// The kubelet's default for `containerLogMaxSize`. Older lines are dropped.
const BYTES_MAX: usize = 10 << 20;

#[derive(Default)]
pub struct Log {
    /// Each line with its time, and with its newline.
    lines: VecDeque<(Duration, Vec<u8>)>,
    dropped: usize,
    bytes: usize,
    /// The bytes after the last newline of standard output and of standard error.
    unfinished: [Vec<u8>; 2],
    pub is_complete: bool,
}

impl Log {
    pub fn append(&mut self, now: Duration, output: Output, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let line = &mut self.unfinished[usize::from(output == Output::Stderr)];
            line.extend_from_slice(piece);
            if piece.ends_with(b"\n") || line.len() > BYTES_MAX {
                self.bytes += line.len();
                self.lines.push_back((now, mem::take(line)));
            }
        }
        while let Some((_, line)) = self.lines.pop_front_if(|_| self.bytes > BYTES_MAX) {
            self.bytes -= line.len();
            self.dropped += 1;
        }
    }

    pub fn complete(&mut self, now: Duration) {
        self.lines.extend(mem::take(&mut self.unfinished).into_iter().filter(|it| !it.is_empty()).map(|it| (now, it)));
        self.is_complete = true;
    }

    /// Returns the number of lines so far, including those that were dropped.
    pub fn end(&self) -> usize {
        self.dropped + self.lines.len()
    }

    pub fn lines_from(&self, number: usize) -> impl Iterator<Item = &(Duration, Vec<u8>)> {
        self.lines.iter().skip(number.saturating_sub(self.dropped))
    }
}
