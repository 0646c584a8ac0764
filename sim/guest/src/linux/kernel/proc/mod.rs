//! Generates the part of `/proc` and `/sys` that runtimes and servers read. See `proc(5)` and `sysfs(5)`.
//!
//! `machine` has the files about the machine, and `process` those about one process. A path that neither of them knows
//! counts as refused, because Linux may well have it, unless it is listed in [`ABSENT`].
mod machine;
mod process;

use std::collections::BTreeSet;

pub use self::machine::{CORES, MEMORY_BYTES, RELEASE};
use super::Kernel;
use crate::linux::{
    abi::{Answer, Refused},
    fs::{Contents, Generated, Generator},
};

/// The beginnings of paths that many real machines lack too, because they depend on the hardware or on how the kernel
/// was configured. Programs probe for them and do without.
const ABSENT: [&str; 17] = [
    "/proc/device-tree",
    "/proc/modules",
    "/proc/pressure",
    "/proc/sys/crypto",
    "/proc/version_signature",
    "/proc/vz",
    "/proc/xen",
    "/sys/class/dmi",
    "/sys/devices/system/cpu/",
    "/sys/devices/system/node",
    "/sys/devices/virtual",
    "/sys/firmware",
    "/sys/fs/",
    "/sys/hypervisor",
    "/sys/kernel/debug",
    "/sys/kernel/mm/",
    "/sys/kernel/tracing",
];

impl Kernel {
    /// Records the guest's `path` for a file that is about to be mapped, so that `/proc/PID/maps` shows it instead of
    /// the host's path.
    pub fn name_mapping(&mut self, contents: &Contents, path: &[u8]) {
        if let Some(real) = contents.host_path() {
            self.mapped_paths.insert(real.display().to_string(), String::from_utf8_lossy(path).into());
        }
    }
}

impl Generator for Kernel {
    fn generate(&self, path: &[u8]) -> Answer<Option<Generated>> {
        let path = &*String::from_utf8_lossy(path);
        let link = |target: String| Ok(Some(Generated::Link(target.into(), None)));
        match &path.split('/').collect::<Vec<_>>()[1..] {
            ["proc", "self"] => return link(self.pid.to_string()),
            ["proc", "thread-self"] => return link(format!("{}/task/{}", self.pid, self.tid)),
            ["proc", id, rest @ ..] if let Ok(id) = id.parse() => return process::generate(self, id, rest),
            _ => {}
        }
        if let Some(text) = machine::text(self, path) {
            return Ok(Some(Generated::File(text.into())));
        }
        let below = machine::paths().filter_map(|known| known.strip_prefix(path)?.strip_prefix('/')?.split('/').next());
        let mut names: BTreeSet<_> = below.map(str::to_owned).collect();
        if path == "/proc" {
            names.extend(self.identities().map(|process| process.pid.to_string()).chain(["self".into()]));
        }
        match names.is_empty() {
            false => Ok(Some(Generated::Directory(names.into_iter().collect()))),
            true if ABSENT.iter().any(|absent| path.starts_with(absent)) => Ok(None),
            true => Err(Refused(libc::ENOENT)),
        }
    }
}
