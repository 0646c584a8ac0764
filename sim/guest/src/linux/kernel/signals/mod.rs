//! Sends signals, and takes their default actions. See `signal(7)`.
//!
//! The real process never gets a signal. A signal reaches a thread when the thread next runs.
mod handlers;

use super::{
    Kernel,
    pending::{SigInfo, SignalSet, UNBLOCKABLE, bit},
    process::{Action, Change, Process},
};
use crate::{
    Exit,
    linux::{
        abi::{Address, Answer, Pid},
        wait::{ANY_EVENT, READABLE},
    },
};

const STOPS: SignalSet = bit(libc::SIGSTOP) | bit(libc::SIGTSTP) | bit(libc::SIGTTIN) | bit(libc::SIGTTOU);
const HARMLESS: SignalSet = bit(libc::SIGCHLD) | bit(libc::SIGCONT) | bit(libc::SIGURG) | bit(libc::SIGWINCH);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Ignore,
    Stop,
    Terminate,
    Handle,
}

impl Process {
    fn effect(&self, signal: i32) -> Effect {
        match self.action(signal).handler as usize {
            libc::SIG_IGN => Effect::Ignore,
            libc::SIG_DFL if bit(signal) & HARMLESS != 0 => Effect::Ignore,
            libc::SIG_DFL if bit(signal) & STOPS != 0 => Effect::Stop,
            libc::SIG_DFL => Effect::Terminate,
            _ => Effect::Handle,
        }
    }

    /// Returns the signals that this thread is to get now.
    pub fn deliverable(&self, tid: Pid) -> SignalSet {
        let thread = &self.threads[&tid];
        let mut shared = self.pending.set();
        if shared != 0 {
            self.threads.range(..tid).for_each(|(_, earlier)| shared &= earlier.blocked);
        }
        (thread.pending.set() | shared) & !thread.blocked
    }

    pub fn set_action(&mut self, signal: i32, action: Action) {
        self.settings.actions[signal as usize] = action;
        if self.effect(signal) == Effect::Ignore {
            self.discard(bit(signal));
        }
    }

    fn discard(&mut self, set: SignalSet) {
        self.pending.discard(set);
        self.threads.values_mut().for_each(|thread| thread.pending.discard(set));
    }
}

impl Kernel {
    /// Sends a signal to a process, or to one of its threads. Does nothing if the receiver has ended, or for signal 0.
    pub fn send_signal(&mut self, pid: Pid, tid: Option<Pid>, info: SigInfo) {
        let signal = info.signal;
        if signal == libc::SIGCONT {
            self.set_stopped(pid, Change::Continued);
        }
        let Some(process) = self.processes.get_mut(&pid).filter(|_| signal != 0) else { return };
        let mut receivers = process.threads.iter().filter(|(id, _)| tid.is_none_or(|tid| tid == **id));
        let is_blocked = receivers.all(|(_, thread)| thread.blocked & bit(signal) != 0);
        match process.effect(signal) {
            _ if is_blocked => {}
            Effect::Ignore => return,
            Effect::Stop => return self.set_stopped(pid, Change::Stopped(signal)),
            Effect::Terminate if !process.is_stopped || signal == libc::SIGKILL => {
                process.fatal_signal.get_or_insert(signal);
                process.fatal_thread = process.fatal_thread.or(tid);
                self.futexes.wake_process(pid);
            }
            Effect::Terminate | Effect::Handle => {}
        }
        match tid.map(|tid| process.threads.get_mut(&tid)) {
            Some(Some(thread)) => thread.pending.add(info),
            Some(None) => {}
            None => process.pending.add(info),
        }
        self.signal_watch.queue.wake(READABLE);
    }

    /// Sends a signal that the current call has caused, such as SIGPIPE, to the current thread.
    pub fn raise(&mut self, signal: i32) {
        self.send_signal(
            self.pid,
            Some(self.tid),
            SigInfo::from_process(signal, libc::SI_USER, self.pid, self.user().uid.real),
        );
    }

