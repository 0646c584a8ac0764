//! Raises the alarm NOSPACE before this member's disk is full, or its memory reaches a cgroup limit. Otherwise the
//! member would crash, and crash again after each start.
//!
//! With the alarm, members reject whatever would add data. There is still room to delete, to compact and to disarm the
//! alarm.
use std::{path::PathBuf, time::Duration};

use detcd_core::{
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

pub async fn watch(config: Config, host: Host, handle: Handle) {
    let dirs = Dirs { snap: config.snap_dir(), wal: config.wal_dir.clone(), segment_bytes: config.segment_bytes };
    loop {
        host.clock.sleep(INTERVAL).await;
        let Some(reason) = dirs.shortage(&host, handle.status().bytes).await.or_else(|| memory_shortage(&host)) else {
            continue;
        };
        let alarm = Alarm { kind: AlarmKind::NO_SPACE, member: handle.member };
        let is_raised = handle.view().await.is_ok_and(|view| view.alarms.iter().any(|raised| raised == alarm));
        if !is_raised {
            tracing::error!(target: "room", reason, "no space is left; rejecting writes until the alarm NOSPACE is disarmed");
            // If the proposal fails, the next round finds the shortage again.
            let _ = handle.propose(Command::RaiseAlarm(alarm), TraceId(0)).await;
        }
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

/// Describes a shortage of memory, if less than an eighth is free. That eighth is left for the operator's requests, and
/// for a snapshot.
fn memory_shortage(host: &Host) -> Option<String> {
    let Memory { used, max, limit } = host.probe.memory()?;
    (used > max - max / 8).then(|| {
        format!("the process uses {used} of at most {max} bytes of memory ({limit}): delete keys and compact, or raise the limit")
    })
}
