//! Runs the commands of the simulator that the manual shows, and compares their output.
//!
//! In a `console` block, a command begins with `$ ` and its output follows. A line `...` stands for any lines.
use detcd_sim_core::scenario::Scenario;
use detcd_tests::support::{binaries::simulator, files, process};
use regex::Regex;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

const TUTORIAL: &str = "docs/tutorials/first-bug.md";
const DEPOSITS: &str = "examples/python/deposits";
const SQLITE: &str = "examples/stores/sqlite";
const BOUND: Duration = Duration::from_secs(1_200);

/// This pattern matches times and the numbers of calls, requests and log entries. They depend on the version of Python.
const DETAILS: &str = r" *\d+\.\d+s\b|(call|entry|request) [0-9a-f]+";
/// This pattern matches all numbers, for pages that only show what an output looks like.
const NUMBERS: &str = r" *\d+";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the language and the text of each code block.
fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'))
}

/// Returns each command of a `console` block with the lines that it must print.
fn commands(block: &str) -> Vec<(&str, Vec<&str>)> {
    let mut commands: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in block.lines().filter(|line| *line != "...") {
        match line.strip_prefix("$ ") {
            Some(command) => commands.push((command, Vec::new())),
            None => commands.last_mut().expect("a block begins with a command").1.push(line),
        }
    }
    commands
}

fn commands_of_page(page: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    blocks(page).filter(|(language, _)| *language == "console").flat_map(|(_, block)| commands(block))
}

/// Runs a command in bash, and expects these lines in this order. Text that matches `varying` is not compared.
#[track_caller]
fn expect_output(dir: &Path, line: &str, shown: &[&str], varying: Option<&str>) {
    let mut command = Command::new("bash");
    // If the variable CARGO is set, the simulator refers to itself as `cargo sim` in the commands that it prints.
    let functions = r#"detcd-sim() { "$SIMULATOR" "$@"; }; cargo() { shift; CARGO=cargo detcd-sim "$@"; }"#;
    command.args(["-c", &format!("{functions}; exec 2>&1; {line}")]);
    command.env("SIMULATOR", simulator()).env_remove("CARGO").current_dir(dir);
    let output = process::run(command, "", BOUND).stdout;
    let varying = varying.map(|pattern| Regex::new(pattern).expect("a valid pattern"));
    let masked = |line: &str| varying.as_ref().map_or(line.into(), |it| it.replace_all(line, "#").into_owned());
    let mut printed = output.lines().map(masked);
    for expected in shown {
        let wanted = masked(expected);
        assert!(printed.any(|line| line == wanted), "the manual shows\n{expected}\nbut `{line}` prints\n{output}");
    }
}

/// Returns a directory that has an example in the same place as the repository has it.
fn copy_of(example: &str) -> tempfile::TempDir {
    let dir = files::temp_dir();
    fs::create_dir_all(dir.path().join(example)).expect("a directory");
    for file in fs::read_dir(repository().join(example)).expect("the example exists") {
        let file = file.expect("it can be listed");
        if file.path().is_file() {
            fs::copy(file.path(), dir.path().join(example).join(file.file_name())).expect("a copy");
        }
    }
    dir
}

/// Follows a page in a copy of its example. `diff` blocks are applied to the file `edited`.
fn follow(page: &str, example: &str, edited: &str, varying: &str) {
    let copy = copy_of(example);
    let mut dir = copy.path().to_owned();
    let mut compared = 0;
    for (language, block) in blocks(&read(page)) {
        match language {
            "diff" => apply(block, &copy.path().join(example).join(edited)),
            "console" => {
                for (command, shown) in commands(block) {
                    match command.strip_prefix("cd ") {
                        Some(folder) => dir.push(folder),
                        None => expect_output(&dir, command, &shown, Some(varying)),
                    }
                    compared += shown.len();
                }
            }
            _ => {}
        }
    }
    assert!(compared > 10, "{page}");
}

/// Edits a file as a `diff` block shows it.
fn apply(diff: &str, file: &Path) {
    let without = |sign| -> String {
        diff.lines().filter(|line| !line.starts_with(sign)).flat_map(|line| [&line[1..], "\n"]).collect()
    };
    let text = fs::read_to_string(file).expect("the file exists");
    assert_eq!(text.matches(&without('+')).count(), 1, "this change has no single place in the file:\n{diff}");
    fs::write(file, text.replace(&without('+'), &without('-'))).expect("the file can be written");
}

