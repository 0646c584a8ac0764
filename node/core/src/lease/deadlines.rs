//! Tracks when leases expire. Only the leader decides that, by its own monotonic clock. etcd does this in
//! `server/lease/lessor.go`.
//!
//! A lease lives for at least its TTL after each renewal:
//! - A new leader does not know when leases were renewed. So it restarts every lease, from its last checkpoint if it
//!   has one. It adds one election timeout, because the old leader may have renewed leases until then.
//! - The clock is read only once per tick. So when a lease is renewed between two ticks, its TTL counts from the latest
//!   time at which the next tick may come.
//! - A pause of the process does not count, because clients could not renew their leases during it. Each lease has the
//!   same time left afterwards.
use std::collections::{BTreeMap, BTreeSet};

use super::{Lease, Leases};
use crate::{
    image,
    limits::LEASE_TTL_MAX,
    types::{LeaseId, Millis, RequestId},
};

/// The state of a lease as the leader sees it, with the time that it has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseTime {
    /// The lease has at least this many milliseconds left.
    Left(u64),
    Missing,
    /// The lease has expired, and its revocation is being replicated.
    Expired,
}

#[derive(Debug, Clone)]
pub struct Deadlines {
    /// The longest normal gap between two ticks. A longer one means that the process was paused.
    tick_gap_max_ms: u64,
    /// The time between two checkpoints of a lease. `None` if checkpoints are off.
    checkpoint_ms: Option<u64>,
    last_tick: Millis,
    /// The sum of all times between ticks, without pauses. All deadlines are on this clock.
    now: u64,
    /// The state that only a leader has. `None` if this member does not lead.
    leading: Option<Leading>,
}

image!(Deadlines { tick_gap_max_ms, checkpoint_ms, last_tick, now, leading });

#[derive(Debug, Clone)]
struct Leading {
    /// The time from which the TTL of a lease counts if it has not been renewed under this leader.
    old_leases_start: u64,
    /// The position of the next inherited lease that needs a deadline. A new leader assigns these deadlines in several
    /// steps. `None` once all inherited leases have one.
    next: Option<Next>,
    deadlines: BTreeMap<LeaseId, u64>,
    /// The entries of `deadlines`, ordered by deadline.
    queue: BTreeSet<(u64, LeaseId)>,
    /// Maps each expired lease to the id of the request that revokes it. These requests are in the log but not applied
    /// yet.
    being_revoked: BTreeMap<LeaseId, RequestId>,
    /// `(due, next)`: a round of lease checkpoints is due at the time `due`, and resumes in the list of leases at
    /// `next`.
    checkpoints: (u64, Next),
}

image!(Leading { old_leases_start, next, deadlines, queue, being_revoked, checkpoints });

/// The position at which an iteration over all leases resumes.
#[derive(Debug, Clone, Copy)]
enum Next {
    First,
    After(LeaseId),
}

image!(enum Next { 0 => First, 1 => After(id) });

impl Next {
    fn id(self) -> Option<LeaseId> {
        match self {
            Next::First => None,
            Next::After(id) => Some(id),
        }
    }
}

impl Deadlines {
    pub fn new(tick_gap_max_ms: u64, checkpoint_ms: Option<u64>) -> Deadlines {
        Deadlines { tick_gap_max_ms, checkpoint_ms, last_tick: Millis(0), now: 0, leading: None }
    }

    /// Advances the clock to `now`, unless the gap was a pause of the process.
    pub fn tick(&mut self, now: Millis) {
        let gap = now.0.saturating_sub(self.last_tick.0);
        self.now += if gap <= self.tick_gap_max_ms { gap } else { 0 };
        self.last_tick = now;
    }

    pub fn last_tick(&self) -> Millis {
        self.last_tick
    }

    /// Starts tracking lease deadlines. Call it when this member becomes leader. Existing leases last `extension_ms`
    /// longer than their TTL. etcd's counterpart is `Promote` in `server/lease/lessor.go`.
    pub fn lead(&mut self, extension_ms: u64) {
        self.leading = Some(Leading {
            old_leases_start: self.now + self.tick_gap_max_ms + extension_ms,
            next: Some(Next::First),
            deadlines: BTreeMap::new(),
            queue: BTreeSet::new(),
            being_revoked: BTreeMap::new(),
            checkpoints: (self.now + self.checkpoint_ms.unwrap_or_default(), Next::First),
        });
    }

    pub fn stop_leading(&mut self) {
        self.leading = None;
    }

