//! Checks the Markdown files. Links must have a target, lines must be wrapped, and the book must list every page. The
//! checkers, scenarios and files that the guarantees mention must exist.
use super::{
    LINE_COLUMNS_MAX, Offence,
    functions::functions,
    source::{File, Tree, comments, line_of},
};
use regex::Regex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

const GUARANTEES: &str = "docs/reference/guarantees.md";
/// The table of contents of the book, and the index for readers on a git host.
const LISTS: [&str; 2] = ["docs/SUMMARY.md", "docs/README.md"];
/// Old paths of pages that have moved. Files of earlier releases name these paths, so each must remain as a pointer to
/// the page's new place.
const MOVED: [&str; 1] = ["docs/operations.md"];
const CHECKERS: &str = "sim/oracle/src/checkers/";

static LINK: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\]\(([^()\s]+)\)").expect("a valid pattern"));
static QUOTED: LazyLock<Regex> = LazyLock::new(|| Regex::new("`([^`]+)`").expect("a valid pattern"));
static LITERAL: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#""([a-z0-9_-]+)""#).expect("a valid pattern"));
static NAME_CONSTANT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(?:const|static)\s+\w*(?:NAME|CHECKER)\w*\s*:").expect("a valid pattern"));

/// Returns relative links in Markdown files to files or headings that do not exist.
pub fn dead_links(tree: &Tree) -> Vec<Offence<'_>> {
    let all = tree.below("", ".md").flat_map(|file| links(file).into_iter().map(move |link| (file, link)));
    let dead = all.filter_map(|(file, (line, link))| {
        let why = why_dead(tree, file, &link)?;
        Some((file.path.as_str(), line, format!("the link to {link} is dead: {why}")))
    });
    dead.collect()
}

/// Returns the line and the target of each link.
fn links(file: &File) -> Vec<(usize, String)> {
    let text = without_code(&file.text);
    let links = LINK.captures_iter(&text).map(|link| link.get(1).expect("the group matches"));
    links.map(|link| (line_of(&text, link.start()), link.as_str().to_owned())).collect()
}

/// Returns pages in docs/ that one of the [`LISTS`] lacks, and [`MOVED`] pages that are gone.
pub fn unlisted_pages(tree: &Tree) -> Vec<Offence<'_>> {
    let gone = MOVED.into_iter().filter(|path| tree.find(path).is_none());
    let mut offences: Vec<_> = gone.map(|path| (path, 1, "a release names this file, so keep it".to_owned())).collect();
    for list in LISTS {
        let links = tree.find(list).map(links).unwrap_or_default();
        let listed: BTreeSet<_> = links.iter().map(|(_, link)| join("docs", link)).collect();
        let pages = tree.below("docs/", ".md").map(|file| file.path.as_str());
        let unlisted = pages.filter(|path| !LISTS.contains(path) && !MOVED.contains(path) && !listed.contains(*path));
        offences.extend(unlisted.map(|path| (path, 1, format!("add this page to {list}"))));
    }
    offences
}

/// Returns lines of Markdown prose and of Rust comments that are too long. Code blocks and rows of tables cannot be
/// wrapped.
pub fn long_lines(tree: &Tree) -> Vec<Offence<'_>> {
    let long = |text: &str| -> Vec<(usize, usize)> {
        let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim_start().starts_with('|'));
        lines.map(|(number, line)| (number, line.chars().count())).filter(|line| line.1 > LINE_COLUMNS_MAX).collect()
    };
    let mut offences = Vec::new();
    for file in &tree.files {
        let mut lines = Vec::new();
        if file.path.ends_with(".md") {
            lines = long(&without_fences(&file.text));
        } else if file.path.ends_with(".rs") {
            lines = long(&file.text);
            if !lines.is_empty() {
                let line = |offset| line_of(&file.text, offset);
                let comments: Vec<_> = comments(&file.text).map(|at| line(at.start)..=line(at.end)).collect();
                lines.retain(|(number, _)| comments.iter().any(|lines| lines.contains(number)));
            }
        }
        let what = |columns| format!("the line has {columns} columns, the limit is {LINE_COLUMNS_MAX}");
        offences.extend(lines.into_iter().map(|(number, columns)| (file.path.as_str(), number, what(columns))));
    }
    offences
}

fn why_dead(tree: &Tree, from: &File, link: &str) -> Option<String> {
    if link.contains("://") || link.starts_with("mailto:") {
        return None;
    }
    let (path, heading) = link.split_once('#').map_or((link, None), |(path, heading)| (path, Some(heading)));
    let folder = from.path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let target = if path.is_empty() { from.path.clone() } else { join(folder, path) };
    if !tree.has(&target) && !tree.root.join(&target).is_file() {
        return Some(format!("there is no {target}"));
    }
    let heading = heading?;
    let anchors = anchors(&tree.find(&target)?.text);
    (!anchors.contains(heading)).then(|| format!("{target} has no such heading"))
}

