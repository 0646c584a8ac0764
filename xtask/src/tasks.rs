//! The list of tasks.
use std::{
    env,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

pub struct Task {
    pub name: &'static str,
    /// The script's path from the root of the repository.
    pub script: &'static str,
    pub summary: &'static str,
    /// The time that the task takes on two cores.
    pub takes: &'static str,
    /// The programs that must be in `PATH` for the task to start.
    pub programs: &'static [&'static str],
    /// Requirements that are not found through `PATH`, or that apply only with some arguments.
    pub also_needs: &'static [&'static str],
}

impl Task {
    pub fn path(&self) -> PathBuf {
        root().join(self.script)
    }

    pub fn missing_programs(&self) -> Vec<&'static str> {
        let path = env::var_os("PATH").unwrap_or_default();
        let is_installed = |program| env::split_paths(&path).any(|dir| is_executable(&dir.join(program)));
        self.programs.iter().copied().filter(|program| !is_installed(*program)).collect()
    }
}

pub fn all() -> impl Iterator<Item = &'static Task> {
    GROUPS.into_iter().flat_map(|(_, tasks)| tasks)
}

/// Returns the repository's root. It prefers the run-time value of `CARGO_MANIFEST_DIR`, because checkouts that share a
/// build directory also share this program.
fn root() -> PathBuf {
    let own = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&own).parent().expect("this crate is in the repository").to_owned()
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

pub const GROUPS: [(&str, &[Task]); 4] =
    [("Check a change", CHANGES), ("Check compatibility", COMPATIBILITY), ("Measure", MEASUREMENTS), ("Build", BUILDS)];

const CHANGES: &[Task] = &[
    Task {
        name: "ci",
        script: ".ci/run",
        summary: "Runs the quick tests, the linters, every scenario, and a share of the long checks",
        takes: "about 40 min",
        programs: &["git", "go", "python3", "npm"],
        also_needs: &["micromamba", "root for missing packages"],
    },
    Task {
        name: "everything",
        script: "xtask/scripts/everything",
        summary: "Does the same with all of the long checks",
        takes: "about 85 min",
        programs: &["git", "go", "python3", "npm"],
        also_needs: &["micromamba", "root for missing packages"],
    },
    Task {
        name: "test",
        script: "xtask/scripts/test",
        summary: "Runs the quick tests, the long ones, and those that compare detcd with a real etcd",
        takes: "25 min, the first time 45",
        programs: &["go", "python3"],
        also_needs: &["pip"],
    },
    Task {
        name: "lint",
        script: "xtask/lint/run",
        summary: "Lints shell, Go and Python, and checks Python's types",
        takes: "20 s, the first time 4 min",
        programs: &["git", "shellcheck", "go", "gofmt", "python3"],
        also_needs: &["pip"],
    },
    Task {
        name: "same-hashes",
        script: "xtask/scripts/same-hashes",
        summary: "Checks that a refactoring changes no simulated run",
        takes: "5 min, and 4 to build a commit",
        programs: &["git"],
        also_needs: &[],
    },
    Task {
        name: "examples",
        script: "examples/run",
        summary: "Runs the examples of detcd-test",
        takes: "1 min, the first time 10",
        programs: &[],
        also_needs: &["protoc"],
    },
    Task {
        name: "example-programs",
        script: "examples/run-programs",
        summary: "Runs the example programs in Go, Python and Rust in the simulator",
        takes: "1 min, the first time 10",
        programs: &["go", "python3"],
        also_needs: &["pip", "protoc"],
    },
    Task {
        name: "madsim",
        script: "madsim/run",
        summary: "Checks detcd-madsim, and runs its example",
        takes: "5 s, the first time 3 min",
        programs: &[],
        also_needs: &["protoc"],
    },
    Task {
        name: "plant",
        script: "xtask/plant/run",
        summary: "Plants bugs in the server, and counts how many the tests find (mutation testing)",
        takes: "15 min, and 15 s a bug",
        programs: &["python3"],
        also_needs: &["cargo-gamma 0.4.0"],
    },
    Task {
        name: "reach",
        script: "xtask/scripts/reach",
        summary: "Lists the server code that simulated runs seldom reach (coverage)",
        takes: "about 30 min",
        programs: &["python3"],
        also_needs: &["rustup's llvm-tools"],
    },
];

