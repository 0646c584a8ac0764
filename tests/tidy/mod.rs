//! Rules of the repository that a program can check. A test reports each offence as `file:line: what is wrong`.
mod circles;
mod documents;
mod features;
mod functions;
mod generated;
mod modules;
mod reference;
mod source;

use regex::Regex;
use source::{File, TREE, line_of};
use std::collections::{BTreeMap, BTreeSet};

const FILE_LINES_MAX: usize = 600;
const LINE_COLUMNS_MAX: usize = 120;
const FUNCTION_LINES_MAX: usize = 70;
const FOLDER_ENTRIES_MAX: usize = 15;
/// These folders may exceed the limit on entries, because all their entries are of one kind.
const FOLDERS_OF_ONE_KIND: [&str; 3] = ["sim/oracle/src/checkers", "sim/core/src/faults", "sim/src/commands"];

/// Exceptions to the rules, each with its rule, file and reason. An exception that is no longer needed is itself an
/// offence.
const EXCEPTIONS: &[(&str, &str, &str)] =
    &[("no_path_of_one_machine", "bench/src/measure/machine.rs", "a sample of the mounts that the kernel lists")];

/// A violation of a rule: the file, the line, and what is wrong there.
type Offence<'a> = (&'a str, usize, String);

#[test]
fn files_are_short() {
    let long = TREE.rust().filter(|file| file.text.lines().count() > FILE_LINES_MAX);
    let offences = long.map(|file| {
        let lines = file.text.lines().count();
        (file.path.as_str(), FILE_LINES_MAX + 1, format!("the file has {lines} lines, the limit is {FILE_LINES_MAX}"))
    });
    report("files_are_short", offences);
}

#[test]
fn folders_of_source_are_small() {
    let mut entries: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for file in &TREE.files {
        let mut path = file.path.as_str();
        while let Some((folder, name)) = path.rsplit_once('/') {
            entries.entry(folder).or_default().insert(name);
            path = folder;
        }
    }
    entries.retain(|folder, names| {
        let has_source = names.iter().any(|name| name.ends_with(".rs"));
        has_source && names.len() > FOLDER_ENTRIES_MAX && !FOLDERS_OF_ONE_KIND.contains(folder)
    });
    let offences = entries.into_iter().map(|(folder, names)| {
        (folder, 1, format!("{} entries, the limit is {FOLDER_ENTRIES_MAX}: give each part a folder", names.len()))
    });
    report("folders_of_source_are_small", offences);
}

#[test]
fn functions_are_short() {
    let all = TREE.rust().flat_map(|file| functions::functions(file).into_iter().map(move |f| (file, f)));
    let long = all.filter(|(_, function)| function.lines > FUNCTION_LINES_MAX);
    let offences = long.map(|(file, function)| {
        let what = format!("fn {} has {} lines, the limit is {FUNCTION_LINES_MAX}", function.name, function.lines);
        (file.path.as_str(), function.line, what)
    });
    report("functions_are_short", offences);
}

#[test]
fn no_work_is_left_unfinished() {
    let rust = TREE.rust().flat_map(|file| find(file, &file.code, r"\b(todo|unimplemented)!\s*[(\[{]"));
    let marks = concat!(r"\b(TO", "DO|FIX", r"ME)\b");
    let written = TREE.files.iter().flat_map(|file| find(file, &file.text, marks));
    report(
        "no_work_is_left_unfinished",
        rust.chain(written).map(|offence| explain(offence, "finish it, or open an issue")),
    );
}

#[test]
fn the_node_does_not_know_that_it_is_simulated() {
    let offences = TREE.below("node/", ".rs").flat_map(|file| {
        find(file, &file.code, r"\b(is_)?simulat(ed|ion)\b").into_iter().chain(find(
            file,
            &file.text,
            r"(?i)\bif (in |a |the )?simulat(ed|ion|or)\b",
        ))
    });
    let why = "disk, network and clock come from the Host only";
    report("the_node_does_not_know_that_it_is_simulated", offences.map(|offence| explain(offence, why)));
}

#[test]
fn the_node_draws_no_random_numbers() {
    let files = TREE.below("node/src/", ".rs").filter(|file| !file.path.ends_with("tests.rs"));
    let offences = files.flat_map(|file| {
        let code = file.code.split("#[cfg(test)]").next().unwrap_or_default();
        find(file, code, r"\bselect!|\bsync::watch\b|\bsync::\{[^}]*\bwatch\b")
    });
    let why = "tokio draws random numbers for it that no seed decides, so a simulated run could not be repeated";
    report("the_node_draws_no_random_numbers", offences.map(|offence| explain(offence, why)));
}

