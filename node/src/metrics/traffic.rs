//! Metrics of the traffic between this member and one peer.
use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_core::types::MemberId;

use super::{
    histogram::{Bounds, Histogram},
    operations::Transfers,
};
use crate::runtime::host::Clock;

/// The histogram bounds for round trips, which are the same as etcd's.
struct RoundTrips;

impl Bounds for RoundTrips {
    const MS: &'static [f64] =
        &[0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 102.4, 204.8, 409.6, 819.2, 1_638.4, 3_276.8];
}

#[derive(Default)]
pub struct Traffic {
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    /// The number of messages that were dropped.
    pub sent_failures: AtomicU64,
    /// The number of unreadable messages on the stream from the peer.
    pub received_failures: AtomicU64,
    /// Whether this member receives the peer's messages.
    pub is_active: AtomicBool,
    pub disconnections: AtomicU64,
    round_trips: Histogram<RoundTrips>,
    pub sent_snapshots: Snapshots,
    pub received_snapshots: Snapshots,
}

impl Traffic {
    pub fn round_trip(&self, took: Duration) {
        self.round_trips.record(took);
    }
}

/// The counters for snapshot transfers in one direction.
#[derive(Default)]
pub struct Snapshots {
    in_progress: AtomicU64,
    delivered: AtomicU64,
    failed: AtomicU64,
    durations: Histogram<Transfers>,
}

impl Snapshots {
    pub fn begin<'a>(&'a self, clock: &'a dyn Clock) -> Transfer<'a> {
        self.in_progress.fetch_add(1, Relaxed);
        Transfer { snapshots: self, clock, begun: clock.now(), is_delivered: false }
    }
}

/// A snapshot transfer in progress. It counts as failed if it is dropped before `is_delivered` is set.
pub struct Transfer<'a> {
    snapshots: &'a Snapshots,
    clock: &'a dyn Clock,
    begun: Duration,
    pub is_delivered: bool,
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.snapshots.in_progress.fetch_sub(1, Relaxed);
        if self.is_delivered {
            self.snapshots.delivered.fetch_add(1, Relaxed);
            self.snapshots.durations.record(self.clock.now().saturating_sub(self.begun));
        } else {
            self.snapshots.failed.fetch_add(1, Relaxed);
        }
    }
}

pub fn render(own: MemberId, peers: &BTreeMap<MemberId, Arc<Traffic>>, out: &mut String) {
    let name = "etcd_network_active_peers";
    let help = "Is 1 for each peer from which this member has an open stream of Raft messages, and otherwise 0.";
    let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} gauge\n");
    for (id, traffic) in peers {
        let value = u8::from(traffic.is_active.load(Relaxed));
        let _ = writeln!(out, "{name}{{Local=\"{own}\",Remote=\"{id}\"}} {value}");
    }
    let name = "etcd_network_disconnected_peers_total";
    let help = "Counts how often the stream of Raft messages from a peer has closed.";
    let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} counter\n");
    for (id, traffic) in peers {
        let count = traffic.disconnections.load(Relaxed);
        let _ = writeln!(out, "{name}{{Local=\"{own}\",Remote=\"{id}\"}} {count}");
    }
    let mut counter = |name: &str, label: &str, help: &str, value: fn(&Traffic) -> &AtomicU64| {
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} counter\n");
        for (id, traffic) in peers {
            let _ = writeln!(out, "{name}{{{label}=\"{id}\"}} {}", value(traffic).load(Relaxed));
        }
    };
    let help = "Counts the bytes sent to a peer.";
    counter("etcd_network_peer_sent_bytes_total", "To", help, |traffic| &traffic.sent_bytes);
    let help = "Counts the bytes received from a peer.";
    counter("etcd_network_peer_received_bytes_total", "From", help, |traffic| &traffic.received_bytes);
    let help = "Counts the Raft messages that were dropped instead of being sent to a peer.";
    counter("etcd_network_peer_sent_failures_total", "To", help, |traffic| &traffic.sent_failures);
    let help = "Counts the undecodable messages received from a peer.";
    counter("etcd_network_peer_received_failures_total", "From", help, |traffic| &traffic.received_failures);
    render_snapshots(peers, "send", "To", |traffic| &traffic.sent_snapshots, out);
    render_snapshots(peers, "receive", "From", |traffic| &traffic.received_snapshots, out);
    let name = "etcd_network_peer_round_trip_time_seconds";
    Histogram::<RoundTrips>::render_head(name, "Measures the round-trip time of probes to a peer.", out);
    for (id, traffic) in peers {
        traffic.round_trips.render_series(name, &format!("To=\"{id}\""), out);
    }
}

/// Writes the metrics for either sent or received snapshots. `direction` is part of the metric names, such as `send`.
/// `label` is the name of the label that holds the peer's id.
fn render_snapshots(
    peers: &BTreeMap<MemberId, Arc<Traffic>>,
    direction: &str,
    label: &str,
    snapshots: fn(&Traffic) -> &Snapshots,
    out: &mut String,
) {
    let way = if direction == "send" { "to" } else { "from" };
    let mut number = |end: &str, kind: &str, help: String, value: fn(&Snapshots) -> &AtomicU64| {
        let name = format!("etcd_network_snapshot_{direction}_{end}");
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for (id, traffic) in peers {
            let _ = writeln!(out, "{name}{{{label}=\"{id}\"}} {}", value(snapshots(traffic)).load(Relaxed));
        }
    };
    let help = format!("Counts the successful snapshot transfers {way} a peer.");
    number("success", "counter", help, |snapshots| &snapshots.delivered);
    let help = format!("Counts the failed snapshot transfers {way} a peer.");
    number("failures", "counter", help, |snapshots| &snapshots.failed);
    let help = format!("Shows how many snapshot transfers {way} a peer are in progress.");
    number("inflights_total", "gauge", help, |snapshots| &snapshots.in_progress);
    let name = format!("etcd_network_snapshot_{direction}_total_duration_seconds");
    let help = format!("Measures how long successful snapshot transfers {way} a peer take.");
    Histogram::<Transfers>::render_head(&name, &help, out);
    for (id, traffic) in peers {
        snapshots(traffic).durations.render_series(&name, &format!("{label}=\"{id}\""), out);
    }
}