/// Resolves a relative path against a folder. For example, `docs` and `../a/b` give `a/b`.
fn join(folder: &str, path: &str) -> String {
    let mut parts: Vec<_> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in path.split('/') {
        match part {
            "." | "" => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the anchors that GitHub gives the headings of a Markdown file.
fn anchors(text: &str) -> BTreeSet<String> {
    let (mut anchors, mut uses) = (BTreeSet::new(), BTreeMap::new());
    let blanked = without_fences(text);
    for heading in blanked.lines().filter(|line| line.starts_with('#')) {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|char| char.is_alphanumeric() || " -_".contains(*char));
        let anchor: String = kept.map(|char| if char == ' ' { '-' } else { char }).collect();
        let count = uses.entry(anchor.clone()).or_insert(0);
        anchors.insert(if *count == 0 { anchor } else { format!("{anchor}-{count}") });
        *count += 1;
    }
    anchors
}

/// Removes fenced code and code spans from Markdown, but preserves the line numbers.
fn without_code(text: &str) -> String {
    let line_feeds = |span: &regex::Captures| "\n".repeat(span[0].matches('\n').count());
    QUOTED.replace_all(&without_fences(text), line_feeds).into_owned()
}

fn without_fences(text: &str) -> String {
    let mut fenced = false;
    let lines = text.lines().map(|line| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        if fence || fenced { "\n".to_owned() } else { format!("{line}\n") }
    });
    lines.collect()
}

/// Reports names in `docs/reference/guarantees.md` that do not exist, and checkers that no guarantee mentions.
///
/// A guarantee is a section `## 1. Title` with list items of code spans:
///
/// ```text
/// - Checked by: `durability`             names of checkers in sim/oracle/src/checkers/
/// - Attacked by: `crash/torn-tail`       scenarios/crash/torn-tail.toml
/// - Kept by: `node/src/storage/wal/mod.rs`   files or directories
/// ```
pub fn wrong_guarantees(tree: &Tree) -> Vec<Offence<'_>> {
    let Some(file) = tree.find(GUARANTEES) else {
        return vec![(GUARANTEES, 1, "the file is missing: it lists what the store guarantees".to_owned())];
    };
    let checkers = checker_names(tree);
    let (mut offences, mut guarding, mut item, mut sections) = (Vec::new(), BTreeSet::new(), "", 0);
    for (line, text) in (1..).zip(file.text.lines()) {
        sections += usize::from(text.starts_with("## ") && text[3..].starts_with(|char: char| char.is_ascii_digit()));
        // A list item continues in the indented lines after it.
        if !text.starts_with(' ') {
            item = text.strip_prefix("- ").and_then(|text| text.split_once(':')).map_or("", |(item, _)| item);
        }
        for name in QUOTED.captures_iter(text).map(|name| name[1].to_owned()) {
            let wrong = match item {
                "Checked by" if !checkers.contains_key(&name) => format!("no checker has the name {name}"),
                "Attacked by" if tree.find(&format!("scenarios/{name}.toml")).is_none() => {
                    format!("there is no scenarios/{name}.toml")
                }
                "Kept by" if !tree.has(&name) => format!("there is no {name}"),
                "Checked by" => {
                    guarding.insert(name);
                    continue;
                }
                _ => continue,
            };
            offences.push((file.path.as_str(), line, wrong));
        }
    }
    if sections == 0 {
        offences.push((file.path.as_str(), 1, "there is no guarantee: a section `## 1. Title`".to_owned()));
    }
    let idle = checkers.into_iter().filter(|(name, _)| !guarding.contains(name));
    let idle = idle.map(|(name, (path, line))| (path, line, format!("checker {name} guards nothing in {GUARANTEES}")));
    offences.extend(idle);
    offences
}

/// Returns the stable name of each checker, with the file and line that define it. The names are the string literals in
/// functions called `name` and in constants that match [`NAME_CONSTANT`].
fn checker_names(tree: &Tree) -> BTreeMap<String, (&str, usize)> {
    let files = tree.below(CHECKERS, ".rs").filter(|file| !file.path.contains("/tests"));
    let names = files.flat_map(|file| {
        let functions = functions(file).into_iter().filter(|function| function.name == "name");
        let bodies = functions.map(|function| function.start..function.end);
        let constants = NAME_CONSTANT.find_iter(&file.code);
        let constants = constants.map(|start| start.start()..statement_end(&file.code, start.start()));
        let names = bodies.chain(constants).flat_map(|range| {
            let literals = LITERAL.captures_iter(&file.text[range.clone()]);
            literals
                .map(move |name| (name[1].to_owned(), range.start + name.get(1).expect("the group matches").start()))
        });
        names.map(|(name, at)| (name, (file.path.as_str(), line_of(&file.text, at)))).collect::<Vec<_>>()
    });
    names.collect()
}

