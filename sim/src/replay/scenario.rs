//! Turns the last seconds of recordings into a scenario: their writes and reads, and the faults that their events
//! suggest.
//!
//! The scenario begins with an empty cluster, so it only approximates what happened.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    time::Duration,
};

use detcd_core::{
    event::{NodeEvent, Role},
    flight::Cause,
};
use detcd_history::{Grant, Keys, Put, Range, Request};
use detcd_sim_core::{
    monitor::{from_command, target::NODES_MAX},
    workload::PlannedCall,
};

use super::member::{Member, Seen};

/// The time that the scenario allows for the first election, in election timeouts.
const LEAD_IN: u64 = 4;
/// The length of the final part of the recordings that becomes the scenario, in election timeouts.
const SPAN: u64 = 20;
/// The length of the scenario's recovery phase, in election timeouts.
const RECOVERY: u64 = 15;
const CALLS_MAX: usize = 1_000;
const CLIENTS: u64 = 8;
/// The key that all reads use, because the core does not see which key a read is for.
const READ_KEY: &str = "k0";
const ISOLATION: &str = "kind = 'partition', shape = 'isolate'";
const STALL: &str = "kind = 'slow_fsync', stalled = true";

/// A period in which a member seems to have suffered a fault, such as an isolation or a disk stall.
struct Trouble {
    kind: &'static str,
    is_of_leader: bool,
    from: Duration,
    to: Duration,
}

pub fn of(members: &[Member]) -> String {
    let config = &members[0].config;
    let heartbeat_ms = config.heartbeat_ms.clamp(10, 10_000);
    let election_ms = config.election_ms.clamp(5 * heartbeat_ms, 50_000);
    let known = members.iter().map(|member| member.node.0).max();
    let nodes = members[0].cluster.len().max(known.unwrap_or(1)).clamp(1, NODES_MAX);
    let (first, end) = match &members[0].events[..] {
        [(first, _), .., (last, _)] => (*first, *last),
        _ => (members[0].ends, members[0].ends),
    };
    let begin = first.max(end.saturating_sub(Duration::from_millis(SPAN * election_ms)));
    let micros = |time: Duration| LEAD_IN * election_ms * 1_000 + (time.clamp(begin, end) - begin).as_micros() as u64;
    let run_ms = (micros(end) / 1_000 + 2 * election_ms).max(1_000);
    let recovery_ms = (RECOVERY * election_ms).max(1_000);
    let mut text =
        String::from("claim = \"No checker reports a violation with the calls and faults of a recording.\"\n");
    // Writing to a String cannot fail.
    let _ = writeln!(text, "run_ms = {run_ms}\nrecovery_phase_ms = {recovery_ms}");
    let _ =
        writeln!(text, "cluster = {{ nodes = {nodes}, heartbeat_ms = {heartbeat_ms}, election_ms = {election_ms} }}");
    let _ =
        writeln!(text, "expect = {{ acknowledged_min = 1, under_fault_min = 0, must_take_effect = [] }}\nfaults = [");
    let troubles = members.iter().flat_map(troubles).filter(|it| it.to >= begin && it.from <= end);
    for (number, Trouble { kind, is_of_leader, from, to }) in (1..).zip(troubles.filter(|_| nodes >= 3)) {
        let on = if is_of_leader { "leader" } else { "follower" };
        let at_ms = micros(from) / 1_000;
        let lasts_ms = ((to - from.max(begin)).as_millis() as u64).clamp(1, run_ms - at_ms - 1);
        let _ = writeln!(
            text,
            "  {{ name = 'f{number}', {kind}, on = '{on}', at_ms = [{at_ms}], duration_ms = {lasts_ms} }},"
        );
    }
    let asked =
        members.iter().flat_map(|member| member.events.iter().map(move |(at, seen)| (*at, member.node.0, seen)));
    let asked = asked.filter(|(at, ..)| (begin..=end).contains(at));
    let mut requests: Vec<_> = asked.filter_map(|(at, node, seen)| Some((micros(at), node, request(seen)?))).collect();
    requests.sort_by_key(|(at, ..)| *at);
    let requests = requests.split_off(requests.len().saturating_sub(CALLS_MAX));
    text + "]\n" + &calls(requests, nodes, election_ms * 1_000, run_ms * 1_000)
}

fn request(seen: &Seen) -> Option<Request> {
    match seen {
        Seen::Write(command) => from_command::any(command).filter(|it| !matches!(it, Request::Maintenance(_))),
        Seen::Read => Some(Request::Range(Range::new(Keys::one(READ_KEY.into())))),
        Seen::Node(_) | Seen::Tick => None,
    }
}

