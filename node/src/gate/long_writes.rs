//! Long writes and large ones take turns, because everything after them in the log waits for them.
//!
//! A long write is followed by a pause that is as long as its answer took, up to [`PAUSE_MAX`]. Otherwise the fastest member would set the
//! pace, and the others would apply the log later and later.
use std::{pin::pin, sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    limits::{LARGE_WRITES_BYTES_MAX, SMALL_WRITE_BYTES_MAX},
    rare::{self, Rare},
    replica::Answer,
    state_machine::command::Command,
    types::TraceId,
};
use futures::future::{Either, select};
use tokio::sync::{Semaphore, oneshot};

use super::{Admitted, Gate};
use crate::tasks;

const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Of all connections of a member.
#[derive(Clone)]
pub struct WriteTurns {
    long: Arc<Semaphore>,
    /// Has a permit for each byte.
    large: Arc<Semaphore>,
}

impl Default for WriteTurns {
    fn default() -> WriteTurns {
        WriteTurns { long: Arc::new(Semaphore::new(1)), large: Arc::new(Semaphore::new(LARGE_WRITES_BYTES_MAX)) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Long,
    Large { bytes: usize },
}

impl Gate {
    /// `None` for an ordinary write.
    pub(super) async fn turn_of(&self, command: &Command) -> Result<Option<Turn>, RequestError> {
        let work_max = self.handle.limits.parallel_write_work_max;
        let mut work = 2 * command.operations();
        if work <= work_max && command.depends_on_data() {
            work = self.handle.view().await?.work(command, false);
        }
        let bytes = command.bytes();
        Ok(if work > work_max {
            Some(Turn::Long)
        } else {
            (bytes > SMALL_WRITE_BYTES_MAX).then_some(Turn::Large { bytes })
        })
    }

    pub(super) async fn propose_in_turn(
        &self,
        turn: Turn,
        admitted: Admitted,
        trace: TraceId,
    ) -> Result<Answer, RequestError> {
        let (turns, permits) = match turn {
            Turn::Long => (self.write_turns.long.clone(), 1),
            Turn::Large { bytes } => (self.write_turns.large.clone(), bytes.min(LARGE_WRITES_BYTES_MAX)),
        };
        if turns.available_permits() < permits {
            rare::reached(Rare::LongWriteWaits);
        }
        let timeout = self.clock.sleep(Duration::from_millis(self.handle.limits.request_timeout_ms));
        let Either::Left((permit, _)) = select(pin!(turns.acquire_many_owned(permits as u32)), timeout).await else {
            return Err(RequestError::TooManyRequests);
        };
        // A task of its own keeps the turn if the client leaves.
        let (handle, clock) = (self.handle.clone(), self.clock.clone());
        let (reply, answer) = oneshot::channel();
        tasks::spawn(async move {
            let begun = clock.now();
            let _ = reply.send(handle.propose_as(admitted.caller, admitted.command, trace).await);
            if turn == Turn::Long {
                clock.sleep(clock.now().saturating_sub(begun).min(PAUSE_MAX)).await;
            }
            drop(permit);
        });
        answer.await.unwrap_or(Err(RequestError::Stopped))
    }
}
