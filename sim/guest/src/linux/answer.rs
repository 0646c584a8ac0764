//! What becomes of a system call.
use crate::{Error, Exit};

/// What the call returns, or why it does not.
pub type Answer<T = i64> = Result<T, Halt>;

pub enum Halt {
    /// The call fails with this number.
    Errno(i32),
    /// The call is answered anew when the wait is over.
    Wait(Wait),
    /// The process is over.
    End(Ending),
}

pub type Ending = Result<Exit, Error>;

#[derive(Debug, Clone, Copy)]
pub struct Wait {
    pub on: WaitOn,
    /// On the monotonic clock.
    pub deadline_ns: Option<u64>,
    /// Whether the call goes on after a handler with `SA_RESTART`.
    pub restarts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitOn {
    Time,
    /// Any simulated descriptor changes. The number is that of the changes so far.
    Files(u64),
    Futex {
        address: u64,
        bits: u32,
    },
    /// One signal of this set is pending.
    Signals(u64),
}

pub fn errno<T>(number: i32) -> Answer<T> {
    Err(Halt::Errno(number))
}

/// Ends the guest, because any answer would be a lie.
pub fn not_simulated<T>(call: impl Into<String>, advice: &'static str) -> Answer<T> {
    Err(Halt::End(Err(Error::NotSimulated { call: call.into(), advice })))
}

/// The advice if there is no better one.
pub const TURN_OFF: &str = "Turn off the part of the program that makes this call";
