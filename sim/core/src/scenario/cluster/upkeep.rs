//! The settings for the maintenance that members do automatically: compacting the store, comparing it with their peers'
//! stores, and keeping it within a quota.
use std::time::Duration;

use detcd_core::limits::QUOTA_BYTES;
use detcd_node::config::{CorruptionChecks, Retention};
use detcd_world::cluster::Upkeep;

use crate::fields::Fields;
use crate::scenario::{COUNT_MAX, DAY_MS};

pub(super) fn read(fields: &mut Fields) -> Upkeep {
    let mut time = |name, doc| fields.optional_number(name, doc, 100..=DAY_MS, None).map(Duration::from_millis);
    let doc = "The leader compacts revisions that are older than this, as with `--auto-compaction-mode periodic`. By \
               default it does not compact by itself. You cannot set both this and `retention_revisions`.";
    let retention_time = time("retention_ms", doc);
    let doc = "The leader compares the hashes of all members' data at this interval, as with `--corrupt-check-time`. \
               By default this check is off.";
    let interval = time("compare_ms", doc);
    let doc = "The leader compares the hashes of the members' last compactions at this interval, as with \
               `--compact-hash-check-time`. By default this check is off.";
    let compactions_interval = time("compare_compactions_ms", doc);
    let doc = "If true, a starting member compares the hash of its data with its peers' hashes before it serves \
               clients.";
    let at_start = fields.flag("compare_at_start", doc, false);
    let corruption_checks = CorruptionChecks { interval, compactions_interval, at_start };
    let doc = "Every five minutes the leader compacts all but the newest revisions, and keeps this many, as with \
               `--auto-compaction-mode revision`. By default it does not compact by itself.";
    let revisions = fields.optional_number("retention_revisions", doc, 1..=COUNT_MAX, None);
    if retention_time.is_some() && revisions.is_some() {
        fields.wrong("retention_revisions", "expected either retention_revisions or retention_ms, not both");
    }
    let doc = "If true, a member whose snapshot is damaged fetches a new snapshot from a peer, as with \
               `--auto-repair`.";
    let auto_repair = fields.flag("auto_repair", doc, false);
    let doc = "Members raise the NOSPACE alarm when the store reaches this size, as with `--quota-backend-bytes`. An \
               empty store has 20,480 bytes. By default the quota is 2 GiB.";
    Upkeep {
        retention: retention_time.map(Retention::Time).or(revisions.map(|kept| Retention::Revisions(kept as i64))),
        corruption_checks,
        auto_repair,
        quota_bytes: fields.optional_number("quota_bytes", doc, 22_000..=QUOTA_BYTES, None),
    }
}
