//! What the tests share that drive a replica without the rest of a node: the core's own tests, the fast world and the
//! model checker. A node uses none of it.
//!
//! Each of these drivers passes outputs to [`carry_out`]. It decides by itself only what is its purpose: when a message
//! arrives, when an fsync ends, and what its clients do with an answer.
mod batch_disk;

use bytes::Bytes;

pub use self::batch_disk::{BatchDisk, Survivors};
use crate::{
    limits::{self, Limits},
    replica::{Config, Input, Output, Peers, Proposal},
    state_machine::{
        command::{Caller, Command, Put},
        membership::{ConfChange, Member},
    },
    types::{LeaseId, MemberId, Ticket, TraceId},
};

/// Carries out an output that concerns only the member's own machine. Returns any other output, because it is for a
/// peer or a client, or its timing is up to the driver.
#[must_use]
pub fn carry_out(output: Output, disk: &mut BatchDisk) -> Option<Output> {
    match output {
        Output::Persist(batch) => disk.begin(batch),
        Output::DropSnapshot { index } => drop(disk.received.remove(&index)),
        Output::Discard(_) | Output::Compacted { .. } | Output::LoggedIn(_) => {}
        Output::Send(_) | Output::SendSnapshot { .. } | Output::Apply(_) | Output::Preview(_) => return Some(output),
        Output::Respond { .. } | Output::ReadReady { .. } | Output::Notify(_) | Output::Note(_) => return Some(output),
        Output::Halt(_) | Output::Removed | Output::Stopped => return Some(output),
    }
    None
}

pub fn initial_member(id: u64) -> Member {
    let member = Member::initial(&format!("m{id}"), vec![format!("http://m{id}:2380")], "token");
    Member { id: MemberId(id), client_urls: vec![format!("http://m{id}:2379")], ..member }
}

/// The default settings of the member that [`initial_member`] describes.
pub fn config(id: u64) -> Config {
    let Member { name, client_urls, .. } = initial_member(id);
    Config {
        id: MemberId(id),
        name,
        client_urls,
        cluster_version: "3.6.0".into(),
        heartbeat_ms: limits::HEARTBEAT_MS,
        election_ms: limits::ELECTION_MS,
        request_bytes_max: limits::REQUEST_BYTES_MAX,
        limits: Limits::DEFAULT,
        watch_progress_ms: limits::WATCH_PROGRESS_MS,
        lease_checkpoint_ms: None,
        strict_reconfig_check: true,
        pre_vote: true,
        learners_max: 1,
        seed: id,
    }
}

pub fn put(key: Bytes, value: Bytes) -> Command {
    Command::Put(Put { key, value, lease: LeaseId(0), previous: false, ignore_value: false, ignore_lease: false })
}

pub fn proposal_of(ticket: u64, command: Command) -> Input {
    let command = command.encode();
    Input::Propose(Proposal { ticket: Ticket(ticket), trace: TraceId(0), caller: Caller::default(), command })
}

/// A request for a conf change, made at a member that has long been connected to the members in `connected`.
pub fn conf_change(ticket: u64, change: ConfChange, connected: &[u64]) -> Input {
    let connected: Vec<_> = connected.iter().copied().map(MemberId).collect();
    let peers = Peers { healthy: connected.clone(), connected };
    Input::ConfChange { ticket: Ticket(ticket), trace: TraceId(0), change, peers }
}
