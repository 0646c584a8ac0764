//! Wraps raft-rs's `Raft` as a value that can be cloned and saved. raft-rs's own `RawNode` allows neither.
//!
//! raft-rs's `Raft` has private fields. It can still be rebuilt, because with the settings used here each private field
//! is constant, can be derived from other fields, or can be set.
mod images;

use std::{
    mem::take,
    ops::{Deref, DerefMut},
};

use bytes::Bytes;
use raft::{
    Config, NO_LIMIT, Progress, Raft, ReadState, StateRole,
    eraftpb::{ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata},
    raw_node::is_local_msg,
};

use super::{conf_state, log::Log};
use crate::{
    image,
    image::{Image, ImageError, Reader, Writer},
    limits::Limits,
    types::MemberId,
};

/// The upper bound for two settings in a loaded image: the election timeout in ticks, and the number of appends in
/// flight. No flag allows more. The bound keeps a damaged image from causing a huge allocation.
const SETTING_MAX: usize = 1 << 16;

pub struct Algorithm(Raft<Log>);

#[derive(Clone, Copy)]
pub struct Settings {
    id: u64,
    /// The election timeout, in ticks.
    election_timeout: usize,
    append_bytes_max: u64,
    appends_in_flight_max: usize,
    pre_vote: bool,
}

image!(Settings { id, election_timeout, append_bytes_max, appends_in_flight_max } since 3 { pre_vote: true });

impl Settings {
    pub fn new(id: MemberId, election_timeout: usize, pre_vote: bool, limits: &Limits) -> Settings {
        let Limits { append_bytes_max, appends_in_flight_max, .. } = *limits;
        Settings { id: id.0, election_timeout, append_bytes_max, appends_in_flight_max, pre_vote }
    }

    fn start(self, log: Log) -> raft::Result<Raft<Log>> {
        let config = Config {
            id: self.id,
            applied: log.applied.0,
            election_tick: self.election_timeout,
            heartbeat_tick: 1,
            pre_vote: self.pre_vote,
            check_quorum: true,
            max_size_per_msg: self.append_bytes_max,
            max_inflight_msgs: self.appends_in_flight_max,
            // Turn off raft-rs's limit on uncommitted bytes, because raft-rs would drop the proposals that exceed it.
            // `proposals.rs` enforces the limit instead.
            max_uncommitted_size: NO_LIMIT,
            ..Config::default()
        };
        Raft::new(&config, log, &slog::Logger::root(slog::Discard, slog::o!()))
    }
}

impl Algorithm {
    pub fn new(settings: Settings, log: Log) -> Algorithm {
        Algorithm(settings.start(log).expect("a recovered log is a valid start"))
    }

    /// Hands raft-rs a local message about `member`, for example to report the member as unreachable or to transfer
    /// leadership to it.
    pub fn tell(&mut self, kind: MessageType, member: MemberId) {
        // An error means that the current role does not need the message.
        let _ = self.0.step(Message { msg_type: kind, from: member.0, ..Message::default() });
    }

    /// Hands raft-rs a peer's message. Drops local message types, which no peer may send, and responses from unknown
    /// members.
    pub fn receive(&mut self, message: Message) {
        use MessageType::{MsgAppendResponse, MsgHeartbeatResponse, MsgRequestPreVoteResponse, MsgRequestVoteResponse};
        let responses = [MsgAppendResponse, MsgHeartbeatResponse, MsgRequestPreVoteResponse, MsgRequestVoteResponse];
        let is_stray = responses.contains(&message.msg_type) && self.0.prs().get(message.from).is_none();
        if !is_stray && !is_local_msg(message.msg_type) {
            let _ = self.0.step(message); // An error means that raft-rs ignores the message.
        }
    }

