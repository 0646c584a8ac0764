//! Enters payments into a ledger.
//!
//! A call that gets no answer in time may have been done all the same. The old form takes it for not done, and enters the payment once
//! more, under a new key. The mended form has one key for each payment, and only creates it.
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
            Form::Mended => format!("ledger/{payment}"),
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
