//! A theme is a set of faults that are injected in the same run. Some code matters only if two or three particular
//! faults coincide, and that seldom happens when faults are chosen independently.
use detcd_world::seed::Draw;

use super::{Election, faults::with_sure_fault, scaled, settings::LOG_TAILS};

pub struct Theme {
    pub nodes: &'static [u64],
    pub spares: u64,
    pub log_tails: &'static [u64],
    /// See [`Load::is_busy`](super::load::Load::is_busy).
    pub is_busy: bool,
    /// See [`Load::often`](super::load::Load::often).
    pub often: &'static [&'static str],
    /// Limits that only these faults and this load reach. A theme that has some gets no other small limits.
    pub limits: Option<&'static str>,
    /// The length of the longest value, if the theme needs a certain one.
    pub value_bytes: Option<u64>,
    /// The trial to use in place of a random one.
    pub trial: Option<&'static str>,
    /// Groups of faults. A run has one fault from each group, and an empty text stands for no fault.
    groups: &'static [&'static [&'static str]],
}

const PLAIN: Theme = Theme {
    nodes: &[3],
    spares: 0,
    log_tails: &LOG_TAILS,
    is_busy: false,
    often: &[],
    limits: None,
    value_bytes: None,
    trial: None,
    groups: &[],
};

pub const ALL: [&Theme; 12] = [
    &MINORITIES,
    &MINORITIES,
    &SNAPSHOTS,
    &SNAPSHOTS,
    &CHANGES,
    &CHANGES,
    &SLOW_MOTION,
    &SLOW_MOTION,
    &SLOW_MOTION,
    &SLOW_THREADS,
    &WRONG_DISKS,
    &FULL_QUEUES,
];

/// The theme in which a group of members can still talk to each other, but is too small for a quorum.
const MINORITIES: Theme = Theme {
    nodes: &[4, 4, 5, 5, 5, 7],
    is_busy: true,
    often: &["lease", "rare"],
    groups: &[
        &[
            "kind = 'partition', shape = 'halves', on = 'leader', every_ms = 10E, duration_ms = [3E, 8E]",
            "kind = 'partition', shape = 'even', on = 'leader', every_ms = 12E, duration_ms = [2E, 5E], keep_quorum = false",
            "kind = 'partition', shape = 'even', on = 'any', every_ms = 12E, duration_ms = [2E, 5E], keep_quorum = false",
            "kind = 'partition', shape = 'bridge', on = 'any', every_ms = 10E, duration_ms = [3E, 8E]",
            "kind = 'partition', shape = 'majorities', on = 'any', every_ms = 10E, duration_ms = [3E, 8E]",
        ],
        &[
            "kind = 'refused_removal', on = 'any', every_ms = 25E, duration_ms = [12E, 16E]",
            "kind = 'repair', without_quorum = true, on = 'any', every_ms = 20E, duration_ms = [4E, 10E]",
        ],
        &[
            "",
            "kind = 'transfer_leadership', on = 'follower', every_ms = 5E, duration_ms = [1E, 3E]",
            "kind = 'pause', on = 'leader', every_ms = 9E, duration_ms = [1E, 4E]",
            "kind = 'kill', on = 'any', every_ms = 7E, duration_ms = [1E, 4E]",
        ],
    ],
    ..PLAIN
};

