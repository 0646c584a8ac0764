//! The file systems of a machine. Programs compare their devices and types to learn which files are durable.

#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    pub path: &'static str,
    /// The type, by its name in `/proc/mounts`.
    kind: &'static str,
    /// The type, by its number in `statfs(2)`.
    pub magic: i64,
    /// The major and the minor number of the device.
    pub device: [u32; 2],
}

/// Each mount comes after the one in which it lies.
const MOUNTS: [Mount; 6] = [
    Mount { path: "/", kind: "ext4", magic: libc::EXT4_SUPER_MAGIC as _, device: [8, 1] },
    Mount { path: "/proc", kind: "proc", magic: libc::PROC_SUPER_MAGIC as _, device: [0, 2] },
    Mount { path: "/sys", kind: "sysfs", magic: libc::SYSFS_MAGIC as _, device: [0, 3] },
    Mount { path: "/sys/fs/cgroup", kind: "cgroup2", magic: libc::CGROUP2_SUPER_MAGIC as _, device: [0, 4] },
    Mount { path: "/dev/shm", kind: "tmpfs", magic: libc::TMPFS_MAGIC as _, device: [0, 5] },
    Mount { path: "/run", kind: "tmpfs", magic: libc::TMPFS_MAGIC as _, device: [0, 6] },
];

impl Mount {
    /// Returns the file system of an absolute path without symbolic links. A file without a path, such as a pipe,
    /// counts as a file of the disk.
    pub fn of(path: &[u8]) -> &'static Mount {
        &MOUNTS[index_of(path)]
    }

    /// Whether the files are in memory, so that a power loss takes them all.
    pub(super) fn is_in_memory(&self) -> bool {
        self.kind == "tmpfs"
    }

    /// Returns the text of `/proc/mounts`.
    pub fn list() -> String {
        let line = |it: &Mount| format!("{} {} {} {} 0 0\n", it.source(), it.path, it.kind, it.access());
        MOUNTS.iter().map(line).collect()
    }

    /// Returns the text of `/proc/PID/mountinfo`.
    pub fn info() -> String {
        let line = |(index, mount): (usize, &Mount)| {
            let Mount { path, kind, device: [major, minor], .. } = mount;
            let parent = index_of(path.rsplit_once('/').unwrap_or_default().0.as_bytes());
            let access = mount.access();
            format!(
                "{} {} {major}:{minor} / {path} {access} - {kind} {} {access}\n",
                index + 1,
                parent + 1,
                mount.source()
            )
        };
        MOUNTS.iter().enumerate().map(line).collect()
    }

    fn source(&self) -> &'static str {
        if self.path == "/" { "/dev/sda1" } else { self.kind }
    }

    fn access(&self) -> &'static str {
        if self.path.starts_with("/sys") { "ro" } else { "rw" }
    }
}

fn index_of(path: &[u8]) -> usize {
    let contains = |mount: &Mount| matches!(path.strip_prefix(mount.path.as_bytes()), Some([] | [b'/', ..]));
    MOUNTS.iter().skip(1).rposition(contains).map_or(0, |index| index + 1)
}
