//! Masks those parts of `etcdctl`'s output that may differ between two correct servers.
//!
//! The masked values are times, sizes, Raft terms and indexes, the server's version, and which member leads. The number
//! of leaders is still compared. A value is masked only if it has the expected shape, so a missing one is noticed.
//! Tables are reduced to their cells, because the widths of columns depend on masked values.
//!
//! Everything else must be equal: revisions, versions, values and counts, and also endpoints, member ids and cluster
//! ids, because both servers run on the same ports.
use crate::support::process::Output;
use regex::Regex;
use std::sync::LazyLock;

/// Patterns and replacements for all commands.
const EVERYWHERE: &[(&str, &str)] = &[
    (r#""raft_term":\d+"#, r#""raft_term":TERM"#),
    (r#""RaftTerm" : \d+"#, r#""RaftTerm" : TERM"#),
    (r"\. took [0-9.]+[mµn]?s", ". took TIME"),
    // These patterns match the remaining TTL of a lease.
    (r"remaining\(\d+s\)", "remaining(TIME)"),
    (r#""ttl":\d+,"granted-ttl""#, r#""ttl":TIME,"granted-ttl""#),
    (r#""TTL" : \d+\n"GrantedTTL""#, "\"TTL\" : TIME\n\"GrantedTTL\""),
    // These patterns occur in etcdctl's log lines on stderr.
    (r#""ts":("[^"]+"|[0-9.]+)"#, r#""ts":TIME"#),
    (r"etcd-endpoints://0x[0-9a-f]+/", "etcd-endpoints://POINTER/"),
    (r"LocalAddr: '[^']+'", "LocalAddr: PORT"),
    // This is the endpoint to which `etcdctl` happened to connect first.
    (r"Peer\{Addr: '[^']+'", "Peer{Addr: ENDPOINT"),
];

/// Patterns and replacements for `endpoint status` and `endpoint health`.
const ENDPOINT: &[(&str, &str)] = &[
    (r"took = [0-9.]+[mµn]?s", "took = TIME"),
    (r#""took":"[0-9.]+[mµn]?s""#, r#""took":TIME"#),
    (r#""Took" : "[0-9.]+[mµn]?s""#, r#""Took" : TIME"#),
    (r#""(dbSize|dbSizeInUse)":\d+"#, r#""$1":BYTES"#),
    (r#""(DBSize|DBSizeInUse)" : \d+"#, r#""$1" : BYTES"#),
    (r#""(raftIndex|raftAppliedIndex|raftTerm)":\d+"#, r#""$1":INDEX"#),
    (r#""(RaftIndex|RaftAppliedIndex)" : \d+"#, r#""$1" : INDEX"#),
    (r#""version":"\d+\.\d+\.\d+""#, r#""version":VERSION"#),
    (r#""Version" : "\d+\.\d+\.\d+""#, r#""Version" : VERSION"#),
    (r#""leader":[1-9]\d*"#, r#""leader":ID"#),
    (r#""Leader" : [1-9]\d*"#, r#""Leader" : ID"#),
];

/// Patterns and replacements for `snapshot save`.
const SNAPSHOT: &[(&str, &str)] =
    &[(r#""size":"\d+(\.\d+)? [kM]?B""#, r#""size":BYTES"#), (r#""took":"[^"]+""#, r#""took":TIME"#)];

/// The columns to mask in `endpoint status`, `endpoint health` and `snapshot status`. Each pair is a column name and a
/// regex that a value must match to be masked.
const COLUMNS: &[(&str, &str)] = &[
    ("VERSION", r"^\d+\.\d+\.\d+$"),
    ("DB SIZE", r"^\d+(\.\d+)? [kM]?B$"),
    ("IN USE", r"^\d+(\.\d+)? [kM]?B$"),
    ("PERCENTAGE NOT IN USE", r"^\d+%$"),
    ("IS LEADER", r"^(true|false)$"),
    ("RAFT TERM", r"^\d+$"),
    ("RAFT INDEX", r"^\d+$"),
    ("RAFT APPLIED INDEX", r"^\d+$"),
    ("TOOK", r"^[0-9.]+[mµn]?s$"),
    // The hash of a snapshot file varies, because the file contains the Raft index and term.
    ("HASH", r"^[0-9a-f]{1,8}$"),
    ("TOTAL SIZE", r"^\d+(\.\d+)? [kM]?B$"),
];

/// The columns of `endpoint status` in its simple format, in etcdctl 3.5 and 3.6.
const STATUS_35: &str =
    "ENDPOINT|ID|VERSION|DB SIZE|IS LEADER|IS LEARNER|RAFT TERM|RAFT INDEX|RAFT APPLIED INDEX|ERRORS";
const STATUS_36: &str = "ENDPOINT|ID|VERSION|STORAGE VERSION|DB SIZE|IN USE|PERCENTAGE NOT IN USE|QUOTA|IS LEADER|\
     IS LEARNER|RAFT TERM|RAFT INDEX|RAFT APPLIED INDEX|ERRORS|DOWNGRADE TARGET VERSION|DOWNGRADE ENABLED";

/// Returns the output of `etcdctl args`, masked so that it can be compared.
pub fn mask(args: &[String], output: &Output) -> Output {
    let format = format_of(args);
    let words: Vec<_> = args.iter().map(String::as_str).filter(|word| !word.starts_with('-')).take(2).collect();
    let mut masked = Output {
        stdout: replace(&output.stdout, &GENERAL_RULES),
        stderr: replace(&output.stderr, &GENERAL_RULES),
        code: output.code,
    };
    if format == "table" {
        masked.stdout = cells_of_table(&masked.stdout);
    }
    if words.first() == Some(&"endpoint") {
        masked.stdout = replace(&masked.stdout, &ENDPOINT_RULES);
        masked.stderr = replace(&masked.stderr, &ENDPOINT_RULES);
        masked.stdout = match (words.get(1).copied(), format) {
            (_, "table") => mask_columns(&masked.stdout),
            (Some("status"), "simple") => mask_columns(&name_columns(&masked.stdout)),
            // etcdctl asks all endpoints at once and prints the answers as they come.
            (Some("health"), "simple") => sort_lines(&masked.stdout),
            (Some("health"), "json") => sort_objects(&masked.stdout),
            _ => masked.stdout,
        };
        masked.stderr = sort_lines(&masked.stderr);
    }
    if words.first() == Some(&"snapshot") {
        masked.stderr = replace(&masked.stderr, &SNAPSHOT_RULES);
        masked.stdout = if format == "table" { mask_columns(&masked.stdout) } else { masked.stdout };
    }
    masked
}

/// Removes the text that accompanies an error message. etcd's tools print JSON log lines and their help, and our tools
/// print a line of advice.
pub fn without_remarks(output: &Output) -> Output {
    let is_remark = |line: &&str| {
        ["{\"level\":", "etcdctl: ", "etcdutl: ", "Run 'etcd", "stty: "].iter().any(|start| line.starts_with(start))
    };
    let before_help = |text: &str| {
        text.split("NAME:\n").next().and_then(|text| text.split("Usage: ").next()).unwrap_or_default().to_owned()
    };
    let stderr = before_help(&output.stderr)
        .trim_end()
        .lines()
        .filter(|line| !is_remark(line))
        .map(|line| format!("{line}\n"))
        .collect();
    Output { stdout: before_help(&output.stdout), stderr, code: output.code }
}

type Rules = LazyLock<Vec<(Regex, &'static str)>>;
static GENERAL_RULES: Rules = LazyLock::new(|| compile(EVERYWHERE));
static ENDPOINT_RULES: Rules = LazyLock::new(|| compile(ENDPOINT));
static SNAPSHOT_RULES: Rules = LazyLock::new(|| compile(SNAPSHOT));
static SHAPES: Rules = LazyLock::new(|| COLUMNS.iter().map(|(name, shape)| (regex(shape), *name)).collect());

fn compile(rules: &[(&str, &'static str)]) -> Vec<(Regex, &'static str)> {
    rules.iter().map(|(pattern, replacement)| (regex(pattern), *replacement)).collect()
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

fn replace(text: &str, rules: &[(Regex, &str)]) -> String {
    rules.iter().fold(text.to_owned(), |text, (regex, with)| regex.replace_all(&text, *with).into_owned())
}

fn format_of(args: &[String]) -> &str {
    let mut args = args.iter().map(String::as_str);
    while let Some(arg) = args.next() {
        if let Some(format) = arg.strip_prefix("--write-out=") {
            return format;
        }
        if arg == "-w" || arg == "--write-out" {
            return args.next().unwrap_or("simple");
        }
    }
    "simple"
}

/// Turns table rows `| a | b |` into `a|b`, and drops the borders.
fn cells_of_table(text: &str) -> String {
    let rows = text.lines().filter(|line| !line.starts_with("+-"));
    let cells = |row: &str| match row.strip_prefix('|').and_then(|row| row.strip_suffix('|')) {
        Some(inner) => inner.split('|').map(str::trim).collect::<Vec<_>>().join("|"),
        None => row.to_owned(),
    };
    rows.map(|row| cells(row) + "\n").collect()
}

/// Adds the table's header to rows in the simple format.
fn name_columns(text: &str) -> String {
    let width = text.lines().next().map_or(0, |line| line.split(", ").count());
    let header = [STATUS_35, STATUS_36].into_iter().find(|header| header.split('|').count() == width);
    let Some(header) = header else { return text.to_owned() };
    let rows = text.lines().map(|line| line.split(", ").map(str::trim).collect::<Vec<_>>().join("|") + "\n");
    format!("{header}\n{}", rows.collect::<String>())
}

/// Replaces the values in [`COLUMNS`] with the column's name, and appends the number of leaders.
fn mask_columns(text: &str) -> String {
    let mut lines = text.lines();
    let header: Vec<_> = lines.next().unwrap_or_default().split('|').collect();
    let (mut out, mut leaders) = (header.join("|") + "\n", 0);
    for line in lines {
        let mut cells: Vec<_> = line.split('|').collect();
        for (cell, name) in cells.iter_mut().zip(&header) {
            leaders += usize::from(*name == "IS LEADER" && *cell == "true");
            if let Some((_, name)) = SHAPES.iter().find(|(shape, column)| column == name && shape.is_match(cell)) {
                *cell = name;
            }
        }
        out += &(cells.join("|") + "\n");
    }
    if header.contains(&"IS LEADER") { out + &format!("leaders: {leaders}\n") } else { sort_lines(&out) }
}

fn sort_lines(text: &str) -> String {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Sorts the objects of a JSON array that is printed in one line. The objects must be flat.
fn sort_objects(text: &str) -> String {
    sort_lines(&text.trim().trim_matches(['[', ']']).replace("},{", "}\n{"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(command: &str, stdout: &str) -> String {
        let args: Vec<_> = command.split(' ').map(str::to_owned).collect();
        mask(&args, &Output { stdout: stdout.to_owned(), stderr: String::new(), code: Some(0) }).stdout
    }

    #[test]
    fn what_may_differ_is_masked() {
        #[track_caller]
        fn check(command: &str, one: &str, other: &str) {
            assert_eq!(masked(command, one), masked(command, other));
        }
        check("get a -w json", r#"{"raft_term":2},"count":1"#, r#"{"raft_term":31},"count":1"#);
        check(
            "endpoint status",
            "127.0.0.1:1, a7, 3.6.16, 3.6.0, 20 kB, 16 kB, 20%, 2.1 GB, true, false, 2, 5, 5, , , false\n",
            "127.0.0.1:1, a7, 3.6.9, 3.6.0, 1.2 MB, 16 kB, 0%, 2.1 GB, true, false, 3, 15, 15, , , false\n",
        );
        check(
            "snapshot status f -w table",
            "| HASH | REVISION | TOTAL SIZE |\n| 12ab | 7 | 20 kB |\n",
            "| HASH | REVISION | TOTAL SIZE |\n| cd12ab34 | 7 | 1.2 MB |\n",
        );
        check("endpoint health", "a is healthy: took = 1.5ms\nb is bad\n", "b is bad\na is healthy: took = 900µs\n");
        check(
            "endpoint status -w table",
            "+--+\n| ENDPOINT | IS LEADER |\n+--+\n| a | true |\n| b | false |\n",
            "+-----+\n| ENDPOINT | IS LEADER |\n+----+\n| a |   false |\n| b | true |\n",
        );
        check(
            "endpoint health -w json",
            r#"[{"endpoint":"a","took":"2ms"},{"endpoint":"b","took":"1ms"}]"#,
            r#"[{"endpoint":"b","took":"2ms"},{"endpoint":"a","took":"1ms"}]"#,
        );
    }

    #[test]
    fn what_must_be_equal_is_not_masked() {
        #[track_caller]
        fn check(command: &str, one: &str, other: &str) {
            assert_ne!(masked(command, one), masked(command, other));
        }
        check("get a -w json", r#"{"revision":2}"#, r#"{"revision":3}"#);
        check("get a -w json", r#"{"cluster_id":2}"#, r#"{"cluster_id":3}"#);
        check("get a -w json", r#""mod_revision":2,"version":1"#, r#""mod_revision":2,"version":2"#);
        check("get a -w json", r#"{"raft_term":2}"#, "{}");
        check("get version", "version\n3.6.1\n", "version\n3.6.2\n");
        check("put a 1 took", "took = 1ms\n", "took = 2ms\n");
        let status = "127.0.0.1:1, a7, 3.6.16, 20 kB, true, false, 2, 5, 5, \n";
        check("endpoint status", status, "127.0.0.1:1, a8, 3.6.16, 20 kB, true, false, 2, 5, 5, \n");
        check("endpoint status", status, "127.0.0.1:1, a7, , 20 kB, true, false, 2, 5, 5, \n");
        check("endpoint status", status, "127.0.0.1:1, a7, 3.6.16, 20 kB, false, false, 2, 5, 5, \n");
        check("endpoint status", status, "127.0.0.1:1, a7, 3.6.16, 20 kB, true, false, 2, 5, 5, no leader\n");
        let saved = "| HASH | REVISION | TOTAL SIZE |\n| 12ab | 7 | 20 kB |\n";
        check("snapshot status f -w table", saved, "| HASH | REVISION | TOTAL SIZE |\n| 12ab | 8 | 20 kB |\n");
        check("snapshot status f -w table", saved, "| HASH | REVISION | TOTAL SIZE |\n| | 7 | 20 kB |\n");
        check("endpoint status -w json", r#""leader":7"#, r#""leader":0"#);
        check("member list", "1, started, a, b, c, false\n", "1, started, a, b, c, true\n");
    }
}
