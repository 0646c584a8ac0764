//! Sends signals within a guest, and waits for them. See `signal(7)`.
//!
//! A signal reaches a thread when the thread next runs, which is always right after a system call.
use syscalls::Sysno;

use super::Args;
use crate::{
    Exit,
    linux::{
        answer::{Answer, Halt, Wait, WaitOn, errno, not_simulated},
        process::{Process, ThreadNumber},
        signals::{Action, SIGNAL_MAX, bit, members},
    },
};

pub fn answer(process: &mut Process, call: Sysno, args: Args) -> Option<Answer> {
    let [a, b, c, ..] = args.map(|argument| argument as i32);
    Some(match call {
        Sysno::rt_sigaction => process.set_action(args),
        Sysno::kill if [0, process.pid, -process.pid].contains(&a) => process.send(None, b),
        Sysno::tgkill if a == process.pid => process.send(Some(b), c),
        Sysno::kill | Sysno::tgkill => errno(libc::ESRCH),
        Sysno::tkill => process.send(Some(a), b),
        Sysno::rt_sigpending => process.put(args[0], process.signals.pending).and(Ok(0)),
        Sysno::rt_sigtimedwait => process.take_signal(args),
        Sysno::pause => Err(Halt::Wait(Wait { on: WaitOn::Time, deadline_ns: None, restarts: false })),
        Sysno::alarm | Sysno::setitimer | Sysno::timer_create => {
            not_simulated(call.name(), "Use a timeout or a thread in place of a timer's signal, and turn off profilers")
        }
        _ => return None,
    })
}

impl Process {
    fn set_action(&mut self, args: Args) -> Answer {
        let action = (args[1] != 0).then(|| self.peek::<[u64; 2]>(args[1])).transpose()?;
        self.pass_on(args)?;
        if let Some([handler, flags]) = action {
            self.signals.set(args[0] as i32, handler, flags);
        }
        Ok(0)
    }

    /// Sends a signal to the thread with this id or, without an id, to the process, as `tgkill(2)` and `kill(2)` do.
    fn send(&mut self, id: Option<i32>, signal: i32) -> Answer {
        let thread = id.map(|id| ThreadNumber(id.wrapping_sub(self.pid) as u32));
        match (thread, signal) {
            (Some(thread), _) if !self.threads.contains_key(&thread) => return errno(libc::ESRCH),
            (_, 0) => {}
            (Some(thread), 1..=SIGNAL_MAX) => self.signal_thread(thread, signal)?,
            (None, 1..=SIGNAL_MAX) => self.signal_process(signal),
            _ => return errno(libc::EINVAL),
        }
        self.assign_signals()?;
        Ok(0)
    }

    pub fn signal_process(&mut self, signal: i32) {
        self.signals.pending |= bit(signal);
    }

    /// Sends a signal to one thread. An error means that the signal ends the process.
    pub fn signal_thread(&mut self, number: ThreadNumber, signal: i32) -> Result<(), Exit> {
        if self.is_waiting_for(number, signal) {
            self.signal_process(signal);
            return Ok(());
        }
        let is_blocked = self.blocks(number, signal);
        let thread = self.threads.get_mut(&number).expect("the caller has found it");
        match self.signals.action(signal) {
            Action::Ignore => return Ok(()),
            _ if is_blocked => {}
            Action::Terminate => return Err(Exit::Signal(signal)),
            Action::Handle { restarts, .. } => thread.interrupt = Some(restarts && thread.interrupt != Some(false)),
        }
        thread.signals.push(signal);
        Ok(())
    }

    /// Assigns each signal that is pending for the process to the first thread that does not block it. A signal for
    /// which some thread is waiting stays pending.
    pub fn assign_signals(&mut self) -> Result<(), Exit> {
        if self.signals.pending == 0 {
            return Ok(());
        }
        for signal in members(self.signals.pending) {
            let mut threads = self.threads.keys().copied();
            if !threads.clone().any(|number| self.is_waiting_for(number, signal))
                && let Some(number) = threads.find(|number| !self.blocks(*number, signal))
            {
                self.signals.pending &= !bit(signal);
                self.signal_thread(number, signal)?;
            }
        }
        Ok(())
    }

    fn blocks(&self, thread: ThreadNumber, signal: i32) -> bool {
        self.tracee.signal_mask(self.threads[&thread].tid) & bit(signal) != 0
    }

    fn is_waiting_for(&self, thread: ThreadNumber, signal: i32) -> bool {
        let wait = self.threads[&thread].call.as_ref().and_then(|call| call.wait);
        matches!(wait, Some(Wait { on: WaitOn::Signals(set), .. }) if set & bit(signal) != 0)
    }

    fn take_signal(&mut self, [set, info, timeout, ..]: Args) -> Answer {
        let set: u64 = self.get(set)?;
        let deadline_ns = self.deadline_ns(timeout, None)?;
        let Some(signal) = members(set & self.signals.pending).next() else {
            let wait = Wait { on: WaitOn::Signals(set), deadline_ns, restarts: false };
            return if self.has_passed(deadline_ns) { errno(libc::EAGAIN) } else { Err(Halt::Wait(wait)) };
        };
        self.signals.pending &= !bit(signal);
        let mut fields = [0; 32];
        fields[0] = signal;
        self.put(info, fields).and(Ok(signal.into()))
    }

    /// Ends the guest if a call asks for a different signal mask while it waits, as `ppoll(2)` and similar calls may.
    /// That is not simulated.
    pub fn expect_same_mask(&mut self, call: Sysno, mask: u64) -> Answer<()> {
        let tid = self.thread().tid;
        if mask != 0 && self.peek::<u64>(mask)? != self.tracee.signal_mask(tid) {
            return not_simulated(
                format!("{call} with a mask of signals"),
                "Wait for signals with a pipe or `sigwait`",
            );
        }
        Ok(())
    }
}