#[test]
fn the_core_is_pure() {
    let banned =
        r"\b(HashMap|HashSet|RandomState|tokio|rand|rand_chacha|getrandom)\b|\bstd::(time|thread|fs|net|env)\b";
    let offences = TREE.below("node/core/src/", ".rs").flat_map(|file| find(file, &file.code, banned));
    let why = "the core's output depends on its input only";
    report("the_core_is_pure", offences.map(|offence| explain(offence, why)));
}

#[test]
fn no_path_of_one_machine() {
    let homes = concat!("/(ro", "ot|ho", "me|tm", "p)/");
    let offences = TREE.files.iter().flat_map(|file| find(file, &file.text, homes));
    report("no_path_of_one_machine", offences.map(|offence| explain(offence, "this path exists on one machine only")));
}

#[test]
fn every_scenario_makes_a_claim() {
    let mute = TREE.below("scenarios/", ".toml").filter(|file| {
        let table = file.text.parse::<toml::Table>();
        let claim = table.as_ref().ok().and_then(|table| table.get("claim")?.as_str());
        claim.is_none_or(|claim| claim.trim().is_empty())
    });
    report("every_scenario_makes_a_claim", mute.map(|file| (file.path.as_str(), 1, "there is no claim".to_owned())));
}

#[test]
fn every_file_is_compiled() {
    let offences = modules::dead(&TREE).into_iter().map(|path| (path, 1, "no crate includes this file".to_owned()));
    report("every_file_is_compiled", offences);
}

#[test]
fn modules_do_not_depend_on_each_other_in_circles() {
    let circles = circles::circles(&TREE);
    let offences = circles.iter().flat_map(|circle| {
        let names: Vec<_> = circle.iter().chain(&circle[..1]).map(|step| step.from.as_str()).collect();
        let names = names.join(" -> ");
        circle.iter().map(move |step| {
            let more = if step.count > 1 { format!(" and {} more", step.count - 1) } else { String::new() };
            (step.file, step.line, format!("{} uses {}{more}, in the circle {names}", step.from, step.path))
        })
    });
    report("modules_do_not_depend_on_each_other_in_circles", offences);
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    report("links_lead_to_files_and_headings_that_exist", documents::dead_links(&TREE).into_iter());
}

#[test]
fn every_page_is_in_the_book_and_in_the_index() {
    report("every_page_is_in_the_book_and_in_the_index", documents::unlisted_pages(&TREE).into_iter());
}

#[test]
fn prose_and_comments_are_wrapped() {
    report("prose_and_comments_are_wrapped", documents::long_lines(&TREE).into_iter());
}

#[test]
fn guarantees_name_what_checks_and_attacks_them() {
    report("guarantees_name_what_checks_and_attacks_them", documents::wrong_guarantees(&TREE).into_iter());
}

/// Returns an offence for each match of the regex `pattern` in `text`, which is either `file.text` or `file.code`.
fn find<'a>(file: &'a File, text: &str, pattern: &str) -> Vec<Offence<'a>> {
    let pattern = Regex::new(pattern).expect("a valid pattern");
    let at = |found: regex::Match| (file.path.as_str(), line_of(text, found.start()), found.as_str().to_owned());
    pattern.find_iter(text).map(at).collect()
}

fn explain<'a>((path, line, found): Offence<'a>, why: &str) -> Offence<'a> {
    (path, line, format!("{found}: {why}"))
}

/// Fails if there are offences that the rule's exceptions do not cover.
#[track_caller]
fn report<'a>(rule: &str, offences: impl Iterator<Item = Offence<'a>>) {
    let mut unused: BTreeSet<_> = EXCEPTIONS.iter().filter(|(of, ..)| *of == rule).map(|(_, path, _)| *path).collect();
    let mut lines: Vec<_> = offences
        .filter(|(path, ..)| !(unused.remove(path) || EXCEPTIONS.iter().any(|(of, p, _)| *of == rule && p == path)))
        .map(|(path, line, what)| format!("{path}:{line}: {what}"))
        .collect();
    lines.extend(unused.iter().map(|path| format!("{path}:1: remove the exception to {rule}, it is not needed")));
    assert!(lines.is_empty(), "{} offence(s)\n{}\n", lines.len(), lines.join("\n"));
}
