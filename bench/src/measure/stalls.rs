//! Detects when the machine itself delays its programs, because the disk is slow or the hypervisor takes the cores
//! away.
//!
//! A thread syncs a small file repeatedly. The servers use the same disk, so a slow sync may also be caused by their
//! own writes.
use std::{
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use super::process::CpuTime;
use crate::Failure;

/// The pause between two syncs.
const PAUSE: Duration = Duration::from_millis(20);

/// A thread that measures how long syncs take. The thread ends when the probe is dropped.
pub struct Probe {
    running: Sender<()>,
    thread: JoinHandle<Result<Stalls, Failure>>,
}

impl Probe {
    pub fn start(dir: &Path) -> Probe {
        let dir = dir.to_owned();
        let (running, stopped) = channel();
        Probe { running, thread: thread::spawn(move || take_samples(&dir, &stopped)) }
    }

    pub fn stop(self) -> Result<Stalls, Failure> {
        drop(self.running);
        self.thread.join().expect("the probe does not panic")
    }
}

fn take_samples(dir: &Path, stopped: &Receiver<()>) -> Result<Stalls, Failure> {
    let failed = |error| Failure::Run(format!("cannot sync a file in {}: {error}; give another --dir", dir.display()));
    let file = tempfile::tempfile_in(dir).map_err(failed)?;
    let mut stolen_before = CpuTime::stolen()?;
    let mut samples = Vec::new();
    while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
        let begun = Instant::now();
        file.write_all_at(&[1], 0).and_then(|()| file.sync_data()).map_err(failed)?;
        let stolen = CpuTime::stolen()?;
        samples.push(Sample { sync: begun..Instant::now(), stolen: stolen - stolen_before });
        stolen_before = stolen;
    }
    Ok(Stalls(samples))
}

struct Sample {
    sync: Range<Instant>,
    /// The CPU time that the hypervisor took between the end of the previous sync and the end of this one.
    stolen: Duration,
}

/// The samples that a probe has collected.
pub struct Stalls(Vec<Sample>);

impl Stalls {
    pub fn longest_sync(&self) -> Duration {
        self.0.iter().map(|sample| sample.sync.end - sample.sync.start).max().unwrap_or_default()
    }

    /// Returns the time that the probe spent waiting for the disk within this interval.
    pub fn syncing(&self, time: &Range<Instant>) -> Duration {
        let overlap = |Sample { sync, .. }: &Sample| sync.end.min(time.end) - sync.start.max(time.start);
        self.0.iter().map(overlap).sum()
    }

    /// Returns the CPU time that the hypervisor took from all cores together, from the last sample before this interval
    /// to the first sample after it.
    pub fn stolen(&self, time: &Range<Instant>) -> Duration {
        let before = |moment| self.0.partition_point(|sample| sample.sync.end < moment);
        self.0.iter().take(before(time.end) + 1).skip(before(time.start)).map(|sample| sample.stolen).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stalls_during_a_call_count_for_it() {
        let ms = Duration::from_millis;
        let start = Instant::now();
        let time = |range: Range<u64>| start + ms(range.start)..start + ms(range.end);
        let samples = [(0..1, 1), (20..220, 2), (240..243, 4), (260..300, 8)];
        let stalls = Stalls(samples.map(|(sync, stolen)| Sample { sync: time(sync), stolen: ms(stolen) }).into());
        assert_eq!(stalls.longest_sync(), ms(200));
        for (call, syncing, stolen) in [(100..242, 122, 6), (225..235, 0, 4), (0..400, 244, 15), (350..400, 0, 0)] {
            let call = time(call);
            assert_eq!((stalls.syncing(&call), stalls.stolen(&call)), (ms(syncing), ms(stolen)));
        }
    }
}
