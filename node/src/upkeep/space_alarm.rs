//! Raises the alarm NOSPACE before this member fills its disk or exceeds the memory limit of its cgroup. Otherwise the
//! member would crash, and would crash again after each restart.
//!
//! With the alarm, members reject whatever would add data. There is still room to delete, to compact and to disarm the
//! alarm.
use std::{collections::VecDeque, path::PathBuf, time::Duration};

use detcd_core::{
    mvcc::LOADER_BYTES,
    state_machine::{
        alarms::{Alarm, AlarmKind},
        command::Command,
    },
    types::TraceId,
};

use crate::{
    config::Config,
    runtime::host::{Host, Memory},
    shared::inbox::Handle,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the size of the data is checked if there is a memory limit. [`INTERVAL`] would be too long,
/// because in that time a bulk import could use up the headroom that the alarm is meant to preserve.
const GROWTH_INTERVAL: Duration = Duration::from_millis(20);
/// The next check runs early once the data has grown by `1 / GROWTH_DIVISOR` of the memory limit.
const GROWTH_DIVISOR: u64 = 128;
/// Memory counts as permanently used once it has been in use for this many consecutive checks.
const LASTING_CHECKS: usize = 300;
/// The number of bytes of memory that the trees of the store need for a record, beyond what the quota counts.
const TREE_BYTES: u64 = 16;

pub async fn watch(config: Config, host: Host, handle: Handle) {
    let dirs = Dirs { snap: config.snap_dir(), wal: config.wal_dir.clone(), segment_bytes: config.segment_bytes };
    let mut needs = MemoryNeeds::default();
    let mut memory = host.probe.memory();
    loop {
        match &memory {
            Some(memory) => wait_for_growth(&host, &handle, memory.max / GROWTH_DIVISOR).await,
            None => host.clock.sleep(INTERVAL).await,
        }
        let mut reason = dirs.shortage(&host, handle.status().bytes).await;
        memory = host.probe.memory();
        if let Some(memory) = memory.as_ref().filter(|_| reason.is_none())
            && let Ok(view) = handle.view().await
        {
            let has_peers = view.membership.members().len() > 1;
            reason = needs.shortage(memory, view.store.bytes(), view.store.records() as u64, has_peers);
        }
        let Some(reason) = reason else { continue };
        let alarm = Alarm { kind: AlarmKind::NO_SPACE, member: handle.member };
        let is_raised = handle.view().await.is_ok_and(|view| view.alarms.iter().any(|raised| raised == alarm));
        if !is_raised {
            tracing::error!(target: "room", reason, "no space is left; rejecting writes until the alarm NOSPACE is disarmed");
            // If the proposal fails, the next round finds the shortage again.
            let _ = handle.propose(Command::RaiseAlarm(alarm), TraceId(0)).await;
        }
    }
}

/// Waits until the data has grown by more than `bytes`, but no longer than [`INTERVAL`].
async fn wait_for_growth(host: &Host, handle: &Handle, bytes: u64) {
    let enough = handle.status().bytes + bytes;
    let end = host.clock.now() + INTERVAL;
    while host.clock.now() < end && handle.status().bytes <= enough {
        host.clock.sleep(GROWTH_INTERVAL).await;
    }
}

struct Dirs {
    snap: PathBuf,
    /// The WAL directory, if it is not in the data directory.
    wal: Option<PathBuf>,
    segment_bytes: u64,
}

impl Dirs {
    /// Describes a shortage of disk space, if the next WAL segment and the next snapshot would not fit. `data_bytes` is
    /// the size of the data.
    async fn shortage(&self, host: &Host, data_bytes: u64) -> Option<String> {
        let needed = match self.wal {
            None => vec![(&self.snap, data_bytes + self.segment_bytes)],
            Some(ref wal) => vec![(&self.snap, data_bytes), (wal, self.segment_bytes)],
        };
        for (dir, needed) in needed {
            // Ignore errors. A disk that cannot report its free space will soon fail a WAL write, whose error says
            // more.
            let free = host.disk.free(dir).await.ok().flatten();
            if let Some(free) = free.filter(|free| *free < needed) {
                return Some(format!(
                    "{} has {free} free bytes, and the next files need {needed}: delete keys and compact, or enlarge the disk",
                    dir.display()
                ));
            }
        }
        None
    }
}

/// Predicts how much memory the member would need to start, or to load a snapshot from a leader.
#[derive(Default)]
struct MemoryNeeds {
    /// The memory that the process used apart from its data, at each of the last checks. Only the lowest value counts,
    /// so that a burst of requests, or a snapshot that is just being loaded, is not counted twice.
    beside_data: VecDeque<u64>,
}

impl MemoryNeeds {
    /// Describes a shortage of memory, if the process uses or would need more than seven eighths of its limit. The last
    /// eighth is left for the operator's requests and for buffers.
    fn shortage(&mut self, memory: &Memory, stored: u64, records: u64, has_peers: bool) -> Option<String> {
        let Memory { used, max, ref limit } = *memory;
        // Add a quarter as an upper bound for jemalloc's rounding of allocations. Loading gives each version of a key
        // its own copy of its value, even if the versions share that value in memory now.
        let data = stored + stored / 4 + records * TREE_BYTES;
        if self.beside_data.len() == LASTING_CHECKS {
            self.beside_data.pop_front();
        }
        self.beside_data.push_back(used.saturating_sub(data));
        let beside_data = *self.beside_data.iter().min().expect("this check is among them");
        let loading = data + records * LOADER_BYTES;
        // A member with peers needs memory for two copies of the data, because it keeps serving the old copy while it
        // loads a leader's snapshot.
        let (needed, purpose) = match has_peers {
            true => (used.min(beside_data + data) + loading, "to load a leader's snapshot beside its own data"),
            false => (beside_data + loading, "to load its data at a start"),
        };
        let allowed = max - max / 8;
        let need = if used > allowed {
            format!("uses {used} of at most {max} bytes of memory ({limit})")
        } else if needed > allowed {
            format!("would use {needed} of at most {max} bytes of memory ({limit}) {purpose}")
        } else {
            return None;
        };
        Some(format!("the process {need}: delete keys and compact, or raise the limit"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Checks for a shortage under a limit of 800 MB. The process began with `idle` in use, and now has `used` in use
    /// and holds `data` in values of 10 kB. All three arguments are in MB.
    fn shortage(idle: u64, used: u64, data: u64, has_peers: bool) -> Option<String> {
        let memory = |used| Memory { used: used * MB, max: 800 * MB, limit: "memory.max".to_owned() };
        let mut needs = MemoryNeeds::default();
        assert_eq!(needs.shortage(&memory(idle), 0, 0, has_peers), None);
        needs.shortage(&memory(used), data * MB, data * 100, has_peers)
    }

    #[test]
    fn a_member_with_peers_keeps_room_for_a_second_copy_of_its_data() {
        assert_eq!(shortage(10, 360, 340, false), None);
        assert!(shortage(10, 360, 340, true).unwrap().contains("a leader's snapshot"));
        assert_eq!(shortage(10, 260, 240, true), None);
        assert!(shortage(200, 450, 240, true).is_some(), "what the process always uses counts");
        assert_eq!(shortage(10, 690, 240, true), None, "it is loading a snapshot now");
        assert!(shortage(10, 710, 1, true).unwrap().contains("uses 710000000 of"));
    }

    #[test]
    fn memory_that_connections_and_watches_take_later_counts_once_it_lasts() {
        let memory = |used| Memory { used: used * MB, max: 800 * MB, limit: "memory.max".to_owned() };
        let mut needs = MemoryNeeds::default();
        assert_eq!(needs.shortage(&memory(10), 0, 0, true), None);
        let first_alarm = (1..1_000).find(|_| needs.shortage(&memory(450), 240 * MB, 24_000, true).is_some());
        assert_eq!(first_alarm, Some(LASTING_CHECKS));
    }

    #[test]
    fn values_that_versions_share_count_as_a_start_loads_them() {
        assert!(shortage(10, 20, 600, false).unwrap().contains("at a start"));
    }
}
