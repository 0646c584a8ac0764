//! Keeps a lease alive. Every service in this crate that has a lease uses this module.
use std::time::Duration;

use etcd_client::Client;
use tokio::time::{Instant, sleep, timeout_at};

pub const TTL_S: i64 = 5;
/// How long the owner relies on the lease. This is shorter than the TTL, because clocks run at different speeds.
const VALID: Duration = Duration::from_secs(4);
const INTERVAL: Duration = Duration::from_secs(1);

/// Renews a lease that the client requested at `begin`. If the renewals fail, this returns before the lease can expire,
/// and the owner must then stop.
pub async fn renew(mut client: Client, lease: i64, begin: Instant) {
    let mut valid_until = begin + VALID;
    let Ok(Ok((mut keeper, mut answers))) = timeout_at(valid_until, client.lease_keep_alive(lease)).await else {
        return;
    };
    loop {
        let sent = Instant::now();
        let renewal = async {
            keeper.keep_alive().await?;
            answers.message().await
        };
        match timeout_at(valid_until, renewal).await {
            Ok(Ok(Some(answer))) if answer.ttl() > 0 => valid_until = sent + VALID,
            _ => return,
        }
        sleep(INTERVAL).await;
    }
}