    /// Whether any lease inherited from an earlier leader still needs a deadline.
    pub fn has_leases_without_deadline(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.next.is_some())
    }

    /// Gives deadlines to at most `max` of the leases that existed when this member became leader.
    pub fn add_missing_deadlines(&mut self, leases: &Leases, max: usize) {
        let Some(leading) = &mut self.leading else { return };
        let Some(next) = leading.next else { return };
        for (at, (id, lease)) in leases.after(next.id()).enumerate() {
            if at == max {
                return;
            }
            leading.next = Some(Next::After(id));
            if !leading.deadlines.contains_key(&id) && !leading.being_revoked.contains_key(&id) {
                leading.set(id, leading.old_leases_start + lifetime_ms(lease));
            }
        }
        leading.next = None;
    }

    /// Returns the time that the lease has left, or `None` if this member is not the leader.
    pub fn left(&self, id: LeaseId, leases: &Leases) -> Option<LeaseTime> {
        let leading = self.leading.as_ref()?;
        let Some(lease) = leases.get(id) else { return Some(LeaseTime::Missing) };
        if leading.being_revoked.contains_key(&id) {
            return Some(LeaseTime::Expired);
        }
        let deadline = leading.deadlines.get(&id).copied().unwrap_or(leading.old_leases_start + lifetime_ms(lease));
        Some(LeaseTime::Left(deadline.saturating_sub(self.now + self.tick_gap_max_ms)))
    }

    /// Restarts the lease's full TTL. The lease must exist and must not have expired.
    pub fn renew(&mut self, id: LeaseId, lease: &Lease) {
        let from = self.now + self.tick_gap_max_ms;
        if let Some(leading) = &mut self.leading {
            leading.set(id, from + to_ms(lease.ttl));
        }
    }

    /// Updates the deadline of the lease `id`. Call it after each applied entry that may have granted or revoked that
    /// lease. `request` is the entry's request id, and `granted` tells whether the entry granted the lease.
    pub fn applied(&mut self, id: LeaseId, request: RequestId, granted: bool, leases: &Leases) {
        let Some(leading) = &mut self.leading else { return };
        // Other entries about an expired lease may be applied before its revocation. The lease stays expired until the
        // revocation itself is applied.
        let is_revocation = leading.being_revoked.get(&id) == Some(&request);
        if is_revocation {
            leading.being_revoked.remove(&id);
        }
        let begins = (granted || is_revocation) && !leading.being_revoked.contains_key(&id);
        match leases.get(id) {
            // The lease was just granted, or an alarm prevented its revocation. Either way it gets its full TTL.
            Some(lease) if begins => self.renew(id, lease),
            Some(_) => {}
            None => leading.forget(id),
        }
    }

    pub fn has_expired(&self) -> bool {
        let first = self.leading.as_ref().and_then(|leading| leading.queue.first());
        first.is_some_and(|(deadline, _)| *deadline <= self.now)
    }

    /// Takes up to `max` expired leases, each paired with a new request id from `next_request`. The caller must revoke
    /// each lease under that id. Leases in `spared` are skipped, and are considered again at the next tick.
    pub fn take_expired(
        &mut self,
        max: usize,
        spared: &BTreeSet<LeaseId>,
        mut next_request: impl FnMut() -> RequestId,
    ) -> Vec<(LeaseId, RequestId)> {
        let Some(leading) = &mut self.leading else { return Vec::new() };
        let mut taken = Vec::new();
        while taken.len() < max
            && let Some((deadline, id)) = leading.queue.first().copied()
            && deadline <= self.now
        {
            if spared.contains(&id) {
                leading.set(id, self.now + 1);
                continue;
            }
            let request = next_request();
            leading.forget(id);
            leading.being_revoked.insert(id, request);
            taken.push((id, request));
        }
        taken
    }

    /// Returns `(lease id, seconds left)` pairs for a lease checkpoint, or nothing if no checkpoint is due. One call
    /// looks at up to `max` leases, and the next call continues from there. As in etcd, a lease is left out if it will
    /// expire before the next round of checkpoints.
    pub fn take_checkpoints(&mut self, leases: &Leases, max: usize) -> Vec<(LeaseId, i64)> {
        let (Some(leading), Some(interval)) = (&mut self.leading, self.checkpoint_ms) else { return Vec::new() };
        let (due, next) = leading.checkpoints;
        let mut remaining = Vec::new();
        if self.now < due {
            return remaining;
        }
        for (at, (id, _)) in leases.after(next.id()).enumerate() {
            if at == max {
                return remaining;
            }
            leading.checkpoints.1 = Next::After(id);
            let left = leading.deadlines.get(&id).map_or(0, |deadline| deadline.saturating_sub(self.now));
            if left > interval {
                remaining.push((id, left.div_ceil(1_000) as i64));
            }
        }
        leading.checkpoints = (self.now + interval, Next::First);
        remaining
    }

    /// The number of expired leases whose revocation was not applied yet.
    pub fn being_revoked(&self) -> usize {
        self.leading.as_ref().map_or(0, |leading| leading.being_revoked.len())
    }
}

