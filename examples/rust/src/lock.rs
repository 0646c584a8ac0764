//! This worker writes while it holds a lock.
//!
//! It may be paused between two writes, for example while its virtual machine is migrated. Its lease then expires,
//! another worker gets the lock, and the first worker's next write comes too late. The lock alone is therefore not
//! enough: the resource must compare the fencing tokens of its writers, and refuse the older one.
use std::time::Duration;

use etcd_client::{Client, Error, LockOptions};
use tokio::time::{Instant, sleep};

use crate::lease::{self, TTL_S};

/// `write` receives the lock's fencing token, which is higher for each new holder, and returns whether the resource has
/// accepted the write. A resource that accepts every write has the bug.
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
