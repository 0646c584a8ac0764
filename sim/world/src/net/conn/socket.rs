//! Socket operations other than reading and writing: setting options, and waiting until the socket is writable or has
//! failed.
use std::{
    io,
    task::{Poll, Waker},
    time::Duration,
};

use super::{Conn, EndState, Side, process_dead};
use crate::{executor::NEVER, net::fabric::Fabric};

#[derive(Default)]
pub struct Socket {
    pub resets_at_close: bool,
    /// The task that waits for this end to fail.
    pub watcher: Option<Waker>,
    /// The time at which a timer is set to wake `watcher`.
    timer_at: Option<Duration>,
}

impl Conn {
    pub fn set_resets_at_close(&mut self, side: Side, resets: bool) {
        self.ends[side].socket.resets_at_close = resets;
    }

    /// Sets `TCP_USER_TIMEOUT`. The new value also applies to segments that are already waiting for an acknowledgement.
    pub fn set_user_timeout(&mut self, side: Side, timeout: Option<Duration>, fabric: &mut Fabric) {
        self.apply_due_failures(fabric);
        self.pipes[side].user_timeout = timeout;
        if let Some(waiting) = self.pipes[side].unanswered.filter(|waiting| waiting.until == NEVER) {
            self.lose_contact(side, waiting.is_probe, fabric);
        }
    }

    pub fn poll_writable(&mut self, side: Side, waker: &Waker, fabric: &mut Fabric) -> Poll<()> {
        self.apply_due_failures(fabric);
        let pipe = &self.pipes[side];
        if !self.is_open(side) || pipe.is_shut_down || pipe.unread < fabric.params.window {
            return Poll::Ready(());
        }
        self.wait_for_room(side, waker, fabric);
        Poll::Pending
    }

    pub(super) fn wait_for_room(&mut self, side: Side, waker: &Waker, fabric: &Fabric) {
        let failure = self.ends[side].scheduled_failure.map(|failure| failure.at);
        let answer = self.pipes[side].unanswered.map(|unanswered| unanswered.until);
        failure.into_iter().chain(answer).for_each(|at| fabric.time.wake_at(at, waker));
        self.ends[side].writer = Some(waker.clone());
    }

    pub fn poll_failure(&mut self, side: Side, waker: &Waker, fabric: &mut Fabric) -> Poll<io::Error> {
        self.apply_due_failures(fabric);
        match self.ends[side].state {
            EndState::Open => {}
            // Unlike Linux, this network sends a reset in response to a FIN for a closed end. After an orderly
            // shutdown, that reset is not reported as a failure.
            EndState::Failed(_) if self.has_ended_in_order(side) => return Poll::Pending,
            EndState::Failed(kind) => return Poll::Ready(kind.into()),
            EndState::Closed | EndState::ProcessDead => return Poll::Ready(process_dead()),
        }
        let socket = &mut self.ends[side].socket;
        if !socket.watcher.as_ref().is_some_and(|watcher| watcher.will_wake(waker)) {
            socket.watcher = Some(waker.clone());
            socket.timer_at = None;
        }
        self.schedule_watchers(fabric);
        Poll::Pending
    }

    /// Whether both sides have shut down, and the peer has read everything that `side` wrote.
    fn has_ended_in_order(&self, side: Side) -> bool {
        let has_fin = self.pipes[1 - side].queue.back().is_some_and(|last| last.fin);
        has_fin && self.pipes[side].is_shut_down && self.pipes[side].unread == 0
    }

    /// Sets the timers of both watchers to the next failure, because the failure of one end can end the other.
    pub(super) fn schedule_watchers(&mut self, fabric: &Fabric) {
        let Some(next) = self.ends.iter().filter_map(|end| Some(end.scheduled_failure?.at)).min() else { return };
        for socket in self.ends.iter_mut().map(|end| &mut end.socket) {
            if let Some(watcher) = &socket.watcher
                && socket.timer_at.is_none_or(|timer_at| timer_at <= fabric.now || timer_at > next)
            {
                socket.timer_at = Some(next);
                fabric.time.wake_at(next, watcher);
            }
        }
    }
}
