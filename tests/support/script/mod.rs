//! Runs scripts of `etcdctl` commands. A script does not contain its expected output, because that is whatever etcd
//! prints.
//!
//! Each line is a command. Words are split as in a shell, with '...' and "..." (in which \n is a line feed).
//!
//! ```text
//! # a comment
//! put k "two words"              run against member 0
//! @1 get k                       against member 1, or the only member
//! @all endpoint health           against all members
//! @none endpoint health          against an address without a server
//! [3.6] get k --max-mod-rev 9    only with this release of etcdctl
//! txn                            its input are the lines after it that begin with |
//! | version("k") = "1"
//! await-storage-version          wait until each member's storage has the cluster's version; etcd takes seconds
//! start w1 watch k               run in the background, and wait until the server has the watcher
//! grant l1 60                    grant a lease of 60 s; in later commands and in all outputs $l1 is its id
//! await w1 3                     wait until w1 has printed 3 lines, so that later events cannot overtake or join them
//! finish w1 6                    wait until w1 has printed 6 lines, as it does with etcd, and compare its output
//! finish w2 0                    wait until w2 ends by itself, and compare its output
//! ```
//!
//! Before a command that shows a member's own state, all members catch up: see [`shows_local_state`].
pub mod mask;

use self::mask::mask;
use super::{
    binaries::{Ctl, ReferenceEtcd},
    clients::etcdctl::{self, Background},
    cluster::{Cluster, Member},
    net::http,
    process::Output,
    wait,
};
use std::collections::BTreeMap;

/// No server listens on this port (tcpmux).
const NO_SERVER: &str = "127.0.0.1:1";
/// The metric for the number of watchers, which both etcd and detcd have.
const WATCHERS_METRIC: &str = "etcd_debugging_mvcc_watcher_total";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub line: usize,
    pub text: String,
    pub only: Option<Ctl>,
    pub target: Target,
    pub action: Action,
    pub stdin: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Member(usize),
    All,
    NoServer,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Run(Vec<String>),
    AwaitStorageVersion,
    Start { name: String, args: Vec<String> },
    Await { name: String, lines: usize },
    Finish { name: String, lines: usize },
    Grant { name: String, ttl: String },
}

/// The output of one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub line: usize,
    pub text: String,
    pub args: Vec<String>,
    pub output: Output,
    /// The number of lines that the script expects a watcher to print.
    pub lines: Option<usize>,
}

/// Parses a script. The error names the line.
pub fn parse(text: &str) -> Result<Vec<Step>, String> {
    let mut steps: Vec<Step> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let at = |why: &str| format!("line {number}: {why}: {line}");
        if let Some(input) = line.strip_prefix('|') {
            let step = steps.last_mut().ok_or_else(|| at("input before any command"))?;
            step.stdin += &(input.strip_prefix(' ').unwrap_or(input).to_owned() + "\n");
        } else if !line.trim().is_empty() && !line.starts_with('#') {
            steps.push(parse_step(number, line).map_err(|why| at(&why))?);
        }
    }
    Ok(steps)
}

fn parse_step(line: usize, text: &str) -> Result<Step, String> {
    let mut words = split(text)?;
    let only = match words[0].as_str() {
        "[3.5]" => Some(Ctl::V35),
        "[3.6]" => Some(Ctl::V36),
        _ => None,
    };
    words.drain(..usize::from(only.is_some()));
    let target = match words.first().and_then(|word| word.strip_prefix('@')) {
        None => Target::Member(0),
        Some("all") => Target::All,
        Some("none") => Target::NoServer,
        Some(number) => Target::Member(number.parse().map_err(|_| "this is not a number of a member")?),
    };
    let targeted = words.first().is_some_and(|word| word.starts_with('@'));
    words.drain(..usize::from(targeted));
    let count = |lines: &str| lines.parse::<usize>().map_err(|_| "this is not a number of lines");
    let action = match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => return Err("there is no command".to_owned()),
        ["await-storage-version"] => Action::AwaitStorageVersion,
        ["start", name, _, ..] => Action::Start { name: name.to_owned(), args: words.split_off(2) },
        ["await", name, lines] => Action::Await { name: name.to_owned(), lines: count(lines)? },
        ["finish", name, lines] => Action::Finish { name: name.to_owned(), lines: count(lines)? },
        ["grant", name, ttl] => Action::Grant { name: format!("${name}"), ttl: ttl.to_owned() },
        ["start" | "await" | "finish" | "grant", ..] => return Err("the command is incomplete".to_owned()),
        _ => Action::Run(words),
    };
    Ok(Step { line, text: text.to_owned(), only, target, action, stdin: String::new() })
}

fn split(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote, mut chars) = (Vec::new(), None::<String>, None, text.chars());
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None, ' ') => words.extend(word.take()),
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (Some(open), c) if open == c => quote = None,
            (Some('"'), '\\') => match chars.next() {
                Some('n') => word.get_or_insert_default().push('\n'),
                Some(escaped) => word.get_or_insert_default().push(escaped),
                None => return Err("the line ends in a backslash".to_owned()),
            },
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    if quote.is_some() { Err("a quote is not closed".to_owned()) } else { Ok(words) }
}

