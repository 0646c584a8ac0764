//! Standard output, standard error and the file of assertions, as lines.
use std::{cell::Cell, rc::Rc};

use super::Object;
use crate::{
    Child, Control, Machine, Output, Part,
    linux::{
        abi::Answer,
        wait::{Events, WRITABLE, WaitQueue},
    },
};

/// A line that has reached this length is printed, although it has no newline yet. The limit leaves room for a
/// line of a history that lists all elements of a set.
const LINE_BYTES_MAX: usize = 1 << 20;
/// The limit for the line of an assertion, whose details can be a dump of a program's state.
const ASSERTION_BYTES_MAX: usize = 64 << 20;

/// Collects a guest's output and prints it line by line. The guest sees a pipe that is never full.
pub struct Lines {
    machine: Rc<dyn Machine>,
    /// Holds the unfinished line, so that the simulator can still read it after it has killed the guest.
    control: Control,
    output: Output,
    /// The process of a container that has this output. Its handle gets the bytes as they are.
    child: Option<(Child, Part)>,
    /// The thread that writes, or that has written last. See [`Machine::print`].
    pub thread: Cell<u64>,
    queue: WaitQueue,
}

impl Lines {
    pub fn new(machine: Rc<dyn Machine>, control: Control, output: Output) -> Lines {
        Lines { machine, control, output, child: None, thread: Cell::new(0), queue: WaitQueue::default() }
    }

    /// Creates an output of a spawned process. Its unfinished line is kept apart from those of other containers.
    pub fn of_child(machine: Rc<dyn Machine>, child: &Child, part: Part, output: Output) -> Lines {
        let child = (output != Output::Assertions).then(|| (child.clone(), part));
        Lines { child, ..Lines::new(machine, Control::default(), output) }
    }

    /// Prints a last line that has no newline.
    pub fn flush(&self) {
        if self.control.extend_line(self.output, b"") > 0 {
            self.print();
        }
    }

    fn print(&self) {
        let line = self.control.take_line(self.output);
        self.machine.print(self.output, self.thread.get(), String::from_utf8_lossy(&line).trim_end_matches('\r'));
    }
}

impl Object for Lines {
    fn write(&self, bytes: &[u8]) -> Answer<usize> {
        if let Some((child, part)) = &self.child {
            child.state.lock().output.push((self.output, bytes.to_vec()));
            if *part == Part::Exec {
                return Ok(bytes.len());
            }
        }
        let bytes_max = if self.output == Output::Assertions { ASSERTION_BYTES_MAX } else { LINE_BYTES_MAX };
        for piece in bytes.split_inclusive(|byte| *byte == b'\n').flat_map(|line| line.chunks(bytes_max)) {
            let finished = piece.strip_suffix(b"\n");
            let len = self.control.extend_line(self.output, finished.unwrap_or(piece));
            if finished.is_some() || len >= bytes_max {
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
