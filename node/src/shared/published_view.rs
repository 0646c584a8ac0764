//! The view that lets serializable reads proceed without the driver, on any thread and without a lock.
//!
//! The driver publishes the view when it pauses, and withdraws it before its next step. So the view includes everything
//! that this member has answered, and the published view never forces a write to copy shared data. If no reader has
//! asked for a view, none is published.
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use arc_swap::ArcSwapOption;
use detcd_core::state_machine::StateMachine;

#[derive(Default)]
pub struct OfferedView {
    view: ArcSwapOption<StateMachine>,
    /// Whether a reader has asked for the view since it was last published.
    is_wanted: AtomicBool,
}

impl OfferedView {
    /// Returns the published view, or `None` if the reader must ask the driver.
    pub fn get(&self) -> Option<Arc<StateMachine>> {
        // Load before storing, so that readers on many cores do not all write to one cache line.
        if !self.is_wanted.load(Relaxed) {
            self.is_wanted.store(true, Relaxed);
        }
        self.view.load_full()
    }

    pub fn offer(&self, state_machine: &StateMachine) {
        if self.is_wanted.load(Relaxed) {
            self.is_wanted.store(false, Relaxed);
            self.view.store(Some(Arc::new(state_machine.clone())));
        }
    }

    pub fn withdraw(&self) {
        if self.view.load().is_some() {
            self.view.store(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_offered_only_while_readers_come() {
        let (offered, state_machine) = (OfferedView::default(), StateMachine::default());
        offered.offer(&state_machine);
        assert!(offered.get().is_none(), "no reader had come");
        offered.offer(&state_machine);
        assert!(offered.get().is_some() && offered.get().is_some());
        offered.withdraw();
        assert!(offered.get().is_none());
    }
}