#[test]
fn commands_of_the_readme_print_what_it_shows() {
    let readme = read("README.md");
    let commands: Vec<_> = commands_of_page(&readme).filter(|(command, _)| !command.contains(SQLITE)).collect();
    assert!(!commands.is_empty());
    for (command, shown) in commands {
        expect_output(files::temp_dir().path(), command, &shown, None);
    }
}

#[test]
#[cfg_attr(any(no_guests, no_system_python), ignore = "needs Linux on x86-64, ptrace, and /usr/bin/python3")]
fn the_example_of_the_readme_prints_what_it_shows() {
    let readme = read("README.md");
    let (command, shown) = commands_of_page(&readme).find(|(command, _)| command.contains(SQLITE)).expect("it has one");
    expect_output(copy_of(SQLITE).path(), command, &shown, Some(NUMBERS));
}

#[test]
fn reports_look_as_the_guides_show_them() {
    for guide in ["docs/guides/simulator.md", "docs/guides/debugging.md"] {
        let page = read(guide);
        assert_ne!(commands_of_page(&page).count(), 0, "{guide}");
        for (command, shown) in commands_of_page(&page) {
            expect_output(files::temp_dir().path(), command, &shown, Some(NUMBERS));
        }
    }
}

#[test]
fn scenarios_of_the_guides_are_valid() {
    for guide in ["scenarios", "faults", "programs", "kubernetes", "pods", "images"] {
        let page = read(&format!("docs/guides/{guide}.md"));
        let is_scenario = |text: &str| {
            ["claim", "cluster.nodes = 0", "[[faults]]", "[[programs]]"].iter().any(|it| text.starts_with(it))
        };
        let scenarios: Vec<_> = blocks(&page).map(|(_, text)| text).filter(|text| is_scenario(text)).collect();
        assert!(scenarios.len() >= 2, "{guide}");
        for text in scenarios {
            let claim = if text.starts_with("claim") { "" } else { "claim = 'It holds.'\n" };
            Scenario::parse(guide, &format!("{claim}{text}")).unwrap_or_else(|error| panic!("{error}\n{text}"));
        }
    }
}

#[test]
fn the_tutorial_shows_the_files_of_its_example() {
    let page = read(TUTORIAL);
    for (language, name) in [("python", "deposits.py"), ("toml", "deposits.toml")] {
        let file = read(&format!("{DEPOSITS}/{name}"));
        assert!(blocks(&page).any(|block| block == (language, &file)), "{TUTORIAL} does not show {name} as it is");
    }
}

#[test]
#[cfg_attr(any(no_guests, no_system_python), ignore = "needs Linux on x86-64, ptrace, and /usr/bin/python3")]
fn the_tutorial_finds_its_bug_and_fixes_it() {
    follow(TUTORIAL, DEPOSITS, "deposits.py", DETAILS);
}

#[test]
#[cfg_attr(any(quick, no_guests, no_system_python), ignore = "takes long; needs guests, and /usr/bin/python3")]
fn the_tutorial_of_sqlite_prints_what_it_shows() {
    follow("docs/tutorials/store.md", SQLITE, "orders.toml", r"[0-9a-f]{8}| *\d+");
}

#[test]
#[ignore = "needs Go and the binaries of Kubernetes, and takes about 15 minutes"]
fn the_tutorial_of_the_operator_prints_what_it_shows() {
    follow("docs/tutorials/operator.md", "examples/go/operator", "main.go", r"data-\w{5}| *\d+");
}

#[test]
#[cfg_attr(any(no_guests, no_system_python), ignore = "needs Linux on x86-64, ptrace, and /usr/bin/python3")]
fn logs_and_traces_of_a_guest_look_as_the_guide_shows_them() {
    let page = read("docs/guides/programs.md");
    let dir = copy_of(DEPOSITS);
    assert_ne!(commands_of_page(&page).count(), 0);
    for (command, shown) in commands_of_page(&page) {
        expect_output(dir.path(), command, &shown, Some(NUMBERS));
    }
}