fn leases_of(request: &Request) -> Vec<i64> {
    match request {
        Request::Put(put) if put.lease != 0 => vec![put.lease],
        Request::Txn(txn) => txn.success.iter().chain(&txn.failure).flat_map(leases_of).collect(),
        _ => Vec::new(),
    }
}

/// Formats the scenario's `calls` field from `requests`, which are `(time in microseconds, node, request)`. It first
/// grants the leases that the requests use. So that every checker has something to check, it also adds a lease that
/// expires, and writes and reads on each node after the faults.
fn calls(requests: Vec<(u64, usize, Request)>, nodes: usize, election_us: u64, run_us: u64) -> String {
    let leases: BTreeSet<_> = requests.iter().flat_map(|(.., request)| leases_of(request)).collect();
    let grants = leases.into_iter().map(|lease| Grant { lease, ttl: 60 }).chain([Grant { lease: i64::MAX, ttl: 1 }]);
    let grants = grants.map(|grant| ((LEAD_IN - 1) * election_us, 1, Request::Grant(grant)));
    let later = (0..RECOVERY * 4).flat_map(|round| {
        let (at, node) = (run_us + round * election_us / 4, round as usize % nodes + 1);
        let put = Put { key: READ_KEY.into(), value: Some(format!("later-{round}").into()), ..Put::default() };
        let read = |serializable| Request::Range(Range { serializable, ..Range::new(Keys::one(READ_KEY.into())) });
        [Request::Put(put), read(false), read(true)].map(|request| (at, node, request))
    });
    let mut text = String::from("calls = [\n");
    for (number, (at_us, node, request)) in (0..).zip(grants.chain(requests).chain(later)) {
        let (client, call) = (number % CLIENTS, number / CLIENTS + 1);
        let call = PlannedCall { at_us, client, call, node: node.min(nodes), request, token: None };
        if call.mistake().is_none() {
            let _ = writeln!(text, "  {},", toml::Value::try_from(&call).expect("a call is plain data"));
        }
    }
    text + "]\n"
}

fn troubles(member: &Member) -> Vec<Trouble> {
    let election = Duration::from_millis(member.config.election_ms);
    let pause = Duration::from_millis(2 * member.config.heartbeat_ms).max(election / 2);
    let (mut troubles, mut is_of_leader) = (Vec::new(), false);
    // `ticked` is the time of the last tick, `heard` the time of the last message, and `writing` has the start time of
    // each batch that is not durable yet. Each time is paired with whether the member was the leader then.
    let (mut ticked, mut heard, mut writing) = (None, None, BTreeMap::new());
    for (at, seen) in &member.events {
        let mut note = |kind, since: Option<(Duration, bool)>, longest| {
            let trouble = since.filter(|(from, _)| at.saturating_sub(*from) > longest);
            troubles.extend(trouble.map(|(from, is_of_leader)| Trouble { kind, is_of_leader, from, to: *at }));
            trouble.is_some()
        };
        let now = (*at, is_of_leader);
        match seen {
            Seen::Tick if note("kind = 'pause'", ticked.replace(now), pause) => {
                (heard, writing) = (None, BTreeMap::new())
            }
            Seen::Node(NodeEvent::Received { .. })
                if ticked.is_some_and(|(tick, _)| at.saturating_sub(tick) <= pause) =>
            {
                note(ISOLATION, heard.replace(now), 2 * election);
            }
            Seen::Node(NodeEvent::PersistStarted { persist, last: Some(_), .. }) => writing.extend([(persist.0, now)]),
            Seen::Node(NodeEvent::Persisted { persist }) => {
                let oldest = writing.extract_if(..=persist.0, |_, _| true).map(|(_, since)| since).min();
                if ticked.is_some_and(|(tick, _)| at.saturating_sub(tick) <= pause) {
                    note(STALL, oldest, pause);
                }
            }
            Seen::Node(NodeEvent::RoleChanged { role, .. }) => is_of_leader = *role == Role::Leader,
            _ => {}
        }
    }
    // Also report an isolation or a disk stall that lasts until the end of the recording, because it is the likely
    // cause of the member's failure.
    let last = member.events.last().map_or(member.ends, |(at, _)| *at);
    let heard = heard.filter(|_| member.cluster.len() > 1);
    for (kind, since, longest) in [(ISOLATION, heard, 2 * election), (STALL, writing.into_values().min(), pause)] {
        let open = since.filter(|(from, _)| last.saturating_sub(*from) > longest);
        troubles.extend(open.map(|(from, is_of_leader)| Trouble { kind, is_of_leader, from, to: last }));
    }
    if member.header.cause != Cause::Request && member.is_end_kept() {
        troubles.push(Trouble { kind: "kind = 'kill'", is_of_leader, from: last, to: last + election });
    }
    troubles
}
