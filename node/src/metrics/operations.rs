//! The durations of rare or long operations: ranges, hashes, snapshots, and the fsyncs of snapshot files.
use std::{sync::Arc, time::Duration};

use super::{
    Metrics,
    histogram::{Bounds, Histogram},
};
use crate::runtime::host::Clock;

// All bounds below are the same as etcd's.

pub struct Ranges;

impl Bounds for Ranges {
    const MS: &'static [f64] = &[
        0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 102.4, 204.8, 409.6, 819.2, 1_638.4, 3_276.8, 6_553.6,
        13_107.2, 26_214.4, 52_428.8,
    ];
}

pub struct Hashes;

impl Bounds for Hashes {
    const MS: &'static [f64] = &[
        10.0, 20.0, 40.0, 80.0, 160.0, 320.0, 640.0, 1_280.0, 2_560.0, 5_120.0, 10_240.0, 20_480.0, 40_960.0, 81_920.0,
        163_840.0,
    ];
}

pub struct Reads;

impl Bounds for Reads {
    const MS: &'static [f64] = &[
        10.0, 20.0, 40.0, 80.0, 160.0, 320.0, 640.0, 1_280.0, 2_560.0, 5_120.0, 10_240.0, 20_480.0, 40_960.0, 81_920.0,
        163_840.0, 327_680.0, 655_360.0,
    ];
}

/// The histogram bounds for snapshot transfers between members.
pub struct Transfers;

impl Bounds for Transfers {
    const MS: &'static [f64] = &[100.0, 200.0, 400.0, 800.0, 1_600.0, 3_200.0, 6_400.0, 12_800.0, 25_600.0, 51_200.0];
}

#[derive(Default)]
pub struct Operations {
    pub failed_ranges: Histogram<Ranges>,
    pub ranges: Histogram<Ranges>,
    pub hashes: Histogram<Hashes>,
    pub history_hashes: Histogram<Hashes>,
    /// Snapshots of this member's data that were sent, to clients and to other members.
    pub snapshots_read: Histogram<Reads>,
    /// Snapshots that this member received and stored.
    pub snapshots_saved: Histogram<Transfers>,
    pub snap_syncs: Histogram<super::Fsyncs>,
    pub db_syncs: Histogram<super::Fsyncs>,
}

impl Operations {
    pub fn render(&self, out: &mut String) {
        let ranges = "etcd_server_range_duration_seconds";
        let help = "Measures how long it takes to read a range and build the response.";
        Histogram::<Ranges>::render_head(ranges, help, out);
        self.failed_ranges.render_series(ranges, "success=\"false\"", out);
        self.ranges.render_series(ranges, "success=\"true\"", out);
        self.hashes.render("etcd_mvcc_hash_duration_seconds", "Measures how long `Hash` calls take.", out);
        self.history_hashes.render(
            "etcd_mvcc_hash_rev_duration_seconds",
            "Measures how long `HashKV` calls take.",
            out,
        );
        let read = "Measures how long it takes to send a snapshot to a client (a backup) or to a peer.";
        self.snapshots_read.render("etcd_disk_backend_snapshot_duration_seconds", read, out);
        let saved = "Measures how long it takes to receive a snapshot from the leader and store it.";
        self.snapshots_saved.render("etcd_snap_db_save_total_duration_seconds", saved, out);
        let snap = "Measures how long the fsyncs of `.snap` files take.";
        self.snap_syncs.render("etcd_snap_fsync_duration_seconds", snap, out);
        let db = "Measures how long the fsyncs of a snapshot's database file take.";
        self.db_syncs.render("etcd_snap_db_fsync_duration_seconds", db, out);
    }
}

/// Measures the time from its creation until it is dropped, and records that time in a histogram.
pub struct Timer<B: Bounds> {
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
    begun: Duration,
    histogram: fn(&Operations) -> &Histogram<B>,
}

impl<B: Bounds> Timer<B> {
    pub fn begin(
        metrics: &Arc<Metrics>,
        clock: &Arc<dyn Clock>,
        histogram: fn(&Operations) -> &Histogram<B>,
    ) -> Timer<B> {
        Timer { metrics: metrics.clone(), clock: clock.clone(), begun: clock.now(), histogram }
    }
}

impl<B: Bounds> Drop for Timer<B> {
    fn drop(&mut self) {
        (self.histogram)(&self.metrics.operations).record(self.clock.now().saturating_sub(self.begun));
    }
}
