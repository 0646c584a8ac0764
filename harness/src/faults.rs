//! These methods let a test inject faults into the cluster, and wait for events of its members.
use std::time::Duration;

use detcd_sim_core::{
    faults::Targets,
    monitor::{target::Target, trigger::Trigger},
    scenario::{FaultEntry, Scenario, schedule::Schedule},
};
use futures::channel::oneshot;
use tokio::time::sleep;

use crate::{
    store::Store,
    world::{Machine, World},
};

/// A test that waits for a leader checks for one at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl World {
    /// Injects a fault now, and returns when the fault is over. The fault has the same fields as in [`Test::scenario`].
    /// It ends on time even if the program that called this method is killed first.
    ///
    /// ```
    /// # use std::time::Duration;
    /// detcd_test::Test::default().seeds(1..=2).run(|world| async move {
    ///     world.inject("kind = 'latency', on = 'leader', extra_ms = 300, duration_ms = 5_000").await;
    ///     assert!(world.now() >= Duration::from_secs(5));
    /// });
    /// ```
    ///
    /// With a field such as `when = 'before fsync 2 after proposed'`, the fault begins at that event of a member. If
    /// the fault would leave the cluster without a quorum, it is delayed until the cluster can tolerate it, and skipped
    /// if that takes more than five seconds. Set `keep_quorum = false` to inject it anyway.
    ///
    /// The faults that hit calls take the name of one of your programs, as in `kind = 'hold_watch', on = 'cache',
    /// key = 'config/', duration_ms = 3_000`. They are `hold_watch`, `batch_watch`, `break_watch`, `lose_answer`,
    /// `fail_call` and `expire_lease`. For other faults of a program, use the methods of its [`Machine`].
    ///
    /// # Panics
    /// It panics if the description of the fault is invalid.
    ///
    /// [`Test::scenario`]: crate::Test::scenario
    pub async fn inject(&self, fault: &str) {
        // A syntax error is ignored here, because the call of `Scenario::parse_beside` below reports it.
        let fields = format!("fault = {{ {fault} }}").parse::<toml::Table>().unwrap_or_default();
        let has = |field| fields.get("fault").is_some_and(|fault| fault.get(field).is_some());
        let has_time = ["when", "at_ms", "every_ms"].into_iter().any(has);
        let time = if has_time { "" } else { ", at_ms = [0]" };
        let detcd_sim_core::scenario::Cluster { nodes, spares, .. } = self.inside().scenario.cluster;
        let text = format!(
            "claim = 'A fault is injected.'\nrun_ms = 86_400_000\ncluster = {{ nodes = {nodes}, spares = {spares} }}\n\
             faults = [{{ {fault}{time} }}]"
        );
        let scenario = Scenario::parse_beside("World::inject", &text, &self.program_names());
        let scenario = scenario.unwrap_or_else(|error| panic!("{error}"));
        for FaultEntry { fault, program, .. } in &scenario.faults {
            let is_possible = program.is_none() || fault.properties().targets == Targets::Program;
            assert!(
                is_possible,
                "World::inject: {} cannot hit a program; use the methods of its Machine",
                fault.kind()
            );
        }
        let schedule = Schedule::new(&scenario, self.next_seed("fault")).delayed(self.now());
        let injector = self.inside().injector.clone();
        let (over, ended) = oneshot::channel();
        self.start_beside(async move {
            injector.inject_also(schedule).await;
            let _ = over.send(()); // The test may have ended.
        });
        let _ = ended.await; // An error means that the run is over.
    }

    /// Waits until a member reports this event, and returns that member's machine. The events are the same as for
    /// `when` in a scenario, such as `snapshot_sent` or `after fsync 3`.
    ///
    /// A spawned task that awaits this method resumes up to five milliseconds after the event. Use [`World::inject`]
    /// with `when` for a fault that must strike at the exact moment.
    ///
    /// # Panics
    /// It panics if there is no event with this name.
    pub async fn event(&self, event: &str) -> Machine {
        let trigger = Trigger::parse(event).unwrap_or_else(|error| panic!("World::event: {error}"));
        let reached = self.inside().recorder.wait_for(trigger, Target::Any).await;
        self.member(reached.expect("the record lives as long as the run").0)
    }

    /// Transfers the leadership to another member, and returns the new leader's machine.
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
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Compacts the store at its current revision, which discards all older versions of the keys and cancels the
    /// watches that still need them. Returns the oldest revision that is left.
    pub async fn compact(&self) -> i64 {
        let store = Store::of(self);
        let revision = store.revision().await;
        store.compact(revision).await;
        self.note("test", format_args!("compacts the store to revision {revision}"));
        revision
    }

    /// Revokes a lease as if its TTL had run out, which deletes its keys.
    ///
    /// # Panics
    /// It panics if there is no such lease.
    pub async fn end_lease(&self, lease: i64) {
        assert!(Store::of(self).revoke(lease).await, "there is no lease {lease}");
        self.note("test", format_args!("ends lease {lease}"));
    }
}
