//! A worker that writes while it holds a lock.
//!
//! It may be paused between two writes: by a virtual machine that moves, or by a laptop that sleeps. Then its lease runs out, another
//! worker gets the lock, and the next write of the first one comes too late. So the lock alone is not enough. The resource must
//! compare the tokens of its writers, and refuse the older one.
use std::time::Duration;

use etcd_client::{Client, Error, LockOptions};
use tokio::time::{Instant, sleep};

use crate::lease::{self, TTL_S};

/// `write` gets the lock's token, which is higher for each new holder. It returns whether the resource has taken the write. A resource
/// that takes every write has the bug.
pub async fn run(client: Client, write: impl Fn(i64) -> bool) {
    loop {
        // An error means that the cluster does not answer.
        let _ = hold(client.clone(), &write).await;
        sleep(Duration::from_secs(1)).await;
    }
}

/// Takes the lock and writes while holding it. Returns when the lock is lost.
async fn hold(mut client: Client, write: impl Fn(i64) -> bool) -> Result<(), Error> {
    let begin = Instant::now();
    let lease = client.lease_grant(TTL_S, None).await?.id();
    let renewing = lease::renew(client.clone(), lease, begin);
    let working = async {
        let lock = client.lock("report", Some(LockOptions::new().with_lease(lease))).await?;
        let token = lock.header().map_or(0, |header| header.revision());
        while write(token) {
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    };
    tokio::select! { biased; result = working => result, () = renewing => Ok(()) }
}