    /// Whether raft-rs has output pending: messages to send, state to write to disk, or confirmed reads.
    pub fn has_news(&self) -> bool {
        let (log, written) = (&self.0.raft_log, &self.0.store().hard_state);
        !self.0.msgs.is_empty()
            || !self.0.read_states.is_empty()
            || !log.unstable.entries.is_empty()
            || log.unstable.snapshot.is_some()
            || (self.0.term, self.0.vote, log.committed) != (written.term, written.vote, written.commit)
    }

    pub fn take_messages(&mut self) -> Vec<Message> {
        by_receiver(take(&mut self.0.msgs))
    }

    /// Takes from raft-rs the new snapshot and the new entries that are not in the [`Log`] yet. The caller must add
    /// them to the log before it calls raft-rs again.
    pub fn take_unstable(&mut self) -> (Option<SnapshotMetadata>, Vec<Entry>) {
        let unstable = &mut self.0.raft_log.unstable;
        unstable.offset += unstable.entries.len() as u64;
        unstable.entries_size = 0;
        (unstable.snapshot.take().map(|mut snapshot| snapshot.take_metadata()), take(&mut unstable.entries))
    }
}

/// Sorts messages by receiver, so that their order is deterministic. raft-rs produces them in the iteration order of a
/// hash map, and that order may differ between a replica and its clone.
fn by_receiver(mut messages: Vec<Message>) -> Vec<Message> {
    messages.sort_by_key(|message| message.to);
    messages
}

impl Deref for Algorithm {
    type Target = Raft<Log>;

    fn deref(&self) -> &Raft<Log> {
        &self.0
    }
}

impl DerefMut for Algorithm {
    fn deref_mut(&mut self) -> &mut Raft<Log> {
        &mut self.0
    }
}

/// All the state that can change in a `Raft`. Lists are sorted.
struct State {
    settings: Settings,
    configuration: ConfState,
    log: Log,
    committed: u64,
    persisted: u64,
    applied: u64,
    unstable_snapshot: Option<Snapshot>,
    unstable_entries: Vec<Entry>,
    unstable_bytes: usize,
    unstable_from: u64,
    term: u64,
    vote: u64,
    role: StateRole,
    leader: u64,
    transferee: Option<u64>,
    last_conf_change: u64,
    ticks_elapsed: usize,
    timeout: usize,
    votes: Vec<(u64, bool)>,
    progress: Vec<(u64, Progress)>,
    messages: Vec<Message>,
    /// One `(request, (read index, members))` per pending read index request. `members` holds the ids of the members
    /// that have confirmed the leader so far.
    unconfirmed_reads: Vec<(Message, (u64, Vec<u64>))>,
    confirmed_reads: Vec<(u64, Bytes)>,
}

image!(State {
    settings,
    configuration,
    log,
    committed,
    persisted,
    applied,
    unstable_snapshot,
    unstable_entries,
    unstable_bytes,
    unstable_from,
    term,
    vote,
    role,
    leader,
    transferee,
    last_conf_change,
    ticks_elapsed,
    timeout,
    votes,
    progress,
    messages,
    unconfirmed_reads,
    confirmed_reads,
});

fn sorted<T>(items: impl Iterator<Item = T>, id: impl Fn(&T) -> u64) -> Vec<T> {
    let mut items: Vec<_> = items.collect();
    items.sort_by_key(id);
    items
}