/// The theme in which a follower falls so far behind that it needs a snapshot, and a fault hits that snapshot.
const SNAPSHOTS: Theme = Theme {
    nodes: &[3, 3, 3, 4, 5],
    log_tails: &[64],
    often: &["compact", "rare"],
    groups: &[
        &[
            "kind = 'kill', on = 'follower', every_ms = 9E, duration_ms = [3E, 6E]",
            "kind = 'reset_connections', period_ms = [1, 3], on = 'follower', every_ms = 9E, duration_ms = [3E, 6E]",
            "kind = 'power_loss', on = 'rolling', every_ms = 9E, duration_ms = [3E, 6E]",
            "kind = 'partition', on = 'leader', every_ms = 14E, duration_ms = [6E, 9E]",
        ],
        &[
            "kind = 'power_loss', when = 'snapshot_received', times = 3, duration_ms = [10, 1E]",
            "kind = 'power_loss', when = 'before fsync after snapshot_received', times = 3, duration_ms = [10, 1E]",
            "kind = 'power_loss', when = 'before fsync 2 after log_restarted', times = 3, duration_ms = [10, 1E]",
            "kind = 'kill', when = 'snapshot_installed', times = 3, duration_ms = [10, 1E]",
            "kind = 'half_open', when = 'snapshot_received', times = 5, period_ms = [5, 50], duration_ms = 60",
            "kind = 'reset_connections', when = 'snapshot_sent', times = 5, period_ms = [1, 3], duration_ms = 20",
            "kind = 'one_io_error', io = 'entry', after = [0, 4], when = 'snapshot_received', times = 3, duration_ms = 1E",
        ],
        &[
            "",
            "kind = 'snapshot_corruption', on = 'all', every_ms = 10E, duration_ms = [4E, 8E]",
            "kind = 'slow_fsync', extra_ms = [1, 1E], on = 'any', every_ms = 6E, duration_ms = [1E, 4E]",
        ],
    ],
    ..PLAIN
};

/// The theme in which the membership changes all the time, and members fail at the worst moments of these changes.
const CHANGES: Theme = Theme {
    nodes: &[3, 3, 3, 4, 5],
    spares: 1,
    trial: Some("kind = 'recovery_drill', rounds = 1, on = 'any', every_ms = 14E, duration_ms = 10"),
    groups: &[
        &[
            "kind = 'replace_member', on = 'leader', every_ms = 18E, duration_ms = [10E, 16E]",
            "kind = 'replace_member', as = 'voter', on = 'any', every_ms = 18E, duration_ms = [10E, 16E]",
            "kind = 'replace_member', keep_data = true, on = 'any', every_ms = 18E, duration_ms = [10E, 16E]",
            "kind = 'refused_removal', on = 'any', every_ms = 20E, duration_ms = [12E, 16E]",
            "kind = 'rival_operators', on = 'any', every_ms = 15E, duration_ms = [2E, 6E]",
        ],
        &[
            "kind = 'add_member', as = 'promoted', on = 'spare', every_ms = 20E, duration_ms = [10E, 18E]",
            "kind = 'add_member', as = 'learner', on = 'spare', every_ms = 30E, duration_ms = [24E, 29E]",
            "kind = 'add_with_flags_of_new_cluster', on = 'spare', every_ms = 20E, duration_ms = [10E, 18E]",
        ],
        &[
            "kind = 'power_loss', on = 'any', every_ms = 8E, duration_ms = [10, 3E]",
            "kind = 'partition', on = 'any', every_ms = 10E, duration_ms = [1E, 7E]",
            "kind = 'stop', on = 'leader', every_ms = 6E, duration_ms = [1E, 3E]",
            "kind = 'slow_fsync', extra_ms = [1, 1E], on = 'leader', every_ms = 6E, duration_ms = [2E, 5E]",
        ],
        &[
            "",
            "kind = 'power_loss', when = 'before fsync after conf_change_appended', times = 6, duration_ms = [10, 2E]",
            "kind = 'power_loss', when = 'conf_change_applied 2', times = 6, duration_ms = [10, 2E]",
        ],
    ],
    ..PLAIN
};

