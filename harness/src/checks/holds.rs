//! This check verifies that the holder of a lock still has its key and its lease.
use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::sleep;

use crate::{
    coverage::{Check, Kind},
    store::Store,
    world::World,
};

/// The check reads the store at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A program claims to own a key until it drops this guard.
#[must_use = "the claim ends when this is dropped"]
pub struct Holds(Arc<AtomicBool>);

impl World {
    /// Declares that a program holds a lock, is the leader, or is registered. Until the guard is dropped, the key must
    /// be in the store and attached to this lease. Otherwise the run fails.
    ///
    /// A paused program cannot notice that its lease has expired, so do not pause it for longer than the lease's TTL.
    #[track_caller]
    pub fn holds(&self, who: impl Display, key: impl AsRef<[u8]>, lease: i64) -> Holds {
        let check = self.check(Kind::Holds, who);
        let key = key.as_ref().to_vec();
        self.note(&check.name, format_args!("has {} with lease {lease:x}", key.escape_ascii()));
        let has_ended = Arc::new(AtomicBool::new(false));
        self.spawn(verify(self.clone(), check, key, lease, has_ended.clone()));
        Holds(has_ended)
    }
}

impl Drop for Holds {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

async fn verify(world: World, check: Check, key: Vec<u8>, lease: i64, has_ended: Arc<AtomicBool>) {
    let store = Store::of(&world);
    let who = &check.name;
    let name = key.escape_ascii();
    while !has_ended.load(Relaxed) {
        let answer = store.range(&key, b"").await;
        // The guard may have been dropped during the read. The key may then be gone for good reason, so the answer is
        // not checked.
        if has_ended.load(Relaxed) {
            return world.note(who, format_args!("gives {name} up"));
        }
        check.mark_run();
        let owner = answer.kvs.first().map(|kv| kv.lease);
        let why = match owner {
            Some(owner) if owner == lease => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            None => "the store does not have it any more".to_owned(),
            Some(0) => "in the store it has no lease, and would stay if its holder died".to_owned(),
            Some(owner) => format!("in the store it belongs to lease {owner:x}"),
        };
        return world.fail(format_args!("{who} says that it has {name} with lease {lease:x}, but {why}"));
    }
}
