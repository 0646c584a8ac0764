//! Injected holes in access control. The member gets a different token than the history records, so it decides as if it
//! had skipped a check.
use detcd_history::{ROOT, Request, Text};

use super::InjectedBug as Bug;

impl Bug {
    /// Returns the user whose latest token the bug sends in place of the call's own token, or `None` if the bug leaves
    /// this call alone. `own` is the user who makes the call.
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

    /// Like [`Bug::user_of_call`], for a watch stream.
    pub fn user_of_watches(self) -> Option<Text> {
        (self == Bug::UncheckedWatch).then(|| ROOT.into())
    }
}
