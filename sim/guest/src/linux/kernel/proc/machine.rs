//! The files in `/proc` and `/sys` that describe the machine. It has two cores and 8 GiB, and is otherwise idle.
use crate::linux::{
    clock::{SECOND_NS, TICK_NS},
    fs::Mount,
    kernel::Kernel,
};

pub const CORES: u64 = 2;
pub const MEMORY_BYTES: u64 = 8 << 30;
/// The version of Linux that the machine claims to run.
pub const RELEASE: &str = "6.1.0";

/// The files whose text is fixed, without their final newlines.
const FIXED: &[(&str, &str)] = &[
    (
        "/proc/cgroups",
        "#subsys_name\thierarchy\tnum_cgroups\tenabled\ncpuset\t0\t1\t1\ncpu\t0\t1\t1\ncpuacct\t0\t1\t1\nblkio\t0\t1\t1\nmemory\t0\t1\t1\npids\t0\t1\t1",
    ),
    ("/proc/cmdline", "root=/dev/sda1"),
    ("/proc/diskstats", "   8       1 sda1 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0"),
    ("/proc/filesystems", "nodev\tsysfs\nnodev\tproc\nnodev\tcgroup2\nnodev\ttmpfs\n\text4"),
    ("/proc/loadavg", "0.00 0.00 0.00 1/1 1"),
    (
        "/proc/net/dev",
        "Inter-| Receive | Transmit\n face |bytes packets errs drop fifo frame compressed multicast|bytes packets errs \
         drop fifo colls carrier compressed\n    lo: 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0\n  eth0: 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0",
    ),
    ("/proc/net/if_inet6", "00000000000000000000000000000001 01 80 10 80       lo"),
    ("/proc/net/ipv6_route", ""),
    ("/proc/net/netstat", "IpExt: InOctets OutOctets\nIpExt: 0 0"),
    (
        "/proc/net/route",
        "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n\
         eth0\t00000000\tFEFF000A\t0003\t0\t0\t0\t00000000\t0\t0\t0",
    ),
    ("/proc/swaps", "Filename\tType\tSize\tUsed\tPriority"),
    ("/proc/sys/fs/file-max", "1048576"),
    ("/proc/sys/fs/nr_open", "1048576"),
    ("/proc/sys/fs/pipe-max-size", "1048576"),
    ("/proc/sys/kernel/cap_last_cap", "40"),
    ("/proc/sys/kernel/core_pattern", "core"),
    ("/proc/sys/kernel/ngroups_max", "65536"),
    ("/proc/sys/kernel/osrelease", RELEASE),
    ("/proc/sys/kernel/ostype", "Linux"),
    ("/proc/sys/kernel/pid_max", "4194304"),
    ("/proc/sys/kernel/threads-max", "4096"),
    ("/proc/sys/net/core/somaxconn", "4096"),
    ("/proc/sys/net/ipv4/ip_local_port_range", "32768\t60999"),
    ("/proc/sys/net/ipv4/tcp_fastopen", "0"),
    ("/proc/sys/net/ipv6/bindv6only", "0"),
    ("/proc/sys/vm/max_map_count", "65530"),
    ("/proc/sys/vm/mmap_min_addr", "65536"),
    ("/proc/sys/vm/overcommit_memory", "1"),
    ("/proc/sys/vm/swappiness", "60"),
    ("/proc/vmstat", "pgpgin 0\npgpgout 0\npswpin 0\npswpout 0\npgfault 0\npgmajfault 0"),
    ("/sys/class/net/eth0/mtu", "1500"),
    ("/sys/class/net/lo/mtu", "65536"),
    ("/sys/devices/system/clocksource/clocksource0/available_clocksource", "kvm-clock"),
    ("/sys/devices/system/clocksource/clocksource0/current_clocksource", "kvm-clock"),
    ("/sys/devices/system/cpu/cpu0/online", "1"),
    ("/sys/devices/system/cpu/cpu1/online", "1"),
    ("/sys/devices/system/cpu/online", "0-1"),
    ("/sys/devices/system/cpu/possible", "0-1"),
    ("/sys/devices/system/cpu/present", "0-1"),
    ("/sys/fs/cgroup/cgroup.controllers", "cpuset cpu io memory pids"),
    ("/sys/fs/cgroup/cpu.max", "max 100000"),
    ("/sys/fs/cgroup/cpu.stat", "usage_usec 0\nuser_usec 0\nsystem_usec 0"),
    ("/sys/fs/cgroup/cpuset.cpus.effective", "0-1"),
    ("/sys/fs/cgroup/memory.current", "67108864"),
    ("/sys/fs/cgroup/memory.high", "max"),
    ("/sys/fs/cgroup/memory.max", "max"),
    ("/sys/kernel/mm/transparent_hugepage/enabled", "always madvise [never]"),
];

