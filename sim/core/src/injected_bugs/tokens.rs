//! Holes in access control. The member gets another token than the one that the history has, so it decides as if it had left
//! out a check.
use super::InjectedBug as Bug;
use crate::history::{ROOT, Request, Text};

impl Bug {
    /// The user whose latest token the member gets, if not the call's own token.
    pub fn user_of_call(self, request: &Request, own: &Text) -> Option<Text> {
        let is_unchecked = match (self, request) {
            (Bug::UncheckedNestedTxn, Request::Txn(txn)) => {
                txn.success.iter().chain(&txn.failure).any(|operation| matches!(operation, Request::Txn(_)))
            }
            (Bug::UncheckedSerializableRead, Request::Range(range)) => range.serializable,
            (Bug::UncheckedLeaseKeys, Request::TimeToLive(request)) => request.keys,
            (Bug::EternalToken, _) => return Some(own.clone()),
            _ => false,
        };
        is_unchecked.then(|| ROOT.into())
    }

    /// As [`Bug::user_of_call`], for a stream of watches.
    pub fn user_of_watches(self) -> Option<Text> {
        (self == Bug::UncheckedWatch).then(|| ROOT.into())
    }
}
