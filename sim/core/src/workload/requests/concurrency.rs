//! Generates random requests about one lock and one election. Their keys sort before the keys that other requests
//! write.
use detcd_history::{Concurrency, Contender, Request};

use super::Drawing;

pub(super) const LOCK: &str = "job";
pub(super) const ELECTION: &str = "boss";

impl Drawing<'_> {
    /// Generates a lock or election request. Any client may release a lock or a leadership that another client holds.
    /// Some locks and leaderships are released only when their lease ends.
    pub(super) fn concurrency(&mut self) -> Request {
        let Some(lease) = self.lease() else { return self.lease_request() };
        let is_lock = self.draw.chance(40);
        let name = if is_lock { LOCK } else { ELECTION };
        let entrant = Contender { name: name.into(), lease };
        // Most clients give up soon, because they make no other call meanwhile.
        let wait_ms = self.options.timeout_ms / self.draw.one_of(&[100, 20, 20, 10, 10, 2]);
        let turn = self.known.turns.get(name).filter(|_| self.draw.chance(60));
        let ends = turn.is_some() || self.draw.chance(10);
        let (contender, created) = turn.cloned().unwrap_or_else(|| (entrant.clone(), self.known.revision.max(1)));
        Request::Concurrency(match self.draw.below(6) {
            _ if is_lock && ends => Concurrency::Unlock { contender },
            _ if is_lock => Concurrency::Lock { contender: entrant, wait_ms },
            0 => Concurrency::Leader { name: entrant.name },
            1 => Concurrency::Observe { name: entrant.name, wait_ms },
            2 if ends => Concurrency::Proclaim { contender, created, value: self.value() },
            _ if ends => Concurrency::Resign { contender, created },
            _ => Concurrency::Campaign { contender: entrant, value: self.value(), wait_ms },
        })
    }
}
