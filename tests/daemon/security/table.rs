//! Reads the table of ports and paths in `SECURITY.md`, and finds the paths that the source code defines.
use std::{collections::BTreeSet, fs, path::Path};

use detcd_node::api::paths;
use regex::Regex;

const SECURITY: &str = include_str!("../../../SECURITY.md");

#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub port: &'static str,
    pub path: &'static str,
    pub who: &'static str,
}

/// Returns one row for each port and path, in the order of the table.
pub fn rows() -> Vec<Row> {
    let lines = SECURITY.lines().skip_while(|line| !line.starts_with("| port | paths |")).skip(2);
    let mut rows = Vec::new();
    for line in lines.take_while(|line| line.starts_with('|')) {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        for port in cells[1].split(", ") {
            rows.extend(cells[2].split_whitespace().map(|path| Row {
                port,
                path: path.trim_matches('`'),
                who: cells[3],
            }));
        }
    }
    rows
}

pub fn rows_of(port: &'static str) -> impl Iterator<Item = Row> {
    rows().into_iter().filter(move |row| row.port == port)
}

/// Returns all methods of `node/proto`, such as `etcdserverpb.KV/Range`.
pub fn methods() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/proto");
    let files = [root.join("etcd"), root].into_iter().flat_map(|dir| fs::read_dir(dir).expect("a directory"));
    let declaration = Regex::new(r"(?m)^\s*(package|service|rpc) ([\w.]+)").expect("a valid pattern");
    let mut methods = Vec::new();
    for text in files.filter_map(|file| fs::read_to_string(file.ok()?.path()).ok()) {
        let mut package = "";
        let mut service = "";
        for (_, [kind, name]) in declaration.captures_iter(&text).map(|found| found.extract()) {
            match kind {
                "package" => package = name,
                "service" => service = name,
                _ => methods.push(format!("{package}.{service}/{name}")),
            }
        }
    }
    methods
}

/// Strips the package from a method's name, which gives the name that the table uses.
pub fn short(method: &str) -> &str {
    method.rsplit('.').next().unwrap_or_default()
}

#[test]
fn the_table_has_every_path_and_no_other() {
    let listed = |port| rows_of(port).map(|row| row.path).collect::<BTreeSet<_>>();
    assert_eq!(listed("gRPC"), methods().iter().map(|method| short(method)).collect());
    assert_eq!(listed("HTTP"), paths::pages().into_iter().chain(["/v3/"]).collect());
    assert_eq!(listed("profiles"), paths::profiles().iter().copied().collect());
    assert_eq!(listed("metrics"), paths::pages().into_iter().collect());
    assert_eq!(listed("peers"), paths::of_peers().into_iter().collect());
    assert_eq!(
        ["gRPC", "HTTP", "profiles", "metrics", "peers"].map(|port| listed(port).len()).iter().sum::<usize>(),
        rows().len()
    );
    for (path, method) in paths::gateway() {
        assert!(listed("gRPC").contains(short(method)), "/v3/{path}");
    }
}
