//! Statistics of this process, from Linux's `/proc` (see `proc(5)`).
use std::{fs, io};

use detcd_node::runtime::host::ProcessStats;

pub fn read() -> io::Result<ProcessStats> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let limits = fs::read_to_string("/proc/self/limits")?;
    let system = fs::read_to_string("/proc/stat")?;
    let traffic = fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
    // SAFETY: the calls only read constants of the system.
    let (page, tick) = unsafe { (libc::sysconf(libc::_SC_PAGESIZE), libc::sysconf(libc::_SC_CLK_TCK)) };
    let open_files = fs::read_dir("/proc/self/fd")?.count() as u64;
    let bytes = |name| field_of_netstat(&traffic, name).unwrap_or_default();
    let (received_bytes, sent_bytes) = (bytes("InOctets"), bytes("OutOctets"));
    parse(&stat, &limits, &system, page as f64, tick as f64)
        .map(|process_stats| ProcessStats { open_files, received_bytes, sent_bytes, ..process_stats })
        .ok_or_else(|| io::Error::other("/proc has an unexpected format"))
}

/// Raises the limit on open files to the maximum that the system allows, and returns it (see `getrlimit(2)`). Many
/// service managers start processes with a low limit, for programs that cannot handle more.
pub fn raise_files_max() -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a valid pointer to one limit.
    let done = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 && {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit) == 0
        }
    };
    if done { Ok(limit.rlim_cur) } else { Err(io::Error::last_os_error()) }
}

/// Parses the text of the files in `/proc`. `page` is the page size in bytes, and `tick` is the clock ticks per second.
fn parse(stat: &str, limits: &str, system: &str, page: f64, tick: f64) -> Option<ProcessStats> {
    // The second field is the name in parentheses, which may have any characters. The third field follows it.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
    let limit = |name| {
        let values = limits.lines().find_map(|line| line.strip_prefix(name))?;
        Some(values.split_whitespace().next()?.parse().unwrap_or(u64::MAX))
    };
    let boot: f64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
    Some(ProcessStats {
        resident_bytes: (field(24)? * page) as u64,
        virtual_bytes: field(23)? as u64,
        virtual_bytes_max: limit("Max address space")?,
        open_files: 0,
        files_max: limit("Max open files")?,
        received_bytes: 0,
        sent_bytes: 0,
        cpu_seconds: (field(14)? + field(15)?) / tick,
        started: boot + field(22)? / tick,
    })
}

/// Returns the `IpExt` counter called `name` from `/proc/self/net/netstat`. In that format, a line of names is
/// followed by a line of values.
fn field_of_netstat(text: &str, name: &str) -> Option<u64> {
    let (names, values) = text.lines().zip(text.lines().skip(1)).find(|(names, _)| names.starts_with("IpExt:"))?;
    let (_, value) = names.split(' ').zip(values.split(' ')).find(|(other, _)| *other == name)?;
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_proc_is_parsed() {
        let stat = "7 (a (b) c) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 3 0 1000 5000 300 18446744073709551615";
        let limits = "Limit Soft Hard Units\nMax open files            1024                 4096                 files\n\
             Max address space         unlimited            unlimited            bytes\n";
        let process_stats = parse(stat, limits, "cpu 1 2\nbtime 1700000000\n", 4096.0, 100.0).unwrap();
        assert_eq!((process_stats.resident_bytes, process_stats.files_max), (300 * 4096, 1024));
        assert_eq!((process_stats.cpu_seconds, process_stats.started), (3.0, 1_700_000_010.0));
        assert_eq!((process_stats.virtual_bytes, process_stats.virtual_bytes_max), (5_000, u64::MAX));
        let netstat = "TcpExt: A B\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 70 80\n";
        assert_eq!(
            [field_of_netstat(netstat, "InOctets"), field_of_netstat(netstat, "OutOctets")],
            [Some(70), Some(80)]
        );
    }

    #[test]
    fn statistics_of_this_process_are_plausible() {
        let process_stats = read().unwrap();
        assert!(process_stats.resident_bytes > 1 << 16 && process_stats.open_files >= 3 && process_stats.started > 1e9);
    }
}
