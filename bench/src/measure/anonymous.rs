//! Records the peaks of the anonymous memory of the members. The kernel cannot evict these pages, so they must fit
//! within any memory limit. It keeps only the peak of all resident pages, which include the file that etcd maps, so a
//! thread samples the memory instead.
use std::{
    collections::BTreeMap,
    fs,
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
};

use super::process::parse_status_bytes;

const INTERVAL: Duration = Duration::from_millis(10);

type ByProcess = Mutex<BTreeMap<u32, u64>>;

/// Samples all children of this process, for as long as it lives.
pub struct Peaks(Arc<ByProcess>);

impl Peaks {
    pub fn start() -> Peaks {
        let peaks = Arc::default();
        let shared: Weak<ByProcess> = Arc::downgrade(&peaks);
        thread::spawn(move || {
            while let Some(peaks) = shared.upgrade() {
                sample(&peaks);
                thread::sleep(INTERVAL);
            }
        });
        Peaks(peaks)
    }

    /// Returns the peak of a process in bytes, since its start or since the last call for it.
    pub fn take(&self, pid: u32) -> u64 {
        sample(&self.0);
        self.0.lock().expect("no thread has panicked").remove(&pid).unwrap_or(0)
    }
}

fn sample(peaks: &ByProcess) {
    let mut peaks = peaks.lock().expect("no thread has panicked");
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    for children in threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()) {
        for pid in children.split_whitespace().filter_map(|pid| pid.parse().ok()) {
            // A process that has just ended has no status.
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let peak = peaks.entry(pid).or_default();
            *peak = parse_status_bytes(&status, "RssAnon").unwrap_or(0).max(*peak);
        }
    }
}