/// Runs the script against `cluster`, line by line.
pub fn run(steps: &[Step], reference: &ReferenceEtcd, ctl: Ctl, cluster: &Cluster) -> Vec<Outcome> {
    let (flags, mut watchers, mut leases) = (cluster.ctl_flags(), BTreeMap::new(), Leases::default());
    let with_flags = |args: &[String]| [&flags, args].concat();
    let (mut outcomes, mut watches) = (Vec::new(), 0);
    for step in steps.iter().filter(|step| step.only.is_none_or(|only| only.release() == ctl.release())) {
        let endpoints = match step.target {
            Target::All => cluster.endpoints(),
            Target::NoServer => NO_SERVER.to_owned(),
            Target::Member(number) => cluster.members[number % cluster.members.len()].address.endpoint(),
        };
        let (args, output, lines) = match &step.action {
            Action::Run(args) => {
                let args = leases.with_ids(args);
                if shows_local_state(&args) {
                    cluster.catch_up();
                }
                (args.clone(), etcdctl::run(reference, ctl, &endpoints, &with_flags(&args), &step.stdin), None)
            }
            Action::Grant { name, ttl } => {
                let args = ["lease", "grant", ttl].map(str::to_owned).to_vec();
                let output = etcdctl::run(reference, ctl, &endpoints, &with_flags(&args), "");
                let id = output.stdout.split(' ').nth(1).and_then(|id| i64::from_str_radix(id, 16).ok());
                leases.0.extend(id.map(|id| (name.clone(), id)));
                (args, output, None)
            }
            Action::AwaitStorageVersion => {
                cluster.members.iter().for_each(await_storage_version);
                continue;
            }
            Action::Start { name, args } => {
                let mut watcher = Background::start(reference, ctl, &endpoints, &with_flags(args), &step.stdin);
                let own = step.stdin.lines().filter(|line| line.starts_with("watch ")).count().max(1);
                watches += own;
                // Wait until the server has the watch, which would otherwise miss the next writes. `etcdctl watch` does
                // not report when it has begun.
                wait::until(&format!("{name} watches"), || has_watches(cluster, watches) || watcher.has_ended());
                assert!(watchers.insert(name, (args.clone(), watcher, own)).is_none(), "{name} was started before");
                continue;
            }
            Action::Await { name, lines } => {
                let (_, watcher, _) = watchers.get(name).unwrap_or_else(|| panic!("{name} was not started"));
                assert!(watcher.has_printed(*lines), "line {}: {name} has printed fewer lines", step.line);
                continue;
            }
            Action::Finish { name, lines } => {
                let (args, watcher, own) = watchers.remove(name).unwrap_or_else(|| panic!("{name} was not started"));
                let output = if *lines == 0 { watcher.wait_ended() } else { watcher.finish(*lines) };
                watches -= own;
                wait::until(&format!("the watches of {name} end"), || has_watches(cluster, watches));
                (args, output, Some(*lines))
            }
        };
        let output = leases.without_ids(output);
        outcomes.push(Outcome { line: step.line, text: step.text.clone(), args, output, lines });
    }
    outcomes
}

/// Returns whether etcd answers this command without a linearizable read, so that the output may lack acknowledged
/// writes.
pub fn shows_local_state(args: &[String]) -> bool {
    let words: Vec<_> = args.iter().map(String::as_str).collect();
    match words[..] {
        ["endpoint", "status" | "hashkv", ..] | ["snapshot", "save", ..] => true,
        ["lease", "timetolive" | "keep-alive" | "list", ..] => true,
        // Whether `member list` is linearizable depends on the flags and the release.
        ["member", "list", ..] => true,
        _ => false,
    }
}

/// The names of leases and their ids, which differ with each run.
#[derive(Default)]
struct Leases(BTreeMap<String, i64>);

impl Leases {
    fn with_ids(&self, args: &[String]) -> Vec<String> {
        let id =
            |arg: &String| self.0.iter().fold(arg.clone(), |arg, (name, id)| arg.replace(name, &format!("{id:016x}")));
        args.iter().map(id).collect()
    }

    fn without_ids(&self, output: Output) -> Output {
        let name = |text: String| {
            self.0
                .iter()
                .fold(text, |text, (name, id)| text.replace(&format!("{id:016x}"), name).replace(&id.to_string(), name))
        };
        Output { stdout: name(output.stdout), stderr: name(output.stderr), code: output.code }
    }
}

/// Waits until the cluster version is decided and the member's storage version equals it. etcd updates the storage
/// version every 4 s.
pub fn await_storage_version(member: &Member) {
    let updated = || {
        let body = http::get(member.site(), "/version").ok()?.body;
        let version: serde_json::Value = serde_json::from_str(&body).ok()?;
        Some(version["etcdcluster"] != "not_decided" && version["etcdcluster"] == version["storage"])
    };
    wait::until("the storage has the cluster's version", || updated() == Some(true));
}

