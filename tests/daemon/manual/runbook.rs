//! Runs the blocks of `docs/guides/runbook.md`, and compares their output. `tests/ecosystem/runbook` sets up the
//! machines, causes the problem that each task solves, and checks the result of each task.
use super::blocks::{self, Task};
use detcd_tests::support::{
    ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test},
    files, process,
};
use regex::Regex;
use std::{fs, path::Path, time::Duration};

const RUNBOOK: &str = include_str!("../../../docs/guides/runbook.md");
const TASKS: &str = include_str!("../../ecosystem/runbook/tasks.sh");
const BOUND: Duration = Duration::from_secs(600);

/// Returns the runbook's tasks. Fails unless they are exactly the tasks that `tasks.sh` checks, in the same order.
fn tasks(document: &str) -> Result<Vec<Task>, String> {
    let tasks = blocks::tasks(document);
    let checked: Vec<_> =
        TASKS.lines().filter_map(|line| Some(line.strip_prefix("after_")?.split_once('(')?.0)).collect();
    let written: Vec<_> = tasks.iter().map(|task| task.name.as_str()).collect();
    if written == checked { Ok(tasks) } else { Err(format!("the blocks are {written:?}, the checks {checked:?}")) }
}

/// Removes ids, revisions, sizes, times, and spaces at the end of a line.
fn masked(output: &str) -> String {
    let varying =
        Regex::new(r#"([Mm]ember|cluster) +[0-9a-f]+\b|(memberID:|revision |of n1, |backup-|restore-)\d+|(?m) +$"#);
    varying.expect("a valid pattern").replace_all(output, "$1$2").into_owned()
}

fn script(runbook: &Path, home: &Path, tasks: &[Task]) -> String {
    let step = |task: &Task| {
        let name = &task.name;
        format!(
            "! declare -F before_{name} >/dev/null || before_{name} || {{ echo 'before_{name} failed'; exit 1; }}\n\
             {}\
             after_{name} || {{ echo 'after_{name} failed'; exit 1; }}\n",
            task.step(home)
        )
    };
    format!(". '{0}/machines.sh'; . '{0}/tasks.sh'\n{1}", runbook.display(), tasks.iter().map(step).collect::<String>())
}

#[test]
#[cfg_attr(
    any(quick, no_namespaces, no_veth, no_openssl),
    ignore = "needs etcd (run cargo xtask test), user namespaces, ip with veth, and OpenSSL 3"
)]
fn every_block_does_its_task_and_prints_what_the_runbook_shows() {
    if etcd_is_under_test() {
        return;
    }
    let reference = ReferenceEtcd::find();
    let tasks = tasks(RUNBOOK).unwrap();
    let home = files::temp_dir();
    let runbook = Path::new(env!("CARGO_MANIFEST_DIR")).join("ecosystem/runbook");
    let script = script(&runbook, home.path(), &tasks);
    let mut command = blocks::sandbox(&script, home.path(), Some(runbook.join("stand-ins")));
    command.env("DETCD", detcd()).env("ETCD", reference.etcd());
    let output = process::run(command, "", BOUND);
    let log =
        |machine| fs::read_to_string(home.path().join(format!("machines/n{machine}/detcd.log"))).unwrap_or_default();
    let last_lines = |machine| log(machine).lines().rev().take(5).collect::<Vec<_>>().join("\n");
    println!("{}{}\n{}", output.stdout, output.stderr, [1, 2, 3].map(last_lines).join("\n\n"));
    blocks::assert_output_is_as_shown(&tasks, home.path(), masked);
    assert_eq!(output.code, Some(0), "{}", output.stdout);
}

#[test]
fn no_block_can_be_taken_away() {
    for Task { name, block } in tasks(RUNBOOK).unwrap() {
        assert!(tasks(&RUNBOOK.replacen(&format!("```sh{block}```"), "", 1)).is_err(), "{name}");
    }
}
