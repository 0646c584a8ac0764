//! Standard output and standard error, as lines.
use std::{mem, rc::Rc};

use crate::{Machine, Output};

/// The longest line that is printed in one piece.
const LINE_BYTES_MAX: usize = 64 << 10;

pub struct Lines {
    machine: Rc<dyn Machine>,
    output: Output,
    line: Vec<u8>,
}

impl Lines {
    pub fn new(machine: Rc<dyn Machine>, output: Output) -> Lines {
        Lines { machine, output, line: Vec::new() }
    }

    pub fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            if *byte != b'\n' {
                self.line.push(*byte);
            }
            if *byte == b'\n' || self.line.len() == LINE_BYTES_MAX {
                self.print();
            }
        }
    }

    pub fn flush(&mut self) {
        if !self.line.is_empty() {
            self.print();
        }
    }

    fn print(&mut self) {
        let line = mem::take(&mut self.line);
        self.machine.print(self.output, String::from_utf8_lossy(&line).trim_end_matches('\r'));
    }
}
