//! The settings for what members do to their store by themselves: compact it, compare it with their peers', and keep it
//! within a quota.
use std::time::Duration;

use detcd_core::limits::QUOTA_BYTES;
use detcd_node::config::{CorruptionChecks, Retention};

use super::{COUNT_MAX, DAY_MS};
use crate::{fields::Fields, world::cluster::Upkeep};

pub(super) fn read(fields: &mut Fields) -> Upkeep {
    let mut time = |name, doc| fields.optional_number(name, doc, 100..=DAY_MS, None).map(Duration::from_millis);
    let retention_time =
        time("retention_ms", "the leader compacts revisions older than this, in milliseconds; by default none");
    let corruption_checks = CorruptionChecks {
        interval: time(
            "compare_ms",
            "how often the leader compares the members' data, in milliseconds; by default never",
        ),
        compactions_interval: time(
            "compare_compactions_ms",
            "how often the leader compares the members' last compactions, in milliseconds; by default never",
        ),
        at_start: fields.flag("compare_at_start", "whether a member compares its data before it serves clients", false),
    };
    let doc = "how many revisions the leader keeps when it compacts, every five minutes; by default all";
    let revisions = fields.optional_number("retention_revisions", doc, 1..=COUNT_MAX, None);
    if retention_time.is_some() && revisions.is_some() {
        fields.wrong("retention_revisions", "expected either retention_revisions or retention_ms, not both");
    }
    let auto_repair = fields.flag("auto_repair", "whether a member whose snapshot is damaged takes a peer's", false);
    let doc = "the size of the store at which members raise the alarm NOSPACE; an empty one has 20,480 bytes";
    Upkeep {
        retention: retention_time.map(Retention::Time).or(revisions.map(|kept| Retention::Revisions(kept as i64))),
        corruption_checks,
        auto_repair,
        quota_bytes: fields.optional_number("quota_bytes", doc, 22_000..=QUOTA_BYTES, None),
    }
}