/// The theme in which all disks are slow for most of the run. The moments in which a member waits for its disk then
/// last a hundred times as long as usual, so that other events fall into them.
const SLOW_MOTION: Theme = Theme {
    nodes: &[3, 3, 3, 4, 5],
    log_tails: &[64, 64, 1_024],
    is_busy: true,
    often: &["lease", "alarm", "contest", "compact", "rare"],
    groups: &[
        &["kind = 'slow_fsync', extra_ms = [0.1E, 0.4E], on = 'all', every_ms = 13E, duration_ms = [9E, 12E]"],
        &[
            "kind = 'kill', on = 'follower', every_ms = 8E, duration_ms = [2E, 4E]",
            "kind = 'power_loss', on = 'follower', every_ms = 8E, duration_ms = [2E, 4E]",
            "kind = 'stop', on = 'any', every_ms = 11E, duration_ms = [3E, 9E]",
            "kind = 'pause', on = 'follower', every_ms = 8E, duration_ms = [2E, 4E]",
        ],
        &[
            "",
            "kind = 'rival_operators', on = 'any', every_ms = 10E, duration_ms = [6E, 9E]",
            "kind = 'rival_operators', on = 'any', every_ms = 10E, duration_ms = [6E, 9E]",
            "kind = 'transfer_leadership', on = 'follower', every_ms = 9E, duration_ms = [1E, 3E]",
        ],
    ],
    ..PLAIN
};

/// The theme in which a member is busy with a long command nearly all the time, and a snapshot or a stop interrupts it.
const SLOW_THREADS: Theme = Theme {
    log_tails: &[64],
    often: &["lease", "compact", "rare"],
    limits: Some("step_work_max = 3, inline_range_keys_max = 1"),
    groups: &[
        &["kind = 'slow_threads', extra_ms = [1E, 3E], on = 'n2', every_ms = 18E, duration_ms = [8E, 12E]"],
        &["kind = 'reset_connections', period_ms = [1, 3], on = 'n2', every_ms = 6E, duration_ms = [1E, 2E]"],
        &["", "kind = 'stop', on = 'any', every_ms = 17E, duration_ms = [3E, 9E]"],
    ],
    ..PLAIN
};

/// The theme in which members get wrong data directories, which they must refuse.
const WRONG_DISKS: Theme = Theme {
    nodes: &[3, 3, 4, 5],
    groups: &[
        &[
            "kind = 'disk_rollback', restarts = true, on = 'any', every_ms = 18E, duration_ms = [12E, 16E]",
            "kind = 'disk_rollback', restarts = true, on = 'leader', every_ms = 18E, duration_ms = [12E, 16E]",
            "kind = 'reprovision', on = 'any', every_ms = 18E, duration_ms = [12E, 16E]",
            "kind = 'foreign_directory', on = 'any', every_ms = 18E, duration_ms = [12E, 16E]",
        ],
        &[
            "kind = 'reset_connections', links = 'all', period_ms = [1E, 5E], on = 'any', every_ms = 8E, duration_ms = [10, 2E]",
        ],
    ],
    ..PLAIN
};

/// The theme in which a member reads nothing for so long that the connections to it, and then the queues, are full.
const FULL_QUEUES: Theme = Theme {
    nodes: &[3, 3, 4],
    log_tails: &[8_192, 1_048_576],
    limits: Some("peer_queue_bytes_max = 250_000, append_bytes_max = 50_000"),
    value_bytes: Some(200_000),
    groups: &[
        &[
            "kind = 'pause', on = 'follower', every_ms = 20E, duration_ms = [6E, 15E]",
            "kind = 'partition', shape = 'one_way_in', on = 'follower', every_ms = 20E, duration_ms = [6E, 15E]",
        ],
        &[
            "kind = 'reset_connections', links = 'all', period_ms = [1E, 5E], on = 'any', every_ms = 17E, duration_ms = [10, 1E]",
            "kind = 'slow_fsync', extra_ms = [1, 1E], on = 'any', every_ms = 9E, duration_ms = [1E, 4E]",
        ],
    ],
    ..PLAIN
};

impl Theme {
    pub fn draw(&self, draw: &mut Draw, election: Election) -> Vec<String> {
        let faults = self.groups.iter().map(|group| draw.one_of(group)).filter(|fault| !fault.is_empty());
        with_sure_fault(faults.map(|fault| scaled(fault, election)).collect(), election)
    }
}
