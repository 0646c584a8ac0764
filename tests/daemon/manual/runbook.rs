//! Runs the blocks of `docs/guides/runbook.md`, and compares their output. `tests/ecosystem/runbook` has the machines,
//! what goes wrong before each task, and what must hold after it.
use detcd_tests::support::{
    ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test, tools},
    files, process,
};
use regex::Regex;
use std::{env, fs, os::unix::fs::symlink, path::Path, process::Command, time::Duration};

const RUNBOOK: &str = include_str!("../../../docs/guides/runbook.md");
const TASKS: &str = include_str!("../../ecosystem/runbook/tasks.sh");
const BOUND: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct Task {
    /// The heading, turned into a valid bash identifier.
    name: String,
    block: String,
}

/// Fails unless there is one block for each task that `tasks.sh` checks.
fn tasks(document: &str) -> Result<Vec<Task>, String> {
    let mut tasks = Vec::new();
    for section in document.split("\n## ").skip(1) {
        let name = section.lines().next().unwrap_or_default().to_lowercase().replace([',', '\''], "").replace(' ', "_");
        let blocks = section.split("```").skip(1).step_by(2);
        tasks.extend(blocks.map(|block| Task { name: name.clone(), block: block.trim_start_matches("sh").to_owned() }));
    }
    let checked: Vec<_> =
        TASKS.lines().filter_map(|line| Some(line.strip_prefix("after_")?.split_once('(')?.0)).collect();
    let written: Vec<_> = tasks.iter().map(|task| task.name.as_str()).collect();
    if written == checked { Ok(tasks) } else { Err(format!("the blocks are {written:?}, the checks {checked:?}")) }
}

/// Removes ids, revisions, sizes, times and trailing spaces from the output.
fn masked(output: &str) -> String {
    let varying =
        Regex::new(r#"([Mm]ember|cluster) +[0-9a-f]+\b|(memberID:|revision |of n1, |backup-|restore-)\d+|(?m) +$"#);
    varying.expect("a valid pattern").replace_all(output, "$1$2").into_owned()
}

/// Runs a bash script as root in namespaces of its own. When the script ends, its processes are killed.
fn sandbox(script: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child", "bash", "-c", script]);
    command
}

fn script(runbook: &Path, tasks: &[Task]) -> String {
    let step = |Task { name, block }: &Task| {
        format!(
            "! declare -F before_{name} >/dev/null || before_{name} || {{ echo 'before_{name} failed'; exit 1; }}\n\
             {{ {block} }} >../{name}.out 2>&1 </dev/null\n\
             after_{name} || {{ echo 'after_{name} failed'; exit 1; }}\n"
        )
    };
    format!(". '{0}/machines.sh'; . '{0}/tasks.sh'\n{1}", runbook.display(), tasks.iter().map(step).collect::<String>())
}

#[test]
#[cfg_attr(
    any(no_etcd, no_namespaces, no_veth, no_openssl),
    ignore = "needs etcd (run tests/reference-etcd/build.sh), user namespaces, ip with veth, and OpenSSL 3"
)]
fn every_block_does_its_task_and_prints_what_the_runbook_shows() {
    if etcd_is_under_test() {
        return;
    }
    let reference = ReferenceEtcd::find();
    let tasks = tasks(RUNBOOK).unwrap();
    let home = files::temp_dir();
    let runbook = Path::new(env!("CARGO_MANIFEST_DIR")).join("ecosystem/runbook");
    symlink(detcd(), home.path().join("detcd")).expect("a link");
    let path = [runbook.join("stand-ins"), tools(), home.path().to_owned()];
    let path = env::join_paths(path.into_iter().chain(env::split_paths(&env::var_os("PATH").expect("a PATH"))));
    let mut command = sandbox(&script(&runbook, &tasks));
    command.env("PATH", path.expect("ordinary paths")).env("DETCD", detcd()).env("ETCD", reference.etcd());
    command.current_dir(home.path());
    let output = process::run(command, "", BOUND);
    let log =
        |machine| fs::read_to_string(home.path().join(format!("machines/n{machine}/detcd.log"))).unwrap_or_default();
    let last_lines = |machine| log(machine).lines().rev().take(5).collect::<Vec<_>>().join("\n");
    println!("{}{}\n{}", output.stdout, output.stderr, [1, 2, 3].map(last_lines).join("\n\n"));
    let difference = |Task { name, block }: &Task| {
        let shown: String = block.lines().filter_map(|line| Some(format!("{}\n", line.strip_prefix("#> ")?))).collect();
        let Ok(printed) = fs::read_to_string(home.path().join(format!("{name}.out"))) else {
            return Some(format!("{name} has not run"));
        };
        println!("--- {name}\n{printed}");
        (masked(&printed) != masked(&shown)).then(|| format!("{name} prints something else"))
    };
    let differences: Vec<_> = tasks.iter().filter_map(difference).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(output.code, Some(0), "{}", output.stdout);
}

#[test]
fn no_block_can_be_taken_away() {
    for Task { name, block } in tasks(RUNBOOK).unwrap() {
        assert!(tasks(&RUNBOOK.replacen(&format!("```sh{block}```"), "", 1)).is_err(), "{name}");
    }
}