type Text = fn(&Kernel) -> String;

const COMPUTED: [(&str, Text); 13] = [
    ("/proc/cpuinfo", |_| (0..CORES).map(core).collect()),
    ("/proc/meminfo", |_| memory()),
    ("/proc/mounts", |_| Mount::list()),
    ("/proc/net/tcp", |kernel| kernel.network.list_sockets(libc::AF_INET, libc::SOCK_STREAM)),
    ("/proc/net/tcp6", |kernel| kernel.network.list_sockets(libc::AF_INET6, libc::SOCK_STREAM)),
    ("/proc/net/udp", |kernel| kernel.network.list_sockets(libc::AF_INET, libc::SOCK_DGRAM)),
    ("/proc/net/udp6", |kernel| kernel.network.list_sockets(libc::AF_INET6, libc::SOCK_DGRAM)),
    ("/proc/stat", statistics),
    ("/proc/sys/kernel/hostname", |kernel| format!("{}\n", kernel.machine.name())),
    ("/proc/sys/kernel/random/boot_id", |kernel| uuid(kernel, 0)),
    ("/proc/sys/kernel/random/uuid", |kernel| uuid(kernel, kernel.clock.now_ns)),
    ("/proc/uptime", |kernel| format!("{0:.2} {0:.2}\n", kernel.clock.now_ns as f64 / SECOND_NS as f64)),
    ("/proc/version", |_| format!("Linux version {RELEASE} #1\n")),
];

pub fn paths() -> impl Iterator<Item = &'static str> {
    FIXED.iter().map(|(path, _)| *path).chain(COMPUTED.map(|(path, _)| path))
}

pub fn text(kernel: &Kernel, path: &str) -> Option<String> {
    if let Some((_, text)) = FIXED.iter().find(|(known, _)| *known == path) {
        return Some(text.lines().flat_map(|line| [line, "\n"]).collect());
    }
    COMPUTED.iter().find(|(known, _)| *known == path).map(|(_, text)| text(kernel))
}

fn core(number: u64) -> String {
    format!(
        "processor\t: {number}\nvendor_id\t: GenuineIntel\nmodel name\t: Simulated CPU\ncpu MHz\t\t: 1000.000\n\
         physical id\t: 0\nsiblings\t: {CORES}\ncore id\t\t: {number}\ncpu cores\t: {CORES}\n\
         flags\t\t: {}\n\n",
        crate::linux::code::cpu::features()
    )
}

fn memory() -> String {
    let kib = MEMORY_BYTES >> 10;
    let amounts = [("MemTotal", kib), ("MemFree", kib / 2), ("MemAvailable", kib / 2), ("Hugepagesize", 2048)];
    let unused = ["Buffers", "Cached", "Active", "Inactive", "Shmem", "Slab", "SReclaimable", "SwapTotal", "SwapFree"];
    let line = |(name, kib): (&str, u64)| format!("{name}: {kib:12} kB\n");
    amounts.into_iter().chain(unused.map(|name| (name, 0))).map(line).collect()
}

fn statistics(kernel: &Kernel) -> String {
    let idle = kernel.clock.now_ns / TICK_NS;
    let line = |name: &str, idle: u64| format!("cpu{name} 0 0 0 {idle} 0 0 0 0 0 0\n");
    let cores: String = (0..CORES).map(|number| line(&number.to_string(), idle)).collect();
    let boot_s = kernel.clock.wall_offset_ns / SECOND_NS;
    format!(
        "{}{cores}intr 0\nctxt 0\nbtime {boot_s}\nprocesses 1\nprocs_running 1\nprocs_blocked 0\n",
        line(" ", CORES * idle)
    )
}

/// Returns a version 4 UUID that is derived from the machine's name, the id of its first process, and `number`.
fn uuid(kernel: &Kernel, number: u64) -> String {
    let source = format!("{} {} {number}", kernel.machine.name(), kernel.first);
    let hex = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(source.as_bytes()));
    format!("{}-{}-4{}-8{}-{}\n", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}
