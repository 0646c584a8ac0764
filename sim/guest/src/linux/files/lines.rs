//! Standard output and standard error, as lines.
use std::{cell::RefCell, rc::Rc};

use super::Object;
use crate::{
    Machine, Output,
    linux::{
        abi::Answer,
        wait::{Events, WRITABLE, WaitQueue},
    },
};

/// The longest line that is printed in one piece.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Collects a guest's output and prints it line by line. The guest sees a pipe that is never full.
pub struct Lines {
    machine: Rc<dyn Machine>,
    output: Output,
    line: RefCell<Vec<u8>>,
    queue: WaitQueue,
}

impl Lines {
    pub fn new(machine: Rc<dyn Machine>, output: Output) -> Lines {
        Lines { machine, output, line: RefCell::default(), queue: WaitQueue::default() }
    }

    /// Prints a last line that has no newline.
    pub fn flush(&self) {
        if !self.line.borrow().is_empty() {
            self.print();
        }
    }

    fn print(&self) {
        self.machine.print(self.output, String::from_utf8_lossy(&self.line.take()).trim_end_matches('\r'));
    }
}

impl Object for Lines {
    fn write(&self, bytes: &[u8]) -> Answer<usize> {
        for byte in bytes {
            if *byte != b'\n' {
                self.line.borrow_mut().push(*byte);
            }
            if *byte == b'\n' || self.line.borrow().len() == LINE_BYTES_MAX {
                self.print();
            }
        }
        Ok(bytes.len())
    }

    fn events(&self) -> Events {
        WRITABLE
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.queue)
    }
}