/// Returns whether all members together have exactly `count` watches.
fn has_watches(cluster: &Cluster, count: usize) -> bool {
    let counts = cluster.members.iter().map(|member| http::metric(member.site(), WATCHERS_METRIC));
    counts.sum::<Option<f64>>() == Some(count as f64)
}

/// Returns a report of each step in which etcd's output (`expected`) and detcd's (`got`) differ.
pub fn differences(expected: &[Outcome], got: &[Outcome]) -> Vec<String> {
    assert_eq!(expected.len(), got.len(), "both ran the same script");
    let pairs = expected.iter().zip(got);
    pairs.filter_map(|(expected, got)| difference(expected, got)).collect()
}

fn difference(expected: &Outcome, got: &Outcome) -> Option<String> {
    assert_eq!(expected.line, got.line);
    let printed = expected.output.stdout.lines().count();
    let wrong = match expected.lines {
        Some(lines) if lines != printed => {
            format!("etcd printed {printed} lines: correct the number in the script, unless etcd was slow")
        }
        None if expected.output.code.is_none() => {
            "with etcd, etcdctl does not end: run it with start and finish".to_owned()
        }
        _ => String::new(),
    };
    if !wrong.is_empty() {
        let (line, text) = (expected.line, &expected.text);
        return Some(format!("line {line}: {text}: {wrong}\n{}", indent(&expected.output.stdout)));
    }
    let (etcd, ours) = (mask(&expected.args, &expected.output), mask(&got.args, &got.output));
    if etcd == ours {
        return None;
    }
    let mut report = format!("line {}: {}\n", expected.line, expected.text);
    for (name, etcd, ours) in [("stdout", &etcd.stdout, &ours.stdout), ("stderr", &etcd.stderr, &ours.stderr)] {
        if etcd != ours {
            report += &format!("  expected (etcd), {name}:\n{}  got (detcd), {name}:\n{}", indent(etcd), indent(ours));
        }
    }
    if etcd.code != ours.code {
        report += &format!("  expected (etcd) exit code {:?}, got (detcd) {:?}\n", etcd.code, ours.code);
    }
    Some(report)
}

fn indent(text: &str) -> String {
    text.lines().map(|line| format!("    {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(stdout: &str, stderr: &str, code: i32) -> Outcome {
        let output = Output { stdout: stdout.to_owned(), stderr: stderr.to_owned(), code: Some(code) };
        Outcome { line: 7, text: "get k".to_owned(), args: vec!["get".to_owned(), "k".to_owned()], output, lines: None }
    }

    #[test]
    fn every_difference_is_reported() {
        #[track_caller]
        fn check(got: Outcome, expected: &str) {
            let right = outcome("k\nv\n", "{\"ts\":\"1\",\"code\":\"x\"}\n", 0);
            let reports = differences(&[right.clone(), right.clone()], &[right, got]);
            assert_eq!(reports.len(), usize::from(!expected.is_empty()), "{reports:?}");
            assert!(reports.iter().all(|report| report.starts_with("line 7: get k\n") && report.contains(expected)));
        }
        check(outcome("k\nv\n", "{\"ts\":\"2\",\"code\":\"x\"}\n", 0), "");
        check(outcome("k\nw\n", "{\"ts\":\"2\",\"code\":\"x\"}\n", 0), "got (detcd), stdout:\n    k\n    w\n");
        check(outcome("k\nv\n", "{\"ts\":\"2\",\"code\":\"y\"}\n", 0), "got (detcd), stderr");
        check(outcome("k\nv\n", "{\"ts\":\"2\",\"code\":\"x\"}\n", 1), "got (detcd) Some(1)");
        check(outcome("k\nv", "{\"ts\":\"2\",\"code\":\"x\"}\n", 0), "expected (etcd), stdout");
    }

    #[test]
    fn scripts_are_parsed() {
        let text =
            "# no\n\n[3.6] @2 get 'a b' \"c\\n\" ''\nstart w watch k\ntxn\n| x\n|\nfinish w 3\n@all endpoint health";
        let steps = parse(text).unwrap();
        assert_eq!(steps.len(), 5);
        assert_eq!((steps[0].line, steps[0].only, steps[0].target), (3, Some(Ctl::V36), Target::Member(2)));
        assert_eq!(steps[0].action, Action::Run(["get", "a b", "c\n", ""].map(str::to_owned).to_vec()));
        assert_eq!(steps[2].stdin, "x\n\n");
        assert_eq!(steps[3].action, Action::Finish { name: "w".to_owned(), lines: 3 });
        assert_eq!(steps[4].target, Target::All);
    }

    #[test]
    fn errors_name_the_line() {
        #[track_caller]
        fn check(text: &str, line: &str, why: &str) {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(line) && error.contains(why), "{error}");
        }
        check("get k\nget 'k", "line 2: ", "a quote is not closed");
        check("| x", "line 1: ", "input before any command");
        check("finish w", "line 1: ", "incomplete");
        check("@x get k", "line 1: ", "this is not a number of a member");
    }
}
