//! Gives readers views of the driver's state. A view reflects every request that this member had answered before the
//! reader asked for the view.
use std::{collections::VecDeque, sync::Arc};

use detcd_core::{
    error::RequestError,
    limits::PENDING_READS_MAX,
    long_work::Preview,
    rare::{self, Rare},
    state_machine::StateMachine,
    types::Index,
};

use crate::{
    long_work::background,
    shared::inbox::{Newest, Reply, View},
};

#[derive(Default)]
pub struct Views {
    /// A clone of the state machine, made when a read first needs one after a step.
    view: Option<View>,
    /// The replica's latest preview, as long as it is ahead of the state machine. A preview is a partial state from
    /// which calls are answered while a long command is still being applied.
    preview: Option<Preview>,
    /// Readers that wait for the state machine to apply an index, in order of that index.
    waiting: VecDeque<(Index, Reply<View>)>,
}

impl Views {
    /// Drops the cached clone. Call this before each step, because while a clone exists, writes must copy what it
    /// shares with the state machine.
    pub fn drop_clone(&mut self) {
        self.view = None;
    }

    /// Drops the preview once `state` has caught up with it, and answers the readers whose index is now applied. Call
    /// this after each step of the replica, before handling the step's outputs.
    pub fn follow(&mut self, state: &StateMachine) {
        // Free the preview on another thread, because it may hold the last reference to the store from before the long
        // command.
        self.preview.take_if(|preview| preview.index() <= state.applied()).into_iter().for_each(background::discard);
        while let Some((_, reply)) = self.waiting.pop_front_if(|(index, _)| *index <= state.applied()) {
            let _ = reply.send(Ok(self.clone_of(state))); // The caller may have given up.
        }
    }

    pub fn set_preview(&mut self, preview: Preview) {
        self.preview.replace(preview).into_iter().for_each(background::discard);
    }

    pub fn has_preview(&self) -> bool {
        self.preview.is_some()
    }

    pub fn newest(&mut self, state: &StateMachine) -> Newest {
        match &self.preview {
            Some(preview) => Newest::Preview(preview.clone()),
            None => Newest::Whole(self.clone_of(state)),
        }
    }

    /// Replies with a view of the real state machine, never with a preview. If there is a preview, the reply waits
    /// until the state machine has caught up with the preview's current index.
    pub fn send_whole(&mut self, state: &StateMachine, reply: Reply<View>) {
        let view = match &self.preview {
            None => Ok(self.clone_of(state)),
            Some(_) if self.waiting.len() >= PENDING_READS_MAX => Err(RequestError::TooManyRequests),
            Some(preview) => {
                rare::reached(Rare::ReadWaitsForRecords);
                return self.waiting.push_back((preview.index(), reply));
            }
        };
        let _ = reply.send(view); // The caller may have given up.
    }

    fn clone_of(&mut self, state: &StateMachine) -> View {
        self.view.get_or_insert_with(|| Arc::new(state.clone())).clone()
    }
}
