//! The commands of a script.
//!
//! | command | effect |
//! |---|---|
//! | `add-nodes N [tail B]` | starts a new cluster of members 1 to N, which keep B bytes of applied log in memory |
//! | `elect M` | makes M the leader and completes everything that is in flight, without output |
//! | `tick M [N]` | M ticks once, or N times |
//! | `campaign M` | M ticks until it has an output |
//! | `deliver A B [N]` | delivers N messages from A to B, or all |
//! | `duplicate A B` | duplicates the first message in flight from A to B |
//! | `drop A B` | loses all messages in flight from A to B |
//! | `unreachable A B` | tells A that messages to B were lost |
//! | `hold M`, `release M` | M takes all inputs between these two in one iteration |
//! | `in-flight` | lists the messages and snapshots in flight |
//! | `persist M [N]` | completes the next N batches with a sync on M's disk, or all |
//! | `stabilize [M...]` | delivers messages and completes batches among these members, or all, until nothing is left |
//! | `pass N [M...]` | N times: these members, or all, tick once and then stabilize |
//! | `propose M put K=V`, `propose M delete K` | a client of M proposes a command |
//! | `read M` | a client of M requests a linearizable read |
//! | `watch M K [from R]`, `cancel M W` | a client of M creates a watch on a key, or cancels one |
//! | `add M X`, `add-learner M X`, `promote M X`, `remove M X` | an operator requests a conf change from M |
//! | `transfer M X` | an operator requests from M that leadership is transferred to X |
//! | `deliver-snapshot A B`, `lose-snapshot A B` | delivers or loses the snapshots in flight from A to B |
//! | `lose-snapshot-answer A B` | delivers the snapshots in flight from A to B, but A does not learn that |
//! | `isolate M`, `reconnect` | loses all messages from and to M from now on; ends all isolations |
//! | `stall M`, `heal M` | M's disk completes nothing; M's disk works again |
//! | `crash M [losing N]` | M ends as in a power failure, and its disk also loses the last N durable entries |
//! | `tear M` | M ends as in a power failure that keeps all but the hard state of its last batch |
//! | `stop M`, `start M` | asks M to stop; starts M, with empty files if it is new |
//! | `status` | shows the status of each member |
//!
//! `quietly COMMAND` hides all outputs of a command. `only WORD|WORD COMMAND` shows only the lines that contain one of
//! the words.
use bytes::Bytes;
use detcd_core::{
    limits,
    mvcc::{KeyRange, RangeEnd},
    replica::test_driver::{initial_member, put},
    state_machine::{
        command::{Command, Delete},
        membership::{ConfChange, Member},
    },
    types::{MemberId, Revision, WatchId},
    watch::{Create, Filter, Request},
};

use crate::cluster::Cluster;

/// The result of a script.
pub struct Script {
    /// The text of the script with the actual outputs.
    pub text: String,
    /// See [`Cluster::record`].
    pub record: Vec<String>,
}

impl Script {
    pub fn run(script: &str) -> Script {
        let mut cluster = Cluster::new(0, limits::LOG_TAIL_BYTES);
        let mut text = String::new();
        let mut lines = script.lines();
        while let Some(line) = lines.next() {
            text += line;
            text.push('\n');
            if line == "----" {
                text += &std::mem::take(&mut cluster.trace);
                // Skip the expected outputs, which end at a blank line.
                if lines.by_ref().any(|line| line.is_empty()) {
                    text.push('\n');
                }
            } else if !line.is_empty() && !line.starts_with('#') {
                run(&mut cluster, line);
            }
        }
        Script { text, record: cluster.record }
    }
}

fn run(cluster: &mut Cluster, line: &str) {
    if let Some(command) = line.strip_prefix("quietly ") {
        let before = cluster.trace.len();
        run(cluster, command);
        return cluster.trace.truncate(before);
    }
    if let Some((kept, command)) = line.strip_prefix("only ").and_then(|rest| rest.split_once(' ')) {
        let before = cluster.trace.len();
        run(cluster, command);
        let lines = cluster.trace.split_off(before);
        let kept = |line: &&str| kept.split('|').any(|word| line.split([' ', ',', ':']).any(|other| other == word));
        cluster.trace.extend(lines.lines().filter(kept).flat_map(|line| [line, "\n"]));
        return;
    }
    execute(cluster, line);
}