impl Leading {
    fn set(&mut self, id: LeaseId, deadline: u64) {
        self.forget(id);
        self.deadlines.insert(id, deadline);
        self.queue.insert((deadline, id));
    }

    fn forget(&mut self, id: LeaseId) {
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.queue.remove(&(deadline, id));
        }
    }
}

/// Returns the lease's lifetime if it is not renewed: the time left at its last checkpoint, or otherwise its full TTL.
fn lifetime_ms(lease: &Lease) -> u64 {
    to_ms(if lease.remaining > 0 { lease.remaining.min(lease.ttl) } else { lease.ttl })
}

/// Converts a TTL to milliseconds. It is clamped, because it may come from a damaged file.
pub fn to_ms(seconds: i64) -> u64 {
    seconds.clamp(0, LEASE_TTL_MAX) as u64 * 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: u64 = 100;
    const GAP_MAX: u64 = 500;
    const EXTENSION: u64 = 1_000;
    const CHECKPOINT: u64 = 10_000;
    const REVOCATION: RequestId = RequestId(7);

    struct Leader {
        leases: Leases,
        deadlines: Deadlines,
        now: u64,
    }

    impl Leader {
        /// Creates a new leader that inherits one lease for each `(id, TTL)` in `old`.
        fn new(old: &[(i64, i64)]) -> Leader {
            let mut leases = Leases::default();
            for (id, ttl) in old {
                leases.grant(LeaseId(*id), *ttl, None).unwrap();
            }
            let mut deadlines = Deadlines::new(GAP_MAX, Some(CHECKPOINT));
            deadlines.tick(Millis(70_000));
            deadlines.lead(EXTENSION);
            Leader { leases, deadlines, now: 70_000 }
        }

        fn grant(&mut self, id: i64, ttl: i64) {
            self.leases.grant(LeaseId(id), ttl, None).unwrap();
            self.deadlines.applied(LeaseId(id), RequestId(0), true, &self.leases);
        }

        /// Ticks until a lease expires. Returns the expired leases, and the time since the start in milliseconds.
        fn wait(&mut self) -> (Vec<i64>, u64) {
            loop {
                self.now += TICK;
                self.deadlines.tick(Millis(self.now));
                while self.deadlines.has_leases_without_deadline() {
                    self.deadlines.add_missing_deadlines(&self.leases, 2);
                }
                let expired = self.deadlines.take_expired(9, &BTreeSet::new(), || REVOCATION);
                if !expired.is_empty() {
                    return (expired.into_iter().map(|(id, _)| id.0).collect(), self.now - 70_000);
                }
            }
        }
    }

    #[test]
    fn a_lease_lives_from_its_last_renewal_on() {
        let mut leader = Leader::new(&[]);
        leader.grant(1, 5);
        leader.grant(2, 3);
        assert_eq!(leader.wait(), (vec![2], 3_000 + GAP_MAX));
        leader.deadlines.renew(LeaseId(1), leader.leases.get(LeaseId(1)).unwrap());
        assert_eq!(leader.deadlines.left(LeaseId(1), &leader.leases), Some(LeaseTime::Left(5_000)));
        assert_eq!(leader.wait(), (vec![1], 8_000 + 2 * GAP_MAX));
        assert_eq!(leader.deadlines.left(LeaseId(1), &leader.leases), Some(LeaseTime::Expired));
        assert_eq!(leader.deadlines.left(LeaseId(3), &leader.leases), Some(LeaseTime::Missing));
        leader.deadlines.stop_leading();
        assert_eq!(leader.deadlines.left(LeaseId(1), &leader.leases), None);
    }

    #[test]
    fn a_new_leader_lets_old_leases_live_longer() {
        let mut leader = Leader::new(&[(1, 5), (-2, 2), (3, 2), (4, 6), (5, 2)]);
        leader.leases.set_remaining(LeaseId(1), 1);
        assert_eq!(leader.deadlines.left(LeaseId(3), &leader.leases), Some(LeaseTime::Left(2_000 + EXTENSION)));
        leader.deadlines.renew(LeaseId(4), leader.leases.get(LeaseId(4)).unwrap());
        assert_eq!(leader.wait(), (vec![1], 1_000 + GAP_MAX + EXTENSION));
        assert_eq!(leader.wait(), (vec![-2, 3, 5], 2_000 + GAP_MAX + EXTENSION));
        assert_eq!(leader.wait(), (vec![4], 6_000 + GAP_MAX));
    }

    #[test]
    fn a_pause_does_not_count() {
        let mut leader = Leader::new(&[]);
        leader.grant(1, 2);
        leader.now += 60_000;
        assert_eq!(leader.wait(), (vec![1], 62_000 + GAP_MAX + TICK));
    }

    #[test]
    fn a_lease_whose_revocation_failed_expires_again() {
        let mut leader = Leader::new(&[]);
        leader.grant(1, 2);
        leader.wait();
        assert_eq!(leader.deadlines.being_revoked(), 1);
        leader.deadlines.applied(LeaseId(1), REVOCATION, false, &leader.leases);
        assert_eq!(leader.wait(), (vec![1], 2 * (2_000 + GAP_MAX)));
        leader.leases.revoke(LeaseId(1)).unwrap();
        leader.deadlines.applied(LeaseId(1), REVOCATION, false, &leader.leases);
        assert_eq!(leader.deadlines.being_revoked(), 0);
    }

    /// Another entry about the lease may be applied before the revocation, such as a client's attempt to grant the
    /// lease again or the removal of its checkpoint. That entry must not revive the lease.
    #[test]
    fn an_expired_lease_stays_expired_until_its_revocation_is_applied() {
        let mut leader = Leader::new(&[]);
        leader.grant(1, 2);
        leader.wait();
        leader.deadlines.applied(LeaseId(1), RequestId(8), false, &leader.leases);
        assert_eq!(leader.deadlines.left(LeaseId(1), &leader.leases), Some(LeaseTime::Expired));
    }

    /// The time in a checkpoint is rounded up, and includes the extension that a new leader adds. If it were not capped
    /// at the TTL, each change of leader would make the lease longer.
    #[test]
    fn a_checkpoint_gives_no_lease_more_than_its_time_to_live() {
        let with = |remaining| lifetime_ms(&Lease { ttl: 5, remaining, ..Lease::default() });
        assert_eq!([0, 3, 5, 7].map(with), [5_000, 3_000, 5_000, 5_000]);
    }

    #[test]
    fn long_leases_get_checkpoints() {
        let mut leader = Leader::new(&[(1, 100), (2, 5), (3, 12), (4, 200)]);
        let wait = |leader: &mut Leader, ms: u64| {
            for _ in 0..ms / TICK {
                leader.now += TICK;
                leader.deadlines.tick(Millis(leader.now));
                leader.deadlines.add_missing_deadlines(&leader.leases, 9);
            }
        };
        let take = |leader: &mut Leader| {
            let taken = leader.deadlines.take_checkpoints(&leader.leases, 3);
            taken.into_iter().map(|(id, left)| (id.0, left)).collect::<Vec<_>>()
        };
        wait(&mut leader, CHECKPOINT - TICK);
        assert_eq!(take(&mut leader), []);
        wait(&mut leader, TICK);
        // Each lease has 1.5 seconds on top of its TTL, because a new leader extends the leases that it inherits.
        assert_eq!(take(&mut leader), [(1, 92)], "the others end before the next checkpoint, or come in the next call");
        assert_eq!(take(&mut leader), [(4, 192)]);
        assert_eq!(take(&mut leader), []);
        wait(&mut leader, CHECKPOINT);
        assert_eq!(take(&mut leader), [(1, 82)]);
    }

    #[test]
    fn a_lease_from_a_damaged_file_lives_for_the_longest_time_that_is_granted() {
        let mut leader = Leader::new(&[]);
        leader.leases.restore(LeaseId(1), i64::MAX, i64::MAX);
        leader.deadlines.applied(LeaseId(1), RequestId(0), true, &leader.leases);
        let longest = LeaseTime::Left(LEASE_TTL_MAX as u64 * 1_000);
        assert_eq!(leader.deadlines.left(LeaseId(1), &leader.leases), Some(longest));
    }

    #[test]
    fn a_spared_lease_expires_at_the_next_tick_and_holds_up_no_other() {
        let mut deadlines = Deadlines::new(GAP_MAX, None);
        deadlines.lead(0);
        let [spared, other] = [1, 2].map(LeaseId);
        deadlines.renew(spared, &Lease::default());
        deadlines.renew(other, &Lease::default());
        deadlines.tick(Millis(GAP_MAX));
        assert_eq!(deadlines.take_expired(1, &[spared].into(), || REVOCATION), [(other, REVOCATION)]);
        assert!(!deadlines.has_expired());
        deadlines.tick(Millis(GAP_MAX + TICK));
        assert_eq!(deadlines.take_expired(1, &BTreeSet::new(), || REVOCATION), [(spared, REVOCATION)]);
    }
}
