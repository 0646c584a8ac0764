//! Runs the `sh` blocks of a page of the manual, and compares their output with the lines that begin with `#>`.
use detcd_tests::support::binaries::{detcd, tools};
use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

/// The shell commands in one section of a manual page.
#[derive(Debug)]
pub struct Task {
    /// The section's heading, converted to a name that bash accepts.
    pub name: String,
    pub block: String,
}

impl Task {
    /// Returns a line of bash that runs the commands in the calling shell, and saves their output in `home`.
    pub fn step(&self, home: &Path) -> String {
        format!("{{ {} }} >'{}' 2>&1 </dev/null\n", self.block, self.output(home).display())
    }

    fn output(&self, home: &Path) -> PathBuf {
        home.join(format!("{}.out", self.name))
    }

    fn shown(&self) -> String {
        self.block.lines().filter_map(|line| Some(format!("{}\n", line.strip_prefix("#> ")?))).collect()
    }
}

/// Returns a task for each section that has `sh` blocks.
pub fn tasks(page: &str) -> Vec<Task> {
    let task = |section: &str| {
        let name = section.lines().next()?.to_lowercase().replace([',', '\''], "").replace(' ', "_");
        let blocks = section.split("```").skip(1).step_by(2);
        let block: String = blocks.filter_map(|block| block.strip_prefix("sh")).collect();
        (!block.is_empty()).then_some(Task { name, block })
    };
    page.split("\n## ").skip(1).filter_map(task).collect()
}

/// Runs a bash script in `home`, as root in namespaces of its own. When the script ends, its processes are killed.
///
/// The script's `PATH` has `stand_ins` first, then `detcd` and its tools. No other environment variable is set, because
/// the caller's proxy settings or `ETCDCTL_` variables would change what the commands do.
pub fn sandbox(script: &str, home: &Path, stand_ins: Option<PathBuf>) -> Command {
    symlink(detcd(), home.join("detcd")).expect("a link");
    let inherited = env::var_os("PATH").expect("a PATH");
    let path = stand_ins.into_iter().chain([tools(), home.to_owned()]).chain(env::split_paths(&inherited));
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child", "bash", "-c", script]);
    command.env_clear().env("PATH", env::join_paths(path).expect("ordinary paths")).current_dir(home);
    command
}

/// Fails unless each task has printed what the page shows. `masked` removes what differs from run to run.
#[track_caller]
pub fn assert_output_is_as_shown(tasks: &[Task], home: &Path, masked: impl Fn(&str) -> String) {
    let difference = |task: &Task| {
        let name = &task.name;
        let Ok(printed) = fs::read_to_string(task.output(home)) else {
            return Some(format!("{name} has not run"));
        };
        println!("--- {name}\n{printed}");
        (masked(&printed) != masked(&task.shown())).then(|| format!("{name} prints something else"))
    };
    let differences: Vec<_> = tasks.iter().filter_map(difference).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