fn execute(cluster: &mut Cluster, line: &str) {
    let words: Vec<_> = line.split_whitespace().collect();
    let number = |at: usize| -> u64 { words[at].parse().unwrap_or_else(|_| panic!("{line}: a number is missing")) };
    let count = |at: usize| words.get(at).map_or(usize::MAX, |_| number(at) as usize);
    match words[0] {
        "add-nodes" => {
            *cluster = Cluster::new(number(1), if words.len() > 2 { number(3) } else { limits::LOG_TAIL_BYTES })
        }
        "add" | "add-learner" | "promote" | "remove" => {
            cluster.conf_change(number(1), conf_change(words[0], number(2)))
        }
        "transfer" => cluster.transfer(number(1), number(2)),
        "deliver-snapshot" | "lose-snapshot" | "lose-snapshot-answer" => {
            let (arrives, is_answered) = (words[0] != "lose-snapshot", words[0] != "lose-snapshot-answer");
            let count = cluster.end_snapshots(number(1), number(2), arrives, is_answered);
            assert!(count > 0, "{line}: no snapshot is in flight")
        }
        "elect" => elect(cluster, number(1)),
        "tick" => (0..words.get(2).map_or(1, |_| number(2))).for_each(|_| cluster.tick(number(1))),
        "pass" => {
            let ids = if words.len() > 2 { (2..words.len()).map(number).collect() } else { cluster.ids() };
            (0..number(1)).for_each(|_| pass(cluster, &ids));
        }
        "stall" => cluster.stall(number(1)),
        "heal" => cluster.heal(number(1)),
        "campaign" => campaign(cluster, number(1)),
        "deliver" => cluster.deliver(number(1), number(2), count(3)),
        "duplicate" => cluster.duplicate(number(1), number(2)),
        "drop" => {
            let lost = cluster.drop_messages(number(1), number(2));
            cluster.trace += &format!("messages lost: {lost}\n");
        }
        "in-flight" => {
            let lines = cluster.in_flight();
            cluster.trace.extend(lines.into_iter().map(|line| line + "\n"));
        }
        "persist" => cluster.persist(number(1), count(2)),
        "stabilize" => {
            let ids = if words.len() > 1 { (1..words.len()).map(number).collect() } else { cluster.ids() };
            cluster.stabilize(&ids);
        }
        "propose" => cluster.propose(number(1), command(&words[2..])),
        "read" => cluster.read(number(1)),
        "watch" => {
            let start = if words.len() > 3 { number(4) } else { 0 };
            cluster.watch(number(1), Request::Create(create(words[2], Revision(start as i64))));
        }
        "cancel" => cluster.watch(number(1), Request::Cancel(WatchId(number(2) as i64))),
        "isolate" => cluster.isolate(number(1)),
        "reconnect" => cluster.join(),
        "crash" => cluster.crash(number(1), if words.len() > 2 { number(3) as usize } else { 0 }),
        "tear" => cluster.tear(number(1)),
        "unreachable" => cluster.unreachable(number(1), number(2)),
        "hold" => cluster.hold(number(1)),
        "release" => cluster.release(number(1)),
        "stop" => cluster.stop(number(1)),
        "start" => cluster.start(number(1)),
        "status" => status(cluster),
        other => panic!("{other} is not a command"),
    }
}

pub fn pass(cluster: &mut Cluster, ids: &[u64]) {
    ids.iter().for_each(|id| cluster.tick(*id));
    cluster.stabilize(ids);
}

fn campaign(cluster: &mut Cluster, id: u64) {
    let role = |cluster: &Cluster| cluster.replica(id).map(|replica| (replica.status().leader, replica.status().term));
    let before = cluster.trace.len();
    assert!(role(cluster).is_some(), "{id} is down");
    while cluster.trace.len() == before {
        cluster.tick(id);
    }
}

pub fn elect(cluster: &mut Cluster, id: u64) {
    let before = cluster.trace.len();
    campaign(cluster, id);
    let ids = cluster.ids();
    cluster.stabilize(&ids);
    assert_eq!(
        cluster.replica(id).and_then(|replica| replica.status().leader).map(|leader| leader.0),
        Some(id),
        "{id} was not elected"
    );
    // Send a heartbeat, which tells all members the latest commit index and restarts their election timers.
    cluster.tick(id);
    cluster.stabilize(&ids);
    cluster.trace.truncate(before);
}

fn status(cluster: &mut Cluster) {
    for id in cluster.ids() {
        let line = match cluster.replica(id) {
            Some(replica) => {
                let (status, revision) = (replica.status(), replica.state_machine().store.revision());
                let leader = status.leader.map_or_else(|| "unknown".into(), |leader| leader.to_string());
                let ((last, last_term), term) = (cluster.durable(id), status.term);
                let position = format!("commit {}, applied {}, revision {revision}", status.committed, status.applied);
                format!("{id}: term {term}, leader {leader}, {position}, on disk to {last}/{last_term}\n")
            }
            None => format!("{id}: is down\n"),
        };
        cluster.trace += &line;
    }
}

fn conf_change(word: &str, id: u64) -> ConfChange {
    let unnamed = || Member { name: String::new(), client_urls: Vec::new(), ..initial_member(id) };
    match word {
        "add" => ConfChange::Add(unnamed()),
        "add-learner" => ConfChange::Add(Member { is_learner: true, ..unnamed() }),
        "promote" => ConfChange::Promote(MemberId(id)),
        "remove" => ConfChange::Remove(MemberId(id)),
        _ => unreachable!("{word} is not a conf change"),
    }
}

fn command(words: &[&str]) -> Command {
    match words {
        ["put", assignment] => {
            let (key, value) = assignment.split_once('=').expect("put key=value");
            put(bytes(key), bytes(value))
        }
        ["delete", key] => Command::Delete(Delete { range: single(key), previous: false }),
        _ => panic!("{words:?} is not a command of the state machine"),
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn single(key: &str) -> KeyRange {
    KeyRange { start: bytes(key), end: RangeEnd::Single }
}

fn create(key: &str, start: Revision) -> Create {
    Create { id: WatchId(0), range: single(key), start, filter: Filter::default(), previous: false, progress: false }
}