impl State {
    fn of(raft: &Raft<Log>) -> State {
        let log = &raft.raft_log;
        let reads = raft.read_only.read_index_queue.iter().map(|context| &raft.read_only.pending_read_index[context]);
        let reads = reads.map(|read| (read.req.clone(), (read.index, sorted(read.acks.iter().copied(), |id| *id))));
        State {
            settings: Settings {
                id: raft.id,
                election_timeout: raft.election_timeout(),
                append_bytes_max: raft.max_msg_size,
                appends_in_flight_max: raft.max_inflight,
                pre_vote: raft.pre_vote,
            },
            configuration: conf_state::of(&conf_state::configuration(&raft.prs().conf().to_conf_state())),
            log: log.store.clone(),
            committed: log.committed,
            persisted: log.persisted,
            applied: log.applied,
            unstable_snapshot: log.unstable.snapshot.clone(),
            unstable_entries: log.unstable.entries.clone(),
            unstable_bytes: log.unstable.entries_size,
            unstable_from: log.unstable.offset,
            term: raft.term,
            vote: raft.vote,
            role: raft.state,
            leader: raft.leader_id,
            transferee: raft.lead_transferee,
            last_conf_change: raft.pending_conf_index,
            ticks_elapsed: raft.election_elapsed,
            timeout: raft.randomized_election_timeout(),
            votes: sorted(raft.prs().votes().iter().map(|(id, vote)| (*id, *vote)), |(id, _)| *id),
            progress: sorted(raft.prs().iter().map(|(id, progress)| (*id, progress.clone())), |(id, _)| *id),
            messages: by_receiver(raft.msgs.clone()),
            unconfirmed_reads: reads.collect(),
            confirmed_reads: raft
                .read_states
                .iter()
                .map(|read| (read.index, read.request_ctx.clone().into()))
                .collect(),
        }
    }

    /// Rebuilds the `Raft`. Returns `None` if no `Raft` can have this state.
    fn restore(self) -> Option<Raft<Log>> {
        let Settings { id, election_timeout, appends_in_flight_max, .. } = self.settings;
        let is_bounded = election_timeout.max(appends_in_flight_max) <= SETTING_MAX;
        let configuration = conf_state::configuration(&self.configuration);
        let ids = sorted(configuration.voters.iter().chain(&configuration.learners).map(|id| id.0), |id| *id);
        let has_members = ids.is_sorted_by(|one, next| one < next) && ids.first() != Some(&0);
        if !is_bounded || !has_members || !(election_timeout..2 * election_timeout).contains(&self.timeout) {
            return None;
        }
        let mut empty = Log::default();
        empty.conf_state = conf_state::of(&configuration);
        let mut raft = self.settings.start(empty).ok()?;
        let log = &mut raft.raft_log;
        log.store = self.log;
        log.committed = self.committed;
        log.persisted = self.persisted;
        log.applied = self.applied;
        log.unstable.snapshot = self.unstable_snapshot;
        log.unstable.entries = self.unstable_entries;
        log.unstable.entries_size = self.unstable_bytes;
        log.unstable.offset = self.unstable_from;
        raft.term = self.term;
        raft.vote = self.vote;
        raft.state = self.role;
        raft.leader_id = self.leader;
        raft.lead_transferee = self.transferee;
        raft.pending_conf_index = self.last_conf_change;
        raft.election_elapsed = self.ticks_elapsed;
        raft.set_randomized_election_timeout(self.timeout);
        self.votes.into_iter().for_each(|(id, vote)| raft.mut_prs().record_vote(id, vote));
        for (id, progress) in self.progress {
            *raft.mut_prs().get_mut(id)? = progress;
        }
        raft.msgs = self.messages;
        for (request, (index, confirmations)) in self.unconfirmed_reads {
            let context = request.entries.first()?.data.clone();
            raft.read_only.add_request(index, request, id);
            raft.read_only.pending_read_index.get_mut(&context[..])?.acks.extend(confirmations);
        }
        let reads = self.confirmed_reads.into_iter();
        raft.read_states = reads.map(|(index, context)| ReadState { index, request_ctx: context.into() }).collect();
        Some(raft)
    }
}

impl Clone for Algorithm {
    fn clone(&self) -> Algorithm {
        Algorithm(State::of(self).restore().expect("a `Raft` has this state"))
    }
}

impl Image for Algorithm {
    fn save(&self, out: &mut Writer<'_>) {
        State::of(self).save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Algorithm, ImageError> {
        bytes.load::<State>()?.restore().map(Algorithm).ok_or(ImageError("the state of raft is not valid"))
    }
}
