//! Raises the alarm NOSPACE before this member fills its disk or exceeds the memory limit of its cgroup. Otherwise the
//! member would crash, and would crash again after each restart.
//!
//! With the alarm, members reject whatever would add data. There is still room to delete, to compact and to disarm the
//! alarm. If the shortage of memory passes, the process that has raised the alarm disarms it.
use std::{path::PathBuf, time::Duration};

use detcd_core::{
    mvcc::LOADER_BYTES,
    state_machine::{
        alarms::{Alarm, AlarmKind},
        command::Command,
    },
    types::TraceId,
};

use super::memory::{Holdings, MemoryNeeds, Shortage, Verdict, WATCH_BYTES};
use crate::{config::Config, runtime::host::Host, shared::inbox::Handle};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the size of the data is checked if there is a memory limit. [`INTERVAL`] would be too long,
/// because in that time a bulk import could use up the headroom that the alarm is meant to preserve.
const GROWTH_INTERVAL: Duration = Duration::from_millis(20);
/// The next check runs early once the data has grown by `1 / GROWTH_DIVISOR` of the memory limit.
const GROWTH_DIVISOR: u64 = 128;
/// The memory for the buffers through which a snapshot is received and read. A large snapshot takes more, but it comes
/// with a larger limit, whose last eighth has room for that.
const LOADER_BUFFER_BYTES: u64 = 16 << 20;

pub async fn watch(config: Config, host: Host, handle: Handle) {
    let dirs = Dirs { snap: config.snap_dir(), wal: config.wal_dir.clone(), segment_bytes: config.segment_bytes };
    let mut alarm = OwnAlarm { handle: handle.clone(), must_disarm: false };
    let mut needs = MemoryNeeds::default();
    let mut memory = host.probe.memory();
    loop {
        match &memory {
            Some(memory) => wait_for_growth(&host, &handle, memory.max / GROWTH_DIVISOR).await,
            None => host.clock.sleep(INTERVAL).await,
        }
        let of_disk = dirs.shortage(&host, handle.status().bytes).await;
        memory = host.probe.memory();
        let verdict = match &memory {
            Some(memory) => match holdings(&handle).await {
                Some(holdings) => needs.judge(memory, holdings),
                None => continue,
            },
            None => Verdict::default(),
        };
        handle.memory.set(verdict.room_for_values, verdict.watches_max);
        match of_disk.map(|reason| Shortage { reason, is_passing: false }).or(verdict.shortage) {
            Some(shortage) => alarm.raise(shortage).await,
            None => alarm.disarm_if_passed().await,
        }
    }
}

async fn holdings(handle: &Handle) -> Option<Holdings> {
    let view = handle.view().await.ok()?;
    Some(Holdings {
        index: view.memory_bytes(),
        watches: handle.status().watches as u64 * WATCH_BYTES,
        loader: view.store.records() as u64 * LOADER_BYTES + LOADER_BUFFER_BYTES,
        has_peers: view.membership.members().len() > 1,
    })
}

/// Waits until the data, the puts and the watches have together grown by more than `bytes`, but no longer than
/// [`INTERVAL`].
async fn wait_for_growth(host: &Host, handle: &Handle, bytes: u64) {
    let size = || {
        let status = handle.status();
        status.bytes + status.written.put_bytes + status.watches as u64 * WATCH_BYTES
    };
    let enough = size() + bytes;
    let end = host.clock.now() + INTERVAL;
    while host.clock.now() < end && size() <= enough {
        host.clock.sleep(GROWTH_INTERVAL).await;
    }
}

/// This member's alarm NOSPACE.
struct OwnAlarm {
    handle: Handle,
    /// Whether this process has raised the alarm for a shortage that passes by itself.
    must_disarm: bool,
}

impl OwnAlarm {
    fn alarm(&self) -> Alarm {
        Alarm { kind: AlarmKind::NO_SPACE, member: self.handle.member }
    }

    async fn raise(&mut self, Shortage { reason, is_passing }: Shortage) {
        let alarm = self.alarm();
        let is_raised = self.handle.view().await.is_ok_and(|view| view.alarms.iter().any(|raised| raised == alarm));
        // A shortage that seemed to pass may turn out to last, and the operator must then be told.
        let has_become_lasting = self.must_disarm && !is_passing;
        if is_raised && !has_become_lasting {
            return;
        }
        self.must_disarm = is_passing;
        tracing::error!(target: "room", reason, "no space is left; rejecting writes until the alarm NOSPACE is disarmed");
        // If the proposal fails, the next round finds the shortage again.
        let _ = self.handle.propose(Command::RaiseAlarm(alarm), TraceId(0)).await;
    }

    /// This also disarms an alarm that the quota has raised meanwhile. The next write above the quota raises it again.
    async fn disarm_if_passed(&mut self) {
        if self.must_disarm {
            let disarmed = self.handle.propose(Command::DisarmAlarm(self.alarm()), TraceId(0)).await;
            if disarmed.is_ok_and(|answer| answer.result.is_ok()) {
                self.must_disarm = false;
                tracing::info!(target: "room", "there is enough memory again; disarmed the alarm NOSPACE");
            }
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
