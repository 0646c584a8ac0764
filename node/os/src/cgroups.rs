//! The memory of this process, and the smallest limit that Linux's control groups set on it (see `cgroups(7)`).
//!
//! The limits of the process's own group count, and those of all groups above it:
//!
//! | file | what happens at that limit |
//! |---|---|
//! | `memory.max` | the kernel kills a process of the group |
//! | `memory.high` | the kernel slows the group's processes down, until they hardly run |
//! | `memory.limit_in_bytes` | the same as `memory.max`, in cgroup v1 |
//! | `memory.stat` in cgroup v1 | has the smallest limit of all groups above, even those that a container cannot see |
//!
//! Everything is read each time, because limits and groups may change while the process runs.
use std::{
    fs,
    path::{Path, PathBuf},
};

use detcd_core::mvcc::long_values_in_memory;
use detcd_node::runtime::host::Memory;

/// Returns the process's resident memory and its limit. Returns `None` if there is no limit.
pub fn memory() -> Option<Memory> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    // SAFETY: the call only reads a constant of the system.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as u64;
    let used = statm.split(' ').nth(1)?.parse::<u64>().ok()? * page;
    let (max, limit) = smallest_limit(Path::new("/"))?;
    Some(Memory { used, values: long_values_in_memory(), max, limit: limit.display().to_string() })
}

/// Returns the smallest memory limit in bytes, and the file that sets it. `root` is the directory that contains `proc`
/// and `sys`.
fn smallest_limit(root: &Path) -> Option<(u64, PathBuf)> {
    let read = |name: &str| fs::read_to_string(root.join("proc/self").join(name)).ok();
    let (groups, mounts) = (read("cgroup")?, read("mountinfo")?);
    let hierarchies = groups.lines().filter_map(|line| Hierarchy::of(line, &mounts));
    hierarchies.flat_map(|hierarchy| hierarchy.limits(root)).min_by_key(|(limit, _)| *limit)
}

/// The location of this process in one cgroup hierarchy, either v1 or v2.
#[derive(Debug, PartialEq, Eq)]
struct Hierarchy {
    is_version_2: bool,
    /// The directory of the process's own group.
    own: PathBuf,
    /// The directory of the topmost group that is visible.
    top: PathBuf,
}

impl Hierarchy {
    /// Parses `group`, a line of `/proc/self/cgroup`. Returns `None` if its hierarchy does not limit memory, or is not
    /// mounted.
    fn of(group: &str, mounts: &str) -> Option<Hierarchy> {
        let (controllers, group) = group.split_once(':')?.1.split_once(':')?;
        let is_version_2 = controllers.is_empty();
        let is_memory = |list: &str| list.split(',').any(|controller| controller == "memory");
        if !is_version_2 && !is_memory(controllers) {
            return None;
        }
        mounts.lines().find_map(|mount| {
            let (place, system) = mount.split_once(" - ")?;
            let mut place = place.split(' ').skip(3);
            let (mounted, top) = (place.next()?, Path::new(place.next()?));
            let mut system = system.split(' ');
            let (kind, options) = (system.next()?, system.nth(1)?);
            let fits = if is_version_2 { kind == "cgroup2" } else { kind == "cgroup" && is_memory(options) };
            // A container may have only its own cgroup mounted, while `/proc/self/cgroup` shows that cgroup's path on
            // the host.
            let below = Path::new(group).strip_prefix(mounted).ok().filter(|below| !below.starts_with(".."));
            fits.then(|| Hierarchy { is_version_2, own: top.join(below.unwrap_or(Path::new(""))), top: top.to_owned() })
        })
    }

