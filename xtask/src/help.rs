//! The help texts of `cargo xtask`.
use crate::tasks::{self, GROUPS, Task};

pub fn overview() -> String {
    let mut text = "Usage: cargo xtask TASK [ARGUMENT...]\n       cargo xtask TASK --help\n".to_owned();
    let width = tasks::all().map(|task| task.name.len()).max().unwrap_or(0);
    for (title, tasks) in GROUPS {
        text += &format!("\n{title}:\n");
        for task in tasks {
            text += &format!("  {:width$}  {}\n", task.name, task.summary);
            text += &format!("  {:width$}    Takes {}. Needs {}.\n", "", task.takes, needs(task));
        }
    }
    text + "\nThe times are for two cores. A build needs Rust, a C compiler and make.\n"
}

pub fn of(task: &Task, script: &str) -> String {
    format!("{}\n\nNeeds:  {}\nTakes:  {}\nScript: {}\n", head_comment(script), needs(task), task.takes, task.script)
}

/// Returns the error message for an unknown task name.
pub fn unknown(name: &str) -> String {
    let names: Vec<_> = tasks::all().map(|task| task.name).collect();
    format!("there is no task '{name}'; use --help, or one of {}", names.join(", "))
}

fn needs(task: &Task) -> String {
    let needs = [task.programs, task.also_needs].concat().join(", ");
    if needs.is_empty() { "no other tools".to_owned() } else { needs }
}

/// Returns the script's docstring, or the comment that follows its `#!` line.
fn head_comment(script: &str) -> String {
    let rest = script.split_once('\n').map_or("", |(_, rest)| rest);
    if let Some((docstring, _)) = rest.strip_prefix("\"\"\"").and_then(|rest| rest.split_once("\"\"\"")) {
        return docstring.trim_end().to_owned();
    }
    let lines = rest.lines().map_while(|line| line.strip_prefix("# ").or(line.strip_prefix('#')));
    lines.collect::<Vec<_>>().join("\n")
}
