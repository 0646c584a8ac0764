//! Injected bugs that change answers, as a bug in a service would.
use detcd_history::{Answer, Body, Request, SortOrder};

use super::InjectedBug as Bug;

impl Bug {
    /// Changes an answer on its way to the client.
    pub fn alter_answer(self, request: &Request, answer: &mut Answer) {
        if !self.strikes_in(answer.term) {
            return;
        }
        match (self, &mut answer.body) {
            (Bug::EarlyLock, Body::Lock { .. }) => answer.revision -= 1,
            (Bug::UncompactedHash, Body::HashKv { compacted, .. }) => *compacted = -1,
            _ => {}
        }
        let (Request::Range(range), Body::Range { kvs, count, more }) = (request, &mut answer.body) else { return };
        match self {
            Bug::MissingMore => *more = false,
            Bug::MissingKey if kvs.len() > 2 => drop(kvs.pop()),
            Bug::WrongCount if !range.count_only => *count = kvs.len() as i64,
            Bug::IgnoredOrder if range.sort.order != SortOrder::Unspecified => kvs.sort_by(|a, b| a.key.cmp(&b.key)),
            _ => {}
        }
    }
}