const COMPATIBILITY: &[Task] = &[
    Task {
        name: "reference-etcd",
        script: "tests/reference-etcd/build.sh",
        summary: "Installs etcd 3.5 and 3.6, with which tests compare detcd",
        takes: "5 min, once",
        programs: &["go", "python3"],
        also_needs: &["pip"],
    },
    Task {
        name: "etcd-suite",
        script: "tests/ecosystem/etcd-suite/run.sh",
        summary: "Runs etcd's own tests on detcd",
        takes: "25 min",
        programs: &["go", "python3", "curl"],
        also_needs: &["pip"],
    },
    Task {
        name: "clients",
        script: "tests/ecosystem/clients/run.sh",
        summary: "Compares what client libraries return on etcd and on detcd",
        takes: "10 min",
        programs: &["go", "python3", "unshare", "ip"],
        also_needs: &["root", "and for some suites mvn, npm or protoc"],
    },
    Task {
        name: "kubernetes",
        script: "tests/ecosystem/kubernetes/run.sh",
        summary: "Runs kube-apiserver on detcd while members are killed",
        takes: "1 min, the first time 10",
        programs: &["go"],
        also_needs: &[],
    },
    Task {
        name: "guests",
        script: "tests/ecosystem/guests/run.py",
        summary: "Runs released programs, such as Patroni and nginx, in the simulation, and compares their hashes",
        takes: "a few minutes, the first time 15",
        programs: &["python3"],
        also_needs: &["Debian 12", "and for some programs micromamba, go, mvn, curl or openssl"],
    },
    Task {
        name: "known-bugs",
        script: "tests/ecosystem/guests/known_bugs.py",
        summary: "Lets the simulator search for known bugs in etcd, Kubernetes, operators and client libraries",
        takes: "about 20 min, the first time 45",
        programs: &["python3", "go", "micromamba"],
        also_needs: &["patch for --fixed"],
    },
    Task {
        name: "pods",
        script: "tests/ecosystem/guests/run_pods.py",
        summary: "Tests pods that run: the kubelet, webhooks, RBAC, client libraries and two public operators",
        takes: "about 8 min, the first time 25",
        programs: &["python3", "go", "micromamba", "java", "mvn", "npm"],
        also_needs: &[],
    },
    Task {
        name: "stores",
        script: "tests/ecosystem/guests/power_losses.py",
        summary: "Cuts the power of nine stores and of the detcd daemon in the simulation",
        takes: "about 40 min",
        programs: &["python3", "go", "micromamba", "git", "java", "mvn"],
        also_needs: &[],
    },
    Task {
        name: "compose",
        script: "examples/compose/run",
        summary: "Builds container images, converts a Compose file, and sweeps its scenario",
        takes: "1 min, the first time 4",
        programs: &["buildah", "mmdebstrap", "busybox"],
        also_needs: &["root, and Debian's busybox-static"],
    },
    Task {
        name: "real-states",
        script: "sim/guest/real-states/record.py",
        summary: "Records what ext4 and XFS leave after a power loss, for the tests of the simulated disk",
        takes: "about 3 min",
        programs: &["python3", "mount", "mkfs.ext4", "mkfs.xfs"],
        also_needs: &["root, and loop devices"],
    },
    Task {
        name: "guest-suites",
        script: "tests/ecosystem/guests/compare.py",
        summary: "Compares CPython's and Go's tests of the operating system on Linux and in the simulation",
        takes: "about 10 min, the first time 20",
        programs: &["python3", "unshare", "setpriv", "ip"],
        also_needs: &["Debian 12", "go for Go's tests"],
    },
    Task {
        name: "takeover",
        script: "xtask/scripts/takeover",
        summary: "Starts detcd on the data of many etcd versions, and then etcd on detcd's data",
        takes: "2 min a version, the first time 5",
        programs: &["go", "python3"],
        also_needs: &["pip", "micromamba for etcd 3.4"],
    },
    Task {
        name: "upgrade",
        script: "xtask/scripts/upgrade",
        summary: "Upgrades a cluster from the previous release, under load",
        takes: "10 s, the first time 3 min",
        programs: &["git"],
        also_needs: &[],
    },
    Task {
        name: "two-versions",
        script: "tests/two-versions/run",
        summary: "Simulates clusters that mix this version with an earlier release",
        takes: "6 min, the first time 11",
        programs: &["git"],
        also_needs: &[],
    },
];

const MEASUREMENTS: &[Task] = &[
    Task {
        name: "bench",
        script: "bench/report",
        summary: "Benchmarks detcd against etcd, and replaces the tables in reports/",
        takes: "1 hour",
        programs: &["go", "python3"],
        also_needs: &["pip", "rustup's llvm-tools", "12 GB of memory", "perf for the profile"],
    },
    Task {
        name: "bench-calls",
        script: "bench/calls",
        summary: "Measures scripts that call etcdctl in a loop",
        takes: "a few minutes",
        programs: &["unshare", "ip", "openssl", "time"],
        also_needs: &[],
    },
    Task {
        name: "bench-profile",
        script: "bench/profile",
        summary: "Shows where the members spend their CPU time",
        takes: "under 1 min a row",
        programs: &["python3", "perf"],
        also_needs: &[],
    },
    Task {
        name: "bench-tables",
        script: "bench/tables",
        summary: "Shortens the output of detcd-bench to the tables of the report",
        takes: "1 s",
        programs: &["python3"],
        also_needs: &[],
    },
];

