//! This service enters payments into a ledger.
//!
//! A call that times out may still have taken effect. The old form assumes that it has not, and enters the payment
//! again under a new key. The fixed form has one key for each payment, and writes it only if it does not exist.
use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};
use tokio::time::{sleep, timeout};

use crate::Form;

const ANSWER: Duration = Duration::from_secs(1);

/// Returns once the payment is in the ledger.
pub async fn enter(client: &mut Client, payment: u32, form: Form) {
    for attempt in 0.. {
        let key = match form {
            Form::Old => format!("ledger/{payment}-{attempt}"),
            Form::Fixed => format!("ledger/{payment}"),
        };
        let is_new = Compare::create_revision(key.clone(), CompareOp::Equal, 0);
        let entry = Txn::new().when([is_new]).and_then([TxnOp::put(key, payment.to_string(), None)]);
        // If the key already exists, an earlier attempt has created it.
        if let Ok(Ok(_)) = timeout(ANSWER, client.txn(entry)).await {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
}
