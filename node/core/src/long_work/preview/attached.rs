//! The keys that a long transaction attaches to leases. A transaction may name 100,000 leases, so a preview attaches
//! the keys to a lease only when it has to check permissions on that lease.
use crate::{lease::Leases, mvcc::KeyList, state_machine::auth::Auth, types::LeaseId};

#[derive(Default)]
pub struct AttachedKeys {
    keys: KeyList,
    /// `leases[i]` is the lease to which key `i` of `keys` is attached.
    leases: Vec<LeaseId>,
}

impl AttachedKeys {
    pub fn push(&mut self, key: &[u8], lease: LeaseId) {
        self.keys.push(key);
        self.leases.push(lease);
    }

    pub fn by_lease(self, auth: &Auth) -> GrownLeases {
        let borders = if auth.is_enabled() && !self.leases.is_empty() { auth.write_borders() } else { Vec::new() };
        let sample = |(key, lease)| {
            let writers = borders.partition_point(|border| *border <= self.keys.get(key)) as u32;
            Sample { lease, writers, key }
        };
        let mut samples: Vec<_> = (0..).zip(self.leases).map(sample).collect();
        samples.sort_unstable_by_key(|sample| (sample.lease, sample.writers));
        samples.dedup_by_key(|sample| (sample.lease, sample.writers));
        GrownLeases { keys: self.keys, samples }
    }
}

#[derive(Default)]
pub struct GrownLeases {
    keys: KeyList,
    /// The samples, sorted by lease.
    samples: Vec<Sample>,
}

/// One key that represents several newly attached keys of a lease in permission checks. The starts and ends of all
/// permitted ranges divide the key space into intervals, and all keys in an interval have the same write permissions.
/// So one key per lease and interval is enough.
struct Sample {
    lease: LeaseId,
    /// Identifies the interval of the key space that contains the key. All keys in an interval have the same write
    /// permissions.
    writers: u32,
    /// The key's index in the list of keys.
    key: u32,
}

impl GrownLeases {
    pub fn contains(&self, lease: LeaseId) -> bool {
        self.samples_of(lease).next().is_some()
    }

    /// Attaches to `lease` a sample of the keys that the long transaction adds to it. The sample is enough to decide
    /// which users may use the lease.
    pub fn attach(&self, lease: LeaseId, leases: &mut Leases) {
        self.samples_of(lease).for_each(|sample| leases.attach(self.keys.get(sample.key), lease));
    }

    fn samples_of(&self, lease: LeaseId) -> impl Iterator<Item = &Sample> {
        let first = self.samples.partition_point(|sample| sample.lease < lease);
        self.samples[first..].iter().take_while(move |sample| sample.lease == lease)
    }
}
