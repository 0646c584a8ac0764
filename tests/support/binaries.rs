//! Finds the binaries: the daemon under test, and the etcd releases that it is compared with.
//!
//! | binary | where |
//! |---|---|
//! | the daemon under test | `DETCD_BIN`; without it cargo builds `detcd` |
//! | the simulator | `DETCD_SIM_BIN`; without it cargo builds `detcd-sim` |
//! | the reference etcds | the directory `DETCD_REFERENCE_ETCD`, or else `tests/reference-etcd/bin` |
//!
//! The directory of the reference etcds has `3.6/{etcd,etcdctl,etcdutl,load,alerts}` and `3.5/{etcd,etcdctl}`.
use serde_json::Value;
use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::LazyLock,
};

/// A server that the tests can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The daemon under test.
    Detcd,
    /// The reference etcd 3.6, whose behaviour is the expected one.
    Etcd36,
}

/// A choice of the `etcdctl` to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ctl {
    V35,
    V36,
    /// The daemon under test, started under the name `etcdctl`.
    Ours,
}

impl Ctl {
    pub fn release(self) -> &'static str {
        match self {
            Ctl::V35 => "3.5",
            Ctl::V36 | Ctl::Ours => "3.6",
        }
    }
}

/// Returns the path of the daemon under test. The first call builds it, unless `DETCD_BIN` names a binary.
///
/// # Panics
/// Panics if the build fails.
pub fn detcd() -> PathBuf {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| named_or_built("DETCD_BIN", "detcd"));
    BINARY.clone()
}

/// Returns the path of the simulator. The first call builds it, unless `DETCD_SIM_BIN` names a binary.
pub fn simulator() -> PathBuf {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| named_or_built("DETCD_SIM_BIN", "detcd-sim"));
    BINARY.clone()
}

/// Returns the binary that `variable` names, or else builds `program`. The build selects the same packages as a plain
/// `cargo test`, so the dependencies have the same features and only the program itself has to be compiled.
fn named_or_built(variable: &str, program: &str) -> PathBuf {
    if let Some(path) = env::var_os(variable) {
        return path.into();
    }
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the workspace");
    let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(["build", "--bin", program, "--profile", profile, "--message-format", "json-render-diagnostics"]);
    command.current_dir(workspace).stderr(Stdio::inherit());
    // Cargo sets these variables for the running test. If they were passed on, build scripts would see changed values
    // and run again.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
            command.env_remove(name);
        }
    }
    let output = command.output().unwrap_or_else(|e| panic!("cargo does not start: {e}; set {variable} to {program}"));
    assert!(output.status.success(), "cargo cannot build {program}, see above");
    let messages = String::from_utf8_lossy(&output.stdout);
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut binaries = messages.filter(|message| message["target"]["name"] == program);
    let binary = binaries.find_map(|message| Some(PathBuf::from(message["executable"].as_str()?)));
    binary.expect("cargo names the binary that it built")
}

/// Returns a directory in which `etcd`, `etcdctl` and `etcdutl` are links to the daemon under test. If the daemon under
/// test is etcd, this is etcd's own directory.
pub fn tools() -> PathBuf {
    static DIR: LazyLock<PathBuf> = LazyLock::new(|| {
        let binary = fs::canonicalize(detcd()).expect("the daemon exists");
        if etcd_is_under_test() {
            return binary.parent().expect("it is in a directory").to_owned();
        }
        let dir = binary.with_extension("links");
        fs::create_dir_all(&dir).expect("the directory of the daemon can be written");
        for name in ["etcd", "etcdctl", "etcdutl"] {
            let linked = symlink(Path::new("..").join(binary.file_name().expect("it is a file")), dir.join(name));
            assert!(linked.is_ok() || dir.join(name).exists(), "{linked:?}");
        }
        dir
    });
    DIR.clone()
}

/// Returns whether `DETCD_BIN` is an etcd. Such a run checks that the tests themselves are correct, and tests then skip
/// what detcd deliberately does differently.
pub fn etcd_is_under_test() -> bool {
    detcd().file_name().is_some_and(|name| name == "etcd")
}

/// The installed etcd releases that detcd is compared with.
#[derive(Debug, Clone)]
pub struct ReferenceEtcd {
    root: PathBuf,
}

impl ReferenceEtcd {
    /// Finds the releases, and builds the daemon. A test that calls this needs `#[cfg_attr(quick, ignore = "...")]`.
    ///
    /// # Panics
    /// Panics if a release is missing.
    pub fn find() -> ReferenceEtcd {
        let root = match env::var_os("DETCD_REFERENCE_ETCD") {
            Some(root) => PathBuf::from(root),
            None => Path::new(env!("CARGO_MANIFEST_DIR")).join("reference-etcd/bin"),
        };
        let needed = ["3.6/etcd", "3.6/etcdctl", "3.6/etcdutl", "3.6/load", "3.6/alerts", "3.5/etcd", "3.5/etcdctl"]
            .map(|name| root.join(name));
        if let Some(missing) = needed.iter().find(|path| !path.is_file()) {
            panic!(
                "There is no {}: run tests/reference-etcd/build.sh, which needs Go and Python with pip.",
                missing.display()
            );
        }
        // Build the daemon now. The build may take minutes, during which a running etcd would close idle connections.
        detcd();
        ReferenceEtcd { root }
    }

    pub fn etcd(&self) -> PathBuf {
        self.root.join("3.6/etcd")
    }

    pub fn etcd_35(&self) -> PathBuf {
        self.root.join("3.5/etcd")
    }

    /// Returns the path of `etcdutl`, etcd's tool for the files of a stopped member.
    pub fn etcdutl(&self) -> PathBuf {
        self.root.join("3.6/etcdutl")
    }

    /// Returns the program that evaluates the alerts of etcd-mixin.
    pub fn alerts(&self) -> PathBuf {
        self.root.join("3.6/alerts")
    }

    /// Returns the load generator, whose clients use etcd's own Go library.
    pub fn load(&self) -> PathBuf {
        self.root.join("3.6/load")
    }

    pub fn etcdctl(&self, ctl: Ctl) -> PathBuf {
        if ctl == Ctl::Ours { tools().join("etcdctl") } else { self.root.join(ctl.release()).join("etcdctl") }
    }

    pub fn server(&self, kind: Kind) -> PathBuf {
        match kind {
            Kind::Detcd => detcd(),
            Kind::Etcd36 => self.etcd(),
        }
    }
}
