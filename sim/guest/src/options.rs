//! Defines how the threads of a guest are scheduled in one start of its program.
use std::{fmt, str::FromStr, time::Duration};

#[derive(Debug, Clone)]
pub struct Options {
    pub seed: u64,
    /// Whether threads may be switched between their system calls.
    pub switches_threads: bool,
    /// The loops that earlier attempts of the same run have found on this machine.
    pub spins: Vec<Spin>,
    /// The CPU time after which a loop counts as a spin, if it cannot be told from a computation.
    pub patience: Duration,
    /// The CPU time after which a thread that makes no system call counts as hung.
    pub spin_max: Duration,
}

/// A loop in which a thread spins, and that can be interrupted repeatably only if it is known in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spin {
    pub thread: i32,
    /// The machine's monotonic time when the thread was last resumed before the loop.
    pub at_ns: u64,
    /// The address of an instruction of the loop.
    pub address: u64,
}

/// Writes the form that repro files have, such as `1012 1002500184000 0x401136`.
impl fmt::Display for Spin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {:#x}", self.thread, self.at_ns, self.address)
    }
}

impl FromStr for Spin {
    type Err = ();

    fn from_str(text: &str) -> Result<Spin, ()> {
        let [thread, at_ns, address] = Vec::from_iter(text.split(' '))[..] else { return Err(()) };
        let address = u64::from_str_radix(address.strip_prefix("0x").ok_or(())?, 16).or(Err(()))?;
        Ok(Spin { thread: thread.parse().or(Err(()))?, at_ns: at_ns.parse().or(Err(()))?, address })
    }
}
