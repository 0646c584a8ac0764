//! Reads the CPU time and memory of processes from `/proc`.
use std::{collections::BTreeMap, fs, ops::Sub, time::Duration};

use super::os;
use crate::Failure;

/// User and system CPU time of all threads since the process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuTime(Duration);

impl CpuTime {
    pub fn of(pids: &[u32]) -> Result<CpuTime, Failure> {
        let ticks = read_all(pids, "stat", parse_cpu_ticks)?.iter().sum::<u64>();
        Ok(CpuTime::from_ticks(ticks))
    }

    /// Returns the total time that this machine's cores have been busy, including steal time.
    pub fn of_machine() -> Result<CpuTime, Failure> {
        Ok(CpuTime::from_ticks(read_machine_ticks()?.busy))
    }

    /// Returns the total steal time: the time that the hypervisor has taken from this machine's cores.
    pub fn stolen() -> Result<CpuTime, Failure> {
        Ok(CpuTime::from_ticks(read_machine_ticks()?.stolen))
    }

    fn from_ticks(ticks: u64) -> CpuTime {
        CpuTime(Duration::from_secs(ticks) / os::clock_ticks_per_second() as u32)
    }
}

impl Sub for CpuTime {
    type Output = Duration;

    fn sub(self, earlier: CpuTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// The CPU time of the living threads of several processes. Threads with the same name are added up.
pub struct ThreadTimes(BTreeMap<String, u64>);

impl ThreadTimes {
    pub fn of(pids: &[u32]) -> ThreadTimes {
        let mut ticks = BTreeMap::new();
        let threads = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten().flatten();
        for stat in threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok()) {
            if let Some((name, _)) = stat.split_once('(').and_then(|(_, rest)| rest.rsplit_once(')')) {
                *ticks.entry(name.to_owned()).or_default() += parse_cpu_ticks(&stat).unwrap_or(0);
            }
        }
        ThreadTimes(ticks)
    }

    /// Returns the CPU time used since `earlier`, by thread name. Threads that have not run are left out.
    pub fn since(&self, earlier: &ThreadTimes) -> impl Iterator<Item = (String, Duration)> {
        self.0.iter().filter_map(|(name, ticks)| {
            let ticks = ticks.saturating_sub(earlier.0.get(name).copied().unwrap_or(0));
            (ticks > 0).then(|| (name.clone(), CpuTime::from_ticks(ticks).0))
        })
    }
}

/// The memory of several processes. Pages that they share count once for each process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    pub resident_bytes: u64,
    /// The sum of each process's peak resident memory.
    pub resident_bytes_max: u64,
}

impl Memory {
    pub fn of(pids: &[u32]) -> Result<Memory, Failure> {
        let each = read_all(pids, "status", |status| {
            Some((parse_status_bytes(status, "VmRSS")?, parse_status_bytes(status, "VmHWM")?))
        })?;
        let (resident_bytes, resident_bytes_max) =
            each.into_iter().fold((0, 0), |sum, process| (sum.0 + process.0, sum.1 + process.1));
        Ok(Memory { resident_bytes, resident_bytes_max })
    }
}

fn read_all<T>(pids: &[u32], file: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, Failure> {
    let read = |pid: &u32| {
        let path = format!("/proc/{pid}/{file}");
        let text = fs::read_to_string(&path)
            .map_err(|error| Failure::Run(format!("cannot read {path}: {error}; is process {pid} still running?")))?;
        parse(&text).ok_or_else(|| Failure::Run(format!("cannot understand {path}; this needs a Linux /proc")))
    };
    pids.iter().map(read).collect()
}

/// Returns the sum of `utime` and `stime`, which are fields 14 and 15 of `/proc/PID/stat`. Field 2, the name in
/// parentheses, may itself contain spaces and parentheses.
fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(14 - 3);
    let user = fields.next()?.parse::<u64>().ok()?;
    let system = fields.next()?.parse::<u64>().ok()?;
    Some(user + system)
}

struct MachineTicks {
    busy: u64,
    stolen: u64,
}

fn read_machine_ticks() -> Result<MachineTicks, Failure> {
    let path = "/proc/stat";
    let text = fs::read_to_string(path).map_err(|error| Failure::Run(format!("cannot read {path}: {error}")))?;
    parse_machine_ticks(&text).ok_or_else(|| Failure::Run(format!("cannot understand {path}")))
}

/// Parses the first line of `/proc/stat`, which is `cpu user nice system idle iowait irq softirq steal ...`. The fields
/// after `steal` are ignored, because `user` already includes them.
fn parse_machine_ticks(stat: &str) -> Option<MachineTicks> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace();
    let fields: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let [user, nice, system, _idle, _iowait, irq, softirq, steal, ..] = fields[..] else { return None };
    Some(MachineTicks { busy: user + nice + system + irq + softirq + steal, stolen: steal })
}

pub(super) fn parse_status_bytes(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    let kib = line.trim().strip_suffix("kB")?.trim_end().parse::<u64>().ok()?;
    Some(kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_are_parsed_after_any_process_name() {
        #[track_caller]
        fn check(stat: &str, expected: Option<u64>) {
            assert_eq!(parse_cpu_ticks(stat), expected);
        }
        check("7 (etcd) S 1 7 7 0 -1 4194560 900 0 3 0 120 34 0 0 20 0 9 0 55 1 2", Some(154));
        check("7 (a b) c) (d) S 1 7 7 0 -1 4194560 900 0 3 0 1 2 0 0 20 0 9 0", Some(3));
        check("7 (etcd) S 1 7 7 0 -1 4194560 900 0 3 0 120", None);
        check("7 (etcd) S 1 7 7 0 -1 4194560 900 0 3 0 x 34 0", None);
        check("", None);
    }

    #[test]
    fn idle_and_waiting_time_is_not_busy() {
        #[track_caller]
        fn check(stat: &str, expected: Option<(u64, u64)>) {
            assert_eq!(parse_machine_ticks(stat).map(|ticks| (ticks.busy, ticks.stolen)), expected);
        }
        check("cpu  1 2 4 1000 2000 8 16 32 5000 6000\ncpu0 9 9 9 9 9 9 9 9 9 9\n", Some((63, 32)));
        check("cpu  1 2 4 1000", None);
        check("intr 5\n", None);
    }

    #[test]
    fn memory_fields_are_kibibytes() {
        let status = "Name:\tetcd\nVmPeak:\t 9000 kB\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\nThreads:\t9\n";
        assert_eq!(parse_status_bytes(status, "VmRSS"), Some(1 << 20));
        assert_eq!(parse_status_bytes(status, "VmHWM"), Some(2 << 20));
        assert_eq!(parse_status_bytes(status, "VmSwap"), None);
        assert_eq!(parse_status_bytes(status, "Threads"), None);
    }

    #[test]
    fn time_and_memory_of_this_process_are_plausible() {
        let pids = [std::process::id()];
        let before = CpuTime::of(&pids).unwrap();
        assert!(CpuTime::of(&pids).unwrap() - before < Duration::from_secs(60));
        let memory = Memory::of(&pids).unwrap();
        assert!(memory.resident_bytes > 0);
        assert!(memory.resident_bytes <= memory.resident_bytes_max);
    }

    #[test]
    fn an_error_names_the_missing_process() {
        let failure = CpuTime::of(&[u32::MAX]).unwrap_err().to_string();
        assert!(failure.contains("is process 4294967295 still running?"), "{failure}");
    }
}
