//! Compares the raw headers, trailers, chunks and frames that etcd and detcd send. Libraries hide these details, but
//! some clients depend on them.
mod grpc;
mod http;
mod websockets;

use detcd_tests::support::{Addresses, Cluster, Kind, ReferenceEtcd, net::http::Site};

/// One `(name, lines)` pair per test case. Each line describes a header, trailer, chunk or frame that the server has
/// sent.
type Transcript = Vec<(String, Vec<String>)>;

/// A deliberate difference between detcd's responses and etcd's. docs/reference/compatibility.md has the same list.
struct Difference {
    /// The difference applies to the cases whose names begin with this text.
    cases: &'static str,
    /// Lines that begin with one of these texts may differ.
    lines: &'static [&'static str],
    reason: &'static str,
}

impl Difference {
    fn covers(&self, case: &str, line: &str) -> bool {
        case.starts_with(self.cases) && self.lines.iter().any(|start| line.starts_with(start))
    }
}

/// Runs `talk` against a new etcd member and then against a new detcd member with the same ids. The two transcripts
/// must be equal except for the listed `differences`.
fn compare(reference: &ReferenceEtcd, talk: impl Fn(&Site) -> Transcript, differences: &[Difference]) {
    let addresses = Addresses::reserve(1);
    let transcripts = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let mut cluster = Cluster::prepare(&reference.server(kind), &addresses);
        cluster.member(0).set("bcrypt-cost", "4");
        cluster.start_all();
        talk(&cluster.members[0].site())
    });
    assert_same(transcripts, differences);
}

fn assert_same([etcd, detcd]: [Transcript; 2], differences: &[Difference]) {
    let mut wrong = String::new();
    let mut unseen = Vec::from_iter(differences.iter().map(|difference| difference.reason));
    assert_eq!(etcd.len(), detcd.len());
    for ((case, theirs), (_, ours)) in etcd.iter().zip(&detcd) {
        let only = |is_kept: &dyn Fn(&str) -> bool| {
            [theirs, ours].map(|lines| Vec::from_iter(lines.iter().filter(|line| is_kept(line))))
        };
        for difference in differences {
            let [theirs, ours] = only(&|line| difference.covers(case, line));
            unseen.retain(|reason| *reason != difference.reason || theirs == ours);
        }
        let [theirs, ours] = only(&|line| !differences.iter().any(|difference| difference.covers(case, line)));
        if theirs != ours {
            let shown = |lines: Vec<&String>| Vec::from_iter(lines.iter().map(|line| format!("{line:.400}")));
            wrong += &format!("{case}\n  etcd:  {:?}\n  detcd: {:?}\n", shown(theirs), shown(ours));
        }
    }
    assert!(wrong.is_empty() && unseen.is_empty(), "{wrong}\nlisted, but there is no such difference: {unseen:#?}");
}

/// Returns the status line and the headers of an answer in HTTP/1. The order of different headers has no meaning.
fn head_lines(head: &str) -> Vec<String> {
    let line = |line: &str| match line.split_once(": ") {
        Some((name, _)) if name.eq_ignore_ascii_case("date") => format!("{name}: now"),
        _ => line.to_owned(),
    };
    let mut lines = Vec::from_iter(head.lines().map(line));
    lines[1..].sort();
    lines
}

/// Removes the spaces after commas. Go's protojson adds them in half of all builds, to keep clients from depending on
/// its exact output.
fn without_random_spaces(json: &str) -> String {
    json.replace(", \"", ",\"").replace(", {", ",{")
}