/// Returns the offset of the first `;` that is outside of all brackets.
fn statement_end(code: &str, start: usize) -> usize {
    let mut depth = 0;
    let end = code[start..].bytes().position(|byte| {
        depth += i32::from(b"([{".contains(&byte)) - i32::from(b")]}".contains(&byte));
        byte == b';' && depth == 0
    });
    end.map_or(code.len(), |end| start + end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check<'a>(offences: impl Fn(&'a Tree) -> Vec<Offence<'a>>, files: &[(&str, &str)], expected: &[&str]) {
        let files = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
        let tree = Box::leak(Box::new(Tree::of(files.collect())));
        let offences = offences(tree).into_iter().map(|(path, line, what)| format!("{path}:{line}: {what}"));
        assert_eq!(offences.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn dead_links_are_found() {
        let guide = ("docs/guide.md", "# The `big` guide, again\n[up](../README.md#detcd) [me](#no) [out](../gone)\n");
        let readme = "# detcd\n```sh\n# no heading [x](y)\n```\n[a](docs/guide.md#the-big-guide-again) `[b](c)`\n\
             [web](https://example.com/x) [d](docs) [e](docs/none.md) [f](docs/guide.md#no-heading)\n";
        let expected = [
            "docs/guide.md:2: the link to #no is dead: docs/guide.md has no such heading",
            "docs/guide.md:2: the link to ../gone is dead: there is no gone",
            "README.md:6: the link to docs/none.md is dead: there is no docs/none.md",
            "README.md:6: the link to docs/guide.md#no-heading is dead: docs/guide.md has no such heading",
        ];
        check(dead_links, &[guide, ("README.md", readme)], &expected);
    }

    #[test]
    fn unlisted_pages_are_found() {
        let summary = ("docs/SUMMARY.md", "- [A](guides/a.md)\n- [B](guides/b.md)\n");
        let index = ("docs/README.md", "[A](guides/a.md)\n");
        let expected = [
            "docs/operations.md:1: a release names this file, so keep it",
            "docs/c.md:1: add this page to docs/SUMMARY.md",
            "docs/guides/b.md:1: add this page to docs/README.md",
            "docs/c.md:1: add this page to docs/README.md",
        ];
        let files = [summary, index, ("docs/guides/a.md", ""), ("docs/guides/b.md", ""), ("docs/c.md", "")];
        check(unlisted_pages, &files, &expected);
    }

    #[test]
    fn only_long_prose_and_long_comments_are_found() {
        let full = "é".repeat(LINE_COLUMNS_MAX);
        let page = format!("{full}\n{full}.\n```\n{full}.\n```\n| {full} |\n");
        let code = format!("f(\"// {full}\");\n//{full}\nf(); // {full}\n");
        let expected = [
            "a.md:2: the line has 121 columns, the limit is 120",
            "a.rs:2: the line has 122 columns, the limit is 120",
            "a.rs:3: the line has 128 columns, the limit is 120",
        ];
        check(long_lines, &[("a.md", &page), ("a.rs", &code)], &expected);
    }

    #[test]
    fn mistakes_in_the_guarantees_are_found() {
        let scenario = ("scenarios/crash/torn.toml", "");
        let watch = (
            "sim/oracle/src/checkers/watch.rs",
            "fn name(&self) -> &'static str {\n    \"watch\"\n}\nfn f() { \"x\" }",
        );
        let list = ("sim/oracle/src/checkers/mod.rs", "const NAMES: [&str; 2] = [\"durability\",\n \"recovery\"];");
        let right = "## 1. A title\n- Checked by: `watch`,\n  `durability`, `recovery`\n- Attacked by: `crash/torn`\n\
             - Kept by: `sim/oracle/src`, `sim/oracle/src/checkers/watch.rs`\n";
        check(wrong_guarantees, &[scenario, watch, list, (GUARANTEES, right)], &[]);
        let wrong = "## 1. A title\n- Checked by: `watch`, `watcher`\n- Attacked by: `crash/tear`\n\
             - Kept by: `sim/source`\n\n## 2. Another\n- Checked by: `recovery`\n";
        let expected = [
            "docs/reference/guarantees.md:2: no checker has the name watcher",
            "docs/reference/guarantees.md:3: there is no scenarios/crash/tear.toml",
            "docs/reference/guarantees.md:4: there is no sim/source",
            "sim/oracle/src/checkers/mod.rs:1: checker durability guards nothing in docs/reference/guarantees.md",
        ];
        check(wrong_guarantees, &[scenario, watch, list, (GUARANTEES, wrong)], &expected);
        let missing = ["docs/reference/guarantees.md:1: the file is missing: it lists what the store guarantees"];
        check(wrong_guarantees, &[scenario, watch], &missing);
    }
}
