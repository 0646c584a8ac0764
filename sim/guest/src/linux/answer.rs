//! The possible outcomes of a system call.
use crate::{Error, Exit};

/// The result of a system call: its return value, or the reason why it does not return one.
pub type Answer<T = i64> = Result<T, Halt>;

pub enum Halt {
    /// The call fails with this `errno`.
    Errno(i32),
    /// The call waits, and is answered again from the start when the wait is over.
    Wait(Wait),
    /// The process has ended.
    End(Ending),
}

pub type Ending = Result<Exit, Error>;

#[derive(Debug, Clone, Copy)]
pub struct Wait {
    pub on: WaitOn,
    /// The deadline of the wait, on the monotonic clock.
    pub deadline_ns: Option<u64>,
    /// Whether the call is restarted after a signal handler with `SA_RESTART` (see `signal(7)`).
    pub restarts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitOn {
    Time,
    /// Waits until any simulated descriptor changes. The number is the count of such changes when the wait began.
    Files(u64),
    Futex {
        address: u64,
        bits: u32,
    },
    /// Waits until a signal of this set is pending.
    Signals(u64),
}

pub fn errno<T>(number: i32) -> Answer<T> {
    Err(Halt::Errno(number))
}

/// Ends the guest because of a call that is not simulated. Any answer to it would be wrong.
pub fn not_simulated<T>(call: impl Into<String>, advice: &'static str) -> Answer<T> {
    Err(Halt::End(Err(Error::NotSimulated { call: call.into(), advice })))
}

/// The default advice in the error about a system call that is not simulated.
pub const TURN_OFF: &str = "Turn off the part of the program that makes this call";