const BUILDS: &[Task] = &[
    Task {
        name: "book",
        script: "xtask/scripts/book",
        summary: "Builds the manual as a book with search",
        takes: "2 s",
        programs: &["python3"],
        also_needs: &["mdBook, which it installs"],
    },
    Task {
        name: "rustdoc",
        script: "xtask/scripts/rustdoc",
        summary: "Builds the API documentation of detcd-test",
        takes: "10 s after `cargo test`",
        programs: &[],
        also_needs: &[],
    },
    Task {
        name: "page",
        script: "xtask/scripts/page",
        summary: "Builds and tests the page that shows a simulated run",
        takes: "1 min",
        programs: &["npm"],
        also_needs: &["Chromium"],
    },
    Task {
        name: "pack",
        script: "sim/data/pack.py",
        summary: "Packs the etcd data directories that are built into the simulator",
        takes: "under 1 min",
        programs: &["python3"],
        also_needs: &[],
    },
    Task {
        name: "pgo",
        script: "bench/pgo",
        summary: "Builds the server for a release, with profile-guided optimisation (PGO)",
        takes: "about 20 min",
        programs: &[],
        also_needs: &["rustup's llvm-tools"],
    },
    Task {
        name: "release",
        script: "deploy/release",
        summary: "Builds the archive, the Debian package and the image",
        takes: "about 30 min",
        programs: &["git"],
        also_needs: &["rustup's llvm-tools", "dpkg-deb for the package", "docker or buildah for the image"],
    },
    Task {
        name: "installations",
        script: "xtask/scripts/installations",
        summary: "Installs a release in each supported way, and tries it out",
        takes: "about 10 min",
        programs: &["unshare", "ip"],
        also_needs: &["root", "dpkg for the package"],
    },
    Task {
        name: "arm64",
        script: "xtask/scripts/arm64",
        summary: "Builds the daemon and the simulator for arm64, and runs them under emulation",
        takes: "about 10 min",
        programs: &["aarch64-linux-gnu-gcc", "qemu-aarch64", "unshare", "ip", "python3"],
        also_needs: &["rustup target add aarch64-unknown-linux-gnu"],
    },
];

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Scripts, or folders of scripts, that are not tasks because only a script, a test, cargo or dpkg starts them.
    const PARTS: [&str; 19] = [
        ".ci/rustc",
        "deploy/debian",
        "deploy/image-files",
        "examples/compose/orders.sh",
        "examples/kubernetes",
        "examples/python",
        "sim/src/init/templates",
        "examples/stores",
        "tests/daemon/guests/processes/programs",
        "tests/ecosystem/clients",
        "tests/ecosystem/installations",
        "tests/ecosystem/questions",
        "tests/ecosystem/runbook",
        "tests/ecosystem/guests",
        "tests/support/net/name_server.py",
        "xtask/plant/guarantees.py",
        "xtask/plant/plant.py",
        "xtask/scripts/book_links.py",
        "xtask/scripts/reach.py",
    ];
    /// Folders with files that tools have made.
    const BUILT: [&str; 5] = [".git", ".venv", "target", "node_modules", "bin"];

    fn scripts(path: &Path) -> Vec<PathBuf> {
        if path.is_dir() {
            let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
            let written = entries.filter(|path| !path.is_symlink() && !BUILT.iter().any(|name| path.ends_with(name)));
            return written.flat_map(|path| scripts(&path)).collect();
        }
        let is_script = path.extension().is_some_and(|end| end == "sh" || end == "py")
            || (is_executable(path) && fs::read(path).unwrap().starts_with(b"#!"));
        Vec::from_iter(is_script.then(|| path.to_owned()))
    }

    #[test]
    fn every_script_has_a_task() {
        let mut left = scripts(&root());
        left.retain(|script| all().all(|task| task.path() != *script));
        for part in PARTS {
            let removed = left.extract_if(.., |script| script.starts_with(root().join(part))).count();
            assert!(removed > 0, "{part} has no script; remove it from PARTS");
        }
        assert!(left.is_empty(), "add a task to xtask/src/tasks.rs for each of {left:#?}");
    }

    #[test]
    fn every_task_has_a_script() {
        for task in all() {
            assert!(is_executable(&task.path()), "{} is no program", task.script);
        }
    }
}