    fn limits(&self, root: &Path) -> Vec<(u64, PathBuf)> {
        let read = |path: &Path| fs::read_to_string(root.join(path.strip_prefix("/").unwrap_or(path))).ok();
        let names: &[&str] =
            if self.is_version_2 { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] };
        let groups = self.own.ancestors().take_while(|group| group.starts_with(&self.top));
        let files = groups.flat_map(|group| names.iter().map(|name| group.join(name)));
        // If there is no limit, the file contains `max` in cgroup v2, and a very large number in v1.
        let mut limits: Vec<_> = files.filter_map(|file| Some((read(&file)?.trim().parse().ok()?, file))).collect();
        if !self.is_version_2 {
            let stat = self.own.join("memory.stat");
            let text = read(&stat).unwrap_or_default();
            let above = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
            limits.extend(above.map(|above| (above, stat)));
        }
        limits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS_2: &str = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
    const MOUNTS_1: &str = "\
        35 34 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
        36 34 0:31 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
        37 34 0:32 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";

    /// A temporary directory that stands in for the root of the file system.
    struct System(tempfile::TempDir);

    impl System {
        fn new(group: &str, mounts: &str) -> System {
            let system = System(tempfile::tempdir().unwrap());
            system.write("proc/self/cgroup", group);
            system.write("proc/self/mountinfo", mounts);
            system
        }

        fn write(&self, file: &str, content: &str) {
            let path = self.0.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{content}\n")).unwrap();
        }

        #[track_caller]
        fn check(&self, limit: u64, file: &str) {
            assert_eq!(smallest_limit(self.0.path()), Some((limit, PathBuf::from(file))));
        }
    }

    #[test]
    fn the_smallest_limit_of_all_groups_counts() {
        let system = System::new("0::/pods/etcd", MOUNTS_2);
        assert_eq!(smallest_limit(system.0.path()), None);
        system.write("sys/fs/cgroup/pods/etcd/memory.max", "max");
        assert_eq!(smallest_limit(system.0.path()), None);
        system.write("sys/fs/cgroup/pods/etcd/memory.max", "9000");
        system.check(9_000, "/sys/fs/cgroup/pods/etcd/memory.max");
        system.write("sys/fs/cgroup/pods/memory.max", "8000");
        system.check(8_000, "/sys/fs/cgroup/pods/memory.max");
        system.write("sys/fs/cgroup/pods/etcd/memory.high", "7000");
        system.check(7_000, "/sys/fs/cgroup/pods/etcd/memory.high");
        system.write("sys/fs/cgroup/pods/etcd/memory.high", "max");
        system.check(8_000, "/sys/fs/cgroup/pods/memory.max");
    }

    #[test]
    fn version_1_also_tells_the_limits_of_hidden_groups() {
        let system = System::new("9:cpu:/\n4:memory:/a/b\n0::/", MOUNTS_1);
        system.write("sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "9223372036854771712");
        system.write("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "9000");
        system.check(9_000, "/sys/fs/cgroup/memory/a/memory.limit_in_bytes");
        system.write("sys/fs/cgroup/memory/a/b/memory.stat", "cache 5\nhierarchical_memory_limit 8000\nrss 7");
        system.check(8_000, "/sys/fs/cgroup/memory/a/b/memory.stat");
    }

    #[test]
    fn the_own_group_is_found_in_a_container() {
        let own = |group, mounts| Hierarchy::of(group, mounts).map(|hierarchy| hierarchy.own);
        let at = |path: &str| Some(PathBuf::from(path));
        assert_eq!(own("0::/", MOUNTS_2), at("/sys/fs/cgroup"));
        assert_eq!(own("0::/../other", MOUNTS_2), at("/sys/fs/cgroup"));
        let mounts = MOUNTS_1.replace(" / /sys/fs/cgroup/memory", " /docker/7 /sys/fs/cgroup/memory");
        assert_eq!(own("4:memory:/docker/7", &mounts), at("/sys/fs/cgroup/memory"));
        assert_eq!(own("4:memory:/docker/7/a", &mounts), at("/sys/fs/cgroup/memory/a"));
        assert_eq!(own("9:cpu:/docker/7", &mounts), None);
        assert_eq!(own("0::/", ""), None);
    }
}
