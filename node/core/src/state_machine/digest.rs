//! A rolling digest of the effects of all entries.
//!
//! It covers the effects and not the entries themselves. So if two members apply the same entry with different results,
//! their digests differ from that entry on.
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{alarms::Alarm, membership::Membership};
use crate::{
    mvcc::{Fields, Record},
    types::{Digest, Index},
};

/// A stable 64-bit hash for digests and comparisons between members. It does not resist an attacker who chooses the
/// input.
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// Continues the digest with the effects of one entry.
pub(super) struct DigestBuilder(u64);

impl DigestBuilder {
    pub fn new(digest: Digest, index: Index) -> DigestBuilder {
        let mut builder = DigestBuilder(digest.0);
        builder.number(index.0);
        builder
    }

    pub fn number(&mut self, number: u64) -> &mut DigestBuilder {
        // Mix so that the digest depends on the order of the numbers, and changes even if the number is 0.
        let mixed = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = (mixed ^ (mixed >> 32)).wrapping_add(0x632b_e59b_d9b4_e019);
        self
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut DigestBuilder {
        self.0 = xxh3_64_with_seed(bytes, self.0);
        self
    }

    pub fn record(&mut self, record: &Record) {
        let Fields { key, value, position, created, version, lease, .. } = record.fields();
        self.number(position.main as u64)
            .number(position.sub as u64)
            .number(created.0 as u64)
            .number(version as u64)
            .number(lease.0 as u64)
            .bytes(key);
        value.with(|value| self.bytes(value));
    }

    pub fn alarm(&mut self, Alarm { kind, member }: Alarm) {
        self.number(kind.0 as u64).number(member.0);
    }

    pub fn membership(&mut self, membership: &Membership) {
        for member in membership.members() {
            self.number(member.id.0).number(u64::from(member.is_learner)).bytes(member.name.as_bytes());
            member.peer_urls.iter().chain(&member.client_urls).for_each(|url| {
                self.bytes(url.as_bytes());
            });
        }
        membership.removed().for_each(|id| {
            self.number(id.0);
        });
    }

    pub fn finish(self) -> Digest {
        Digest(self.0)
    }
}
