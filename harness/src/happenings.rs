//! What a test makes happen to the cluster, and what it can wait for.
use std::time::Duration;

use detcd_sim_core::{
    monitor::{target::Target, trigger::Trigger},
    scenario::{Scenario, schedule::Schedule},
};
use futures::channel::oneshot;
use tokio::time::sleep;

use crate::{
    store::Store,
    world::{Machine, World},
};

/// How often the world is asked whether something has changed.
const LOOK: Duration = Duration::from_millis(10);

impl World {
    /// Injects a fault now, and returns when it is over. It ends in its time, even if the program that calls this is killed before.
    /// It has the fields that a fault of [`Test::scenario`] has:
    ///
    /// ```ignore
    /// world.inject("kind = 'latency', on = 'leader', extra_ms = 300, duration_ms = 5_000").await;
    /// ```
    ///
    /// With `when` it begins at an event of a member: `when = 'before fsync 2 after proposed'`. If a quorum would not remain, it
    /// waits up to five seconds until one does, or is not injected. `keep_quorum = false` injects it all the same.
    ///
    /// # Panics
    /// If the fault has mistakes.
    ///
    /// [`Test::scenario`]: crate::Test::scenario
    pub async fn inject(&self, fault: &str) {
        // If it has mistakes, the scenario names them.
        let fields = format!("fault = {{ {fault} }}").parse::<toml::Table>().unwrap_or_default();
        let has = |field| fields.get("fault").is_some_and(|fault| fault.get(field).is_some());
        let has_time = ["when", "at_ms", "every_ms"].into_iter().any(has);
        let time = if has_time { "" } else { ", at_ms = [0]" };
        let detcd_sim_core::scenario::Cluster { nodes, spares, .. } = self.inside().scenario.cluster;
        let text = format!(
            "claim = 'A fault is injected.'\nrun_ms = 86_400_000\ncluster = {{ nodes = {nodes}, spares = {spares} }}\n\
             faults = [{{ {fault}{time} }}]"
        );
        let scenario = Scenario::parse("World::inject", &text).unwrap_or_else(|error| panic!("{error}"));
        let schedule = Schedule::new(&scenario, self.next_seed("fault")).delayed(self.now());
        let injector = self.inside().injector.clone();
        let (over, ended) = oneshot::channel();
        self.start_beside(async move {
            injector.inject_also(schedule).await;
            let _ = over.send(()); // the test may have ended
        });
        let _ = ended.await; // an error means that the run is over
    }

    /// Waits until a member does this, and returns its machine. The events are those of `when` in a scenario, such as
    /// `snapshot_sent` or `after fsync 3`. A task of its own goes on up to five milliseconds later. A fault that must come at the
    /// very moment needs [`World::inject`].
    ///
    /// # Panics
    /// If there is no such event.
    pub async fn event(&self, event: &str) -> Machine {
        let trigger = Trigger::parse(event).unwrap_or_else(|error| panic!("World::event: {error}"));
        let reached = self.inside().recorder.wait_for(trigger, Target::Any).await;
        self.member(reached.expect("the record lives as long as the run").0)
    }

    /// Gives the leadership to another member, and returns its machine.
    pub async fn change_leader(&self) -> Machine {
        let old = self.wait_for_leader().await;
        loop {
            self.inject("kind = 'transfer_leadership', on = 'follower', duration_ms = 1_000").await;
            let new = self.wait_for_leader().await;
            if new.name != old.name {
                return new;
            }
        }
    }

    async fn wait_for_leader(&self) -> Machine {
        loop {
            match self.leader() {
                Some(leader) => return leader,
                None => sleep(LOOK).await,
            }
        }
    }

    /// Compacts the store: it forgets all older versions of the keys. Watches that are behind are cancelled. Returns the oldest
    /// revision that is left.
    pub async fn compact(&self) -> i64 {
        let store = Store::of(self);
        let revision = store.revision().await;
        store.compact(revision).await;
        self.note("test", format_args!("compacts the store to revision {revision}"));
        revision
    }

    /// Ends a lease, as if its time were over: its keys are deleted.
    ///
    /// # Panics
    /// If there is no such lease.
    pub async fn end_lease(&self, lease: i64) {
        assert!(Store::of(self).revoke(lease).await, "there is no lease {lease}");
        self.note("test", format_args!("ends lease {lease}"));
    }
}
