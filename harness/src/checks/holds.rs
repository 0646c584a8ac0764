//! The holder of a lock has a lease.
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
    store::Store,
    tally::{Check, Kind},
    world::World,
};

/// The time between two looks at the store.
const LOOK: Duration = Duration::from_millis(100);

/// A program claims a key until it drops this.
#[must_use = "the claim ends when this is dropped"]
pub struct Holds(Arc<AtomicBool>);

impl World {
    /// A program holds a lock, leads, or is registered: from now on this key must be in the store, with this lease. The run fails if
    /// the store says otherwise.
    ///
    /// A program that is paused cannot notice that its lease has run out. So do not pause it for longer than the lease lasts.
    #[track_caller]
    pub fn holds(&self, who: impl Display, key: impl AsRef<[u8]>, lease: i64) -> Holds {
        let check = self.check(Kind::Holds, who);
        let key = key.as_ref().to_vec();
        self.note(&check.name, format_args!("has {} with lease {lease:x}", key.escape_ascii()));
        let has_ended = Arc::new(AtomicBool::new(false));
        self.spawn(look(self.clone(), check, key, lease, has_ended.clone()));
        Holds(has_ended)
    }
}

impl Drop for Holds {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

async fn look(world: World, check: Check, key: Vec<u8>, lease: i64, has_ended: Arc<AtomicBool>) {
    let store = Store::of(&world);
    let who = &check.name;
    let name = key.escape_ascii();
    while !has_ended.load(Relaxed) {
        let answer = store.range(&key, b"").await;
        // The claim was there before the question, and only counts if it is still there.
        if has_ended.load(Relaxed) {
            return world.note(who, format_args!("gives {name} up"));
        }
        check.mark_run();
        let owner = answer.kvs.first().map(|kv| kv.lease);
        let why = match owner {
            Some(owner) if owner == lease => {
                sleep(LOOK).await;
                continue;
            }
            None => "the store does not have it any more".to_owned(),
            Some(0) => "in the store it has no lease, and would stay if its holder died".to_owned(),
            Some(owner) => format!("in the store it belongs to lease {owner:x}"),
        };
        return world.fail(format_args!("{who} says that it has {name} with lease {lease:x}, but {why}"));
    }
}