    /// Delivers the signal of a trap to the current thread. If it has no handler or is blocked, it ends the process.
    pub fn force_signal(&mut self, info: SigInfo) {
        if self.process().effect(info.signal) == Effect::Handle && self.thread().blocked & bit(info.signal) == 0 {
            self.enter_handler(info);
        } else {
            self.end_process(Exit::Signal(info.signal));
        }
    }

    /// Replaces the thread's signal mask with the one at `set` until the current call ends. Does nothing if `set` is
    /// null.
    pub fn block_during_call(&mut self, set: Address) -> Answer<()> {
        if let Some(set) = self.get_optional::<SignalSet>(set)? {
            let thread = self.thread_mut();
            thread.saved_blocked.get_or_insert(thread.blocked);
            thread.blocked = set & !UNBLOCKABLE;
        }
        Ok(())
    }

    /// Returns the signals that are pending for the current thread, whether or not it blocks them.
    pub fn pending_signals(&self) -> SignalSet {
        self.thread().pending.set() | self.process().pending.set()
    }

    /// Takes a signal of this set that is pending for the current thread.
    pub fn take_signal(&mut self, set: SignalSet) -> Option<SigInfo> {
        let info = self.thread_mut().pending.take(set).or_else(|| self.process_mut().pending.take(set))?;
        self.process_mut().record_overruns(info);
        Some(info)
    }

    /// Returns whether a handler will run as soon as the current call returns or waits.
    pub fn is_interrupted(&self) -> bool {
        let process = self.process();
        let signals = process.deliverable(self.tid);
        signals != 0 && process.effect(signals.trailing_zeros() as i32 + 1) == Effect::Handle
    }

    /// Dequeues the current thread's signals until it finds one with a handler, and returns that signal. Signals
    /// without a handler take effect along the way, which may stop or end the process.
    pub fn next_handled_signal(&mut self) -> Option<SigInfo> {
        while self.has_thread() && !self.process().is_stopped {
            let info = self.take_signal(self.process().deliverable(self.tid))?;
            match self.process().effect(info.signal) {
                Effect::Handle => return Some(info),
                Effect::Ignore => {}
                Effect::Stop => self.set_stopped(self.pid, Change::Stopped(info.signal)),
                Effect::Terminate => self.end_process(Exit::Signal(info.signal)),
            }
        }
        None
    }

    /// Stops or continues a process, and tells its parent.
    fn set_stopped(&mut self, pid: Pid, change: Change) {
        let Some(group) = self.processes.get(&pid).map(|process| process.identity.group) else { return };
        let stops = matches!(change, Change::Stopped(_));
        // No shell could continue an orphaned group, so the signals of job control do not stop it (see `setpgid(2)`).
        if stops && !matches!(change, Change::Stopped(libc::SIGSTOP)) && self.is_orphaned(group) {
            return;
        }
        let process = self.processes.get_mut(&pid).expect("it was just found");
        process.discard(if stops { bit(libc::SIGCONT) } else { STOPS });
        if std::mem::replace(&mut process.is_stopped, stops) == stops {
            return;
        }
        process.change = Some(change);
        self.futexes.wake_process(pid);
        let info = change.info(pid, process.settings.user.uid.real);
        let parent = process.identity.parent;
        if let Some(process) = self.processes.get(&parent) {
            process.children.wake(ANY_EVENT);
            if !process.action(libc::SIGCHLD).has(libc::SA_NOCLDSTOP) {
                self.send_signal(parent, None, info);
            }
        }
    }

    fn is_orphaned(&self, group: Pid) -> bool {
        self.identities().filter(|member| member.group == group).all(|member| {
            let parent = self.processes.get(&member.parent).map(|parent| parent.identity);
            parent.is_none_or(|parent| parent.group == group || parent.session != member.session)
        })
    }
}
