//! Decides at build time which tests run, because a test can only be marked as ignored at build time.
//!
//! A `cfg` is set for each tool or feature that this machine lacks. Tests use it as in
//! `#[cfg_attr(no_curl, ignore = "...")]`. The `cfg` named `quick` leaves out the tests that take long or need etcd. It
//! is set unless `DETCD_ALL_TESTS` is `true`, as under `cargo xtask test`. If `CI` is `true`, no other `cfg` is set, so
//! that a test fails if it cannot run.
use std::{
    env,
    fs::File,
    process::{Command, Stdio},
};

/// Pairs of a `cfg` name and a shell script that probes for a tool or feature. The `cfg` is set if the script fails.
const SCRIPTS: [(&str, &str); 11] = [
    ("no_guests", "test \"$(uname -sm)\" = 'Linux x86_64' && setarch --addr-no-randomize true"),
    ("no_namespaces", "unshare --map-root-user --pid --fork --mount-proc true"),
    ("no_network", "unshare --map-root-user --net --mount --pid --fork ip link set lo up"),
    ("no_veth", "unshare --map-root-user --net sh -c 'ip link add switch type bridge && ip link add cable type veth'"),
    ("no_python", "python3 --version"),
    ("no_go", "go version"),
    ("no_java", "javac -version"),
    ("no_gdb", "gdb --version"),
    ("no_curl", "curl --version"),
    ("no_system_python", "/usr/bin/python3 -c 'import urllib.request; dict[str, int]'"),
    ("no_openssl", "openssl req -help 2>&1 | grep -e -CAkey"),
];

pub fn set_cfgs() {
    println!("cargo::rerun-if-env-changed=CI");
    println!("cargo::rerun-if-env-changed=DETCD_ALL_TESTS");
    println!("cargo::rustc-check-cfg=cfg(quick)");
    if env::var("DETCD_ALL_TESTS").as_deref() != Ok("true") {
        println!("cargo::rustc-cfg=quick");
    }
    let is_ci = env::var("CI").as_deref() == Ok("true");
    let set_unless = |cfg: &str, is_there: &dyn Fn() -> bool| {
        println!("cargo::rustc-check-cfg=cfg({cfg})");
        if !is_ci && !is_there() {
            println!("cargo::rustc-cfg={cfg}");
        }
    };
    set_unless("no_ptrace", &may_change_memory_of_child);
    for (cfg, script) in SCRIPTS {
        set_unless(cfg, &|| Command::new("sh").args(["-c", script]).output().is_ok_and(|ran| ran.status.success()));
    }
}

fn may_change_memory_of_child() -> bool {
    let Ok(mut child) = Command::new("cat").stdin(Stdio::piped()).spawn() else { return false };
    let memory = File::options().read(true).write(true).open(format!("/proc/{}/mem", child.id()));
    // Waiting closes the child's stdin, which makes it exit.
    child.wait().is_ok() && memory.is_ok()
}
