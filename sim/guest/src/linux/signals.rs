//! Tracks the action that a process has set for each signal. The kernel runs the handlers, but the simulator decides
//! when. See `sigaction(2)`.

/// The highest signal number. The lowest is 1.
pub const SIGNAL_MAX: i32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The signal is ignored. This includes the signals that would stop the process, because only a fault pauses a
    /// guest.
    Ignore,
    Terminate,
    Handle {
        restarts: bool,
        is_once: bool,
    },
}

pub struct Signals {
    /// The action for each signal. `None` stands for the default action.
    actions: [Option<Action>; SIGNAL_MAX as usize + 1],
    /// The signals that were sent to the process, and not yet assigned to one of its threads.
    pub pending: u64,
}

/// Returns the bit that stands for this signal in a signal set.
pub fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

pub fn members(set: u64) -> impl Iterator<Item = i32> {
    (1..=SIGNAL_MAX).filter(move |signal| set & bit(*signal) != 0)
}

impl Signals {
    pub fn new() -> Signals {
        Signals { actions: [None; _], pending: 0 }
    }

    pub fn action(&self, signal: i32) -> Action {
        self.actions[signal as usize].unwrap_or(match signal {
            libc::SIGCHLD | libc::SIGCONT | libc::SIGURG | libc::SIGWINCH => Action::Ignore,
            libc::SIGSTOP | libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => Action::Ignore,
            _ => Action::Terminate,
        })
    }

    /// Records these fields of a `sigaction` that the kernel has accepted.
    pub fn set(&mut self, signal: i32, handler: u64, flags: u64) {
        let has = |flag: i32| flags as i32 & flag != 0;
        self.actions[signal as usize] = match handler as usize {
            libc::SIG_DFL => None,
            libc::SIG_IGN => Some(Action::Ignore),
            _ => Some(Action::Handle { restarts: has(libc::SA_RESTART), is_once: has(libc::SA_RESETHAND) }),
        };
    }

    /// Records that a handler begins to run, which resets a handler with `SA_RESETHAND`.
    pub fn handled(&mut self, signal: i32) {
        self.actions[signal as usize].take_if(|action| matches!(action, Action::Handle { is_once: true, .. }));
    }

    /// Resets all handlers, because another program has replaced this one. Ignored signals stay ignored, as in
    /// `execve(2)`.
    pub fn forget_handlers(&mut self) {
        for action in &mut self.actions {
            action.take_if(|action| *action != Action::Ignore);
        }
    }
}
