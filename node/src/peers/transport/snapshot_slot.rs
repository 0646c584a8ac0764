//! Ensures that only one snapshot is received at a time. A snapshot from a later term preempts one from an earlier
//! term, whose sender is no longer the leader.
use detcd_core::types::Term;
use parking_lot::Mutex;
use tokio::sync::oneshot;

#[derive(Default)]
pub struct SnapshotSlot(Mutex<State>);

#[derive(Default)]
struct State {
    /// The number of permits that were given out so far.
    count: u64,
    current: Option<Current>,
}

struct Current {
    number: u64,
    term: Term,
    /// This is dropped when another snapshot takes the slot, which makes the permit's `revoked` resolve.
    _revoke: oneshot::Sender<()>,
}

/// The permit to receive a snapshot.
pub struct Permit {
    number: u64,
    /// Resolves when a snapshot of a later term takes the slot.
    pub revoked: oneshot::Receiver<()>,
}

impl SnapshotSlot {
    pub fn begin(&self, term: Term) -> Option<Permit> {
        let mut state = self.0.lock();
        if state.current.as_ref().is_some_and(|current| current.term >= term) {
            return None;
        }
        let (sender, revoked) = oneshot::channel();
        state.count += 1;
        let number = state.count;
        state.current = Some(Current { number, term, _revoke: sender });
        Some(Permit { number, revoked })
    }

    pub fn end(&self, number: u64) {
        let mut state = self.0.lock();
        state.current.take_if(|current| current.number == number);
    }
}

impl Permit {
    pub fn number(&self) -> u64 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_a_later_term_takes_the_slot() {
        let snapshot_slot = SnapshotSlot::default();
        let mut first = snapshot_slot.begin(Term(2)).unwrap();
        for term in [1, 2] {
            assert!(snapshot_slot.begin(Term(term)).is_none());
        }
        assert_eq!(first.revoked.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        let second = snapshot_slot.begin(Term(3)).unwrap();
        assert_eq!(first.revoked.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        snapshot_slot.end(first.number()); // The first permit no longer has the slot.
        assert!(snapshot_slot.begin(Term(3)).is_none());
        snapshot_slot.end(second.number());
        assert!(snapshot_slot.begin(Term(1)).is_some());
    }
}
