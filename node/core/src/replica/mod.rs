//! One member of a cluster as a value: inputs go in, outputs come out. `io.rs` has the contract.
//!
//! [`Replica::step`] passes each input to the part that decides about it:
//! - [`Consensus`] decides which entries are committed.
//! - [`StateMachine`] decides what a committed entry does.
//! - [`WatchHub`] decides which watches receive an event.
//! - [`Proposals`], [`Reads`] and `transfers.rs` keep track of the clients that wait for an answer.
//! - `shutdown.rs` decides when the run ends.
//!
//! Only `replica` creates [`Output`]s. `consensus` and `watch` return types of their own and do not depend on it.
//!
//! This module may use `consensus`, `format`, `lease`, `long_work`, `state_machine`, `watch` and the basic types.
mod apply;
mod conf_change_entry;
mod conf_changes;
mod invariants;
mod io;
mod leases;
mod long_commands;
mod proposals;
mod reads;
mod shutdown;
mod start;
pub mod test_driver;
mod transfers;

use std::collections::VecDeque;

use raft::eraftpb::Entry;

pub use self::{
    apply::apply_recovered,
    io::{Answer, Halt, Input, LeaseRequest, Output, Peers, Proposal, Status, Work},
    start::members::{LogStart, MembersError, SnapshotFileError},
    start::{Config, Recovered, bootstrap_log},
};
use self::{
    conf_changes::AppliedConfChange, leases::LeaseLeader, long_commands::Previews, proposals::Proposals, reads::Reads,
    shutdown::Shutdown, transfers::PendingTransfer,
};
use crate::{
    consensus::{Consensus, Effect, Message, ReadyWork, Start, Timing},
    error::RequestError,
    event::{MessageKind, NodeEvent, Role},
    image,
    image::image_by,
    limits,
    long_work::LeaderQueue,
    rare::{self, Rare},
    state_machine::{
        StateMachine, WriteCounts,
        command::{Command, Header},
    },
    types::{Index, MemberId, Millis, PersistId, RequestId, Term, Ticket},
    watch::{WatchHub, WatchUpdate},
};
pub use crate::{
    consensus::{Persist, SnapshotRecord},
    long_work::{AppliedLongCommand, LongCommand, PreviewedLongCommand},
    state_machine::Snapshot,
};

/// The work of removing an obsolete record, in the unit of `long_work/estimate.rs`.
const OBSOLETE_WORK: usize = 4;

#[derive(Clone)]
pub struct Replica {
    config: Config,
    consensus: Consensus,
    state_machine: StateMachine,
    watch_hub: WatchHub,
    proposals: Proposals,
    reads: Reads,
    lease_leader: LeaseLeader,
    transfers: Vec<PendingTransfer>,
    applied_conf_changes: Vec<AppliedConfChange>,
    /// While another thread applies a batch of commands, this holds the log index of the last command in the batch.
    long_command: Option<Index>,
    previews: Previews,
    leader_queue: LeaderQueue,
    shutdown: Shutdown,
    /// The counts of the writes that this member has applied since it started.
    written: WriteCounts,
    /// One `(batch, snapshot)` per received snapshot. The snapshot replaces the state machine once that batch of disk
    /// writes is durable.
    received_snapshots: VecDeque<(PersistId, Snapshot)>,
    /// The number of ticks since this member started.
    ticks: u64,
    /// The last leader that was known.
    leader: Option<MemberId>,
    /// The tick at which `leader` became known.
    leader_since: u64,
    /// The tick at which this member last published its attributes or the cluster version.
    published_at: Option<u64>,
    /// The time at which periodic progress notifications for watches were last due.
    last_progress: Millis,
    /// Whether the last step reached its limit of raft readies, and left the remaining ones to the next step.
    has_readies: bool,
    /// Whether the replica has given its last output. It must not be stepped again.
    has_ended: bool,
    buffers: Buffers,
}

image!(Replica {
    config,
    consensus,
    state_machine,
    watch_hub,
    proposals,
    reads,
    lease_leader,
    transfers,
    applied_conf_changes,
    long_command,
    previews,
    leader_queue,
    shutdown,
    written,
    received_snapshots,
    ticks,
    leader,
    leader_since,
    published_at,
    last_progress,
    has_readies,
    has_ended,
    buffers,
});

/// Reusable buffers for the results of `consensus` and `watch_hub`. They are empty between steps.
#[derive(Clone, Default)]
struct Buffers {
    effects: Vec<Effect>,
    watch_updates: Vec<WatchUpdate>,
}

image_by!(for Buffers, |_, _out| (), |_bytes| Ok(Buffers::default()));

impl Replica {
    pub fn new(config: Config, recovered: Recovered) -> Replica {
        let timing = Timing {
            tick_ms: config.heartbeat_ms,
            election: config.election_ticks() as usize,
            pre_vote: config.pre_vote,
            seed: config.seed,
            limits: config.limits,
        };
        let Recovered { hard_state: state, before, entries, snapshot: Snapshot(mut state_machine) } = recovered;
        state_machine.leases.set_ttl_min(config.lease_ttl_min());
        let applied = (state_machine.applied(), state_machine.applied_term());
        let configuration = state_machine.membership.configuration();
        let removed = state_machine.membership.is_removed(config.id);
        // The first tick may come at once, so it takes two to wait for a whole heartbeat interval.
        let retry_ticks = (config.limits.read_retry_ms / config.heartbeat_ms).max(2);
        let start = Start { state, before, entries, applied, configuration, removed };
        Replica {
            consensus: Consensus::new(config.id, &timing, start),
            state_machine: *state_machine,
            watch_hub: WatchHub::new(config.limits),
            proposals: Proposals::new(config.id, config.seed, config.limits),
            reads: Reads::new(config.id, config.seed, retry_ticks, config.limits.pending_reads_max),
            lease_leader: LeaseLeader::new(&config),
            transfers: Vec::new(),
            applied_conf_changes: Vec::new(),
            long_command: None,
            previews: Previews::default(),
            leader_queue: LeaderQueue::default(),
            shutdown: Shutdown::new(removed),
            written: WriteCounts::default(),
            received_snapshots: VecDeque::new(),
            ticks: 0,
            leader: None,
            leader_since: 0,
            published_at: None,
            last_progress: Millis(0),
            has_readies: false,
            has_ended: false,
            buffers: Buffers::default(),
            config,
        }
    }

    /// Handles one input and appends what the driver must do to `out`. `io.rs` says in which order to call this.
    ///
    /// # Panics
    /// Panics if an earlier step gave [`Output::Halt`], [`Output::Removed`] or [`Output::Stopped`], and if a bug has
    /// broken one of the invariants in `invariants.rs`.
    pub fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        assert!(!self.has_ended, "a replica that has ended must not be stepped");
        match input {
            Input::Tick { now } => self.tick(now, out),
            Input::Message(message) => self.message(message, out),
            Input::Snapshot { message, snapshot } => self.snapshot(message, snapshot, out),
            Input::SnapshotSent { to, delivered } => {
                out.push(Output::Note(NodeEvent::SnapshotReported { to, delivered }));
                self.consensus.report_snapshot(to, delivered);
            }
            Input::Unreachable(member) => self.consensus.report_unreachable(member),
            Input::Propose(proposal) => self.propose(proposal, out),
            Input::ConfChange { ticket, trace, change, peers } => {
                self.propose_conf_change(ticket, trace, change, &peers, out);
            }
            Input::Transfer { ticket, to } => self.transfer_leadership(ticket, to, out),
            Input::Read { ticket } => self.reads.add(ticket, self.ticks + self.config.request_ticks(), out),
            Input::Persisted(id) => self.persisted(id, out),
            Input::Previewed(done) => self.long_command_previewed(done, out),
            Input::Applied(done) => self.long_command_applied(done, out),
            Input::Lease(request) => self.lease_request(request, out),
            Input::Watch { stream, mut request } => {
                self.frontier().adjust_request(&mut request);
                self.watch_hub.handle(stream, request, &self.state_machine.store, &mut self.buffers.watch_updates);
                self.emit_watch_updates(out);
            }
            Input::InboxEmpty => self.inbox_empty(out),
            Input::Stop => self.shutdown.request_stop(self.ticks + 2 * self.config.election_ticks()),
        }
        self.check_invariants();
    }

    /// The state machine as of the last step. Clone it to read from it later.
    pub fn state_machine(&self) -> &StateMachine {
        &self.state_machine
    }

    /// The entry after `index`, if it is committed and still in the log.
    pub fn committed_after(&self, index: Index) -> Option<Entry> {
        self.consensus.next_committed(index)
    }

    /// The term and the commit index, which are cheaper to get than the whole [`Replica::status`].
    pub(crate) fn term_and_commit(&self) -> (Term, Index) {
        (self.consensus.term(), self.consensus.committed())
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Describes the replica's current state with the events `Recovered` and `RoleChanged`, as if the member had just
    /// started in that state.
    pub fn introduce(&self) -> [NodeEvent; 2] {
        let (hard_state, before, entries) = self.consensus.log();
        let snapshot = Snapshot(Box::new(self.state_machine.clone()));
        let Status { term, leader, .. } = self.status();
        let role = NodeEvent::RoleChanged { role: self.consensus.role(), term, leader };
        [Recovered { hard_state, before, entries, snapshot }.event(), role]
    }

    pub fn status(&self) -> Status {
        let frontier = self.frontier();
        Status {
            term: self.consensus.term(),
            leader: self.consensus.leader(),
            committed: self.consensus.committed(),
            applied: frontier.index,
            revision: frontier.revision,
            cleaned: self.state_machine.store.cleaned(),
            bytes: frontier.bytes,
            watches: self.watch_hub.count(),
            written: self.written,
            is_learner: self.state_machine.membership.get(self.config.id).is_some_and(|own| own.is_learner),
            conf_changes_are_durable: self.consensus.conf_changes_are_durable(),
            is_removal_unconfirmed: self.consensus.is_removal_unconfirmed(),
        }
    }

    /// See [`WatchHub::count_slow`].
    pub fn slow_watches(&self) -> usize {
        self.watch_hub.count_slow(&self.state_machine.store)
    }

    /// The work that the last step left for the next one, to keep steps short. If this returns `Some`, step with
    /// [`Input::InboxEmpty`] again even if there are no new events.
    pub fn unfinished(&self) -> Option<Work> {
        if self.has_ended {
            None
        } else if self.has_readies
            || self.can_apply()
            || self.can_preview()
            || self.can_propose()
            || self.leader_queue.can_append(&self.consensus, self.ticks)
        {
            Some(Work::Entries)
        } else {
            let store = &self.state_machine.store;
            let can_clean = self.long_command.is_none() && store.has_obsolete();
            (can_clean || self.lease_leader.has_work() || self.watch_hub.has_work(store)).then_some(Work::Background)
        }
    }

    fn can_propose(&self) -> bool {
        self.proposals.has_queued() && self.consensus.can_propose()
    }

    fn tick(&mut self, now: Millis, out: &mut Vec<Output>) {
        self.ticks += 1;
        self.consensus.tick(&mut self.buffers.effects);
        self.emit_effects(out);
        let failover = 2 * self.config.election_ticks();
        for (ticket, request, error) in self.proposals.expire(self.ticks, self.leader_since, failover) {
            self.reject(ticket, request, error, out);
        }
        for (ticket, request) in self.proposals.take_lost(self.ticks, self.ticks + self.config.request_ticks()) {
            self.reject(ticket, request, RequestError::TimeoutLeaderFailed, out);
        }
        self.reads.expire(self.ticks, out);
        self.tick_leases(now, out);
        if now.0 >= self.last_progress.0 + self.config.watch_progress_ms {
            self.last_progress = now;
            self.watch_hub.begin_progress_round();
        }
    }

    fn message(&mut self, mut message: Message, out: &mut Vec<Output>) {
        // Ignore messages from a removed member, which may not know of its removal yet.
        if self.state_machine.membership.is_removed(message.from()) {
            return;
        }
        for entry in message.0.entries.iter_mut() {
            conf_change_entry::add_missing_limit(entry, self.config.learners_max);
        }
        if message.kind() == MessageKind::Propose {
            self.pass_forwarded(self.consensus.forwarded_entries(message));
        } else if let Err(lost) = self.consensus.step(message) {
            self.halt(lost.into(), out);
        }
    }

    /// Handles a snapshot from the leader. It replaces the state machine once the batch with its record is durable.
    fn snapshot(&mut self, message: Message, snapshot: Snapshot, out: &mut Vec<Output>) {
        let (from, index) = (message.from(), snapshot.0.applied());
        out.push(Output::Note(NodeEvent::SnapshotReceived { from, index }));
        // Start the disk writes for earlier inputs first, so that the snapshot's record comes after them in the WAL.
        self.process_readies(out);
        let matches = message.is_snapshot_of(index, snapshot.0.applied_term(), &snapshot.0.membership.configuration());
        let is_acceptable = matches && !self.state_machine.membership.is_removed(from);
        if is_acceptable && self.consensus.step_snapshot(message) {
            self.process_readies(out);
            let batch = self.consensus.snapshot_batch().expect("the ready has written the snapshot's record");
            self.received_snapshots.push_back((batch, snapshot));
        } else {
            rare::reached(Rare::SnapshotObsolete);
            out.push(Output::DropSnapshot { index });
        }
    }

    fn persisted(&mut self, id: PersistId, out: &mut Vec<Output>) {
        self.consensus.persisted(id, &mut self.buffers.effects);
        self.emit_effects(out);
        while let Some((_, snapshot)) = self.received_snapshots.pop_front_if(|(batch, _)| *batch <= id) {
            self.install(snapshot, out);
        }
    }

    fn propose(&mut self, proposal: Proposal, out: &mut Vec<Output>) {
        let Proposal { ticket, trace, caller, command } = proposal;
        let request = self.proposals.next_id();
        out.push(Output::Note(NodeEvent::Proposed { trace, request }));
        let data = command.with_header(Header { request, caller });
        if data.len() > self.config.request_bytes_max {
            self.reject(ticket, request, RequestError::RequestTooLarge, out);
        } else if self.proposals.is_full() {
            self.reject(ticket, request, RequestError::TooManyRequests, out);
        } else if self.consensus.log_bytes() > self.config.limits.log_bytes_max {
            rare::reached(Rare::LogFull);
            self.reject(ticket, request, RequestError::TooManyRequests, out);
        } else {
            let deadline = self.ticks + self.config.request_ticks();
            self.proposals.await_command(request, ticket, self.ticks, deadline);
            self.proposals.enqueue(request, Entry { data, ..Entry::default() });
        }
    }

    /// Does the work that the preceding inputs have queued up: proposes, writes and applies entries, and serves reads
    /// and watches.
    fn inbox_empty(&mut self, out: &mut Vec<Output>) {
        self.transfer_before_stop();
        self.propose_own(out);
        self.process_readies(out);
        self.apply_committed(out);
        if self.has_ended {
            return;
        }
        self.preview_committed(out);
        self.leader_queue.note_applied(&self.consensus, self.state_machine.applied(), self.ticks);
        // Process readies again, because applying a conf change may have given raft new work.
        self.process_readies(out);
        self.note_leader(out);
        let can_read = self.can_read_index() && self.is_published();
        if let Some(round) = self.reads.next_round(self.ticks, can_read) {
            self.consensus.read_index(round);
            // Process readies again, because a sole voter confirms the read index immediately.
            self.process_readies(out);
        }
        self.reads.serve(self.frontier().index, out);
        self.answer_applied_lease_requests(out);
        self.watch_hub.catch_up(&self.state_machine.store, &mut self.buffers.watch_updates);
        self.emit_watch_updates(out);
        // Skip this during a long command, because its result replaces the store and the work would be lost.
        if self.long_command.is_none() {
            self.state_machine.store.remove_obsolete(self.config.limits.step_work_max.div_ceil(OBSOLETE_WORK));
        }
        self.compact_log(out);
        self.answer_conf_changes(out);
        self.answer_transfers(out);
        self.end_if_due(out);
    }

    /// Proposes this member's own commands, such as lease revocations, and the queued requests of its clients.
    fn propose_own(&mut self, out: &mut Vec<Output>) {
        self.publish_attributes();
        // Handle leases before the clients' requests, which could leave no room in the log.
        self.lead_leases(out);
        self.leader_queue.release(&mut self.consensus, self.ticks, self.config.heartbeat_ms);
        if self.can_propose() {
            let bytes_max = self.config.limits.append_bytes_max as usize;
            let entries = self.proposals.take_queued(self.consensus.term(), bytes_max);
            self.pass_own(entries);
        }
    }

    /// Processes the readies of consensus, up to a limit. The first one is always processed, so all writes that raft
    /// needed before this call have been started when it returns.
    fn process_readies(&mut self, out: &mut Vec<Output>) {
        for _ in 0..limits::READIES_MAX {
            let was_congested = self.consensus.is_congested();
            let ready = self.consensus.next_ready(&mut self.buffers.effects);
            self.emit_effects(out);
            let Some(ReadyWork { reads, snapshots }) = ready else {
                self.has_readies = false;
                return;
            };
            for message in snapshots {
                let (to, index) = (message.to(), self.state_machine.applied());
                assert_eq!(message.snapshot_position(), Some((index, self.state_machine.applied_term())));
                out.push(Output::Note(NodeEvent::SnapshotSent { to, index }));
                out.push(Output::SendSnapshot { message, snapshot: Snapshot(Box::new(self.state_machine.clone())) });
            }
            for (round, index) in reads {
                self.reads.confirm(round, index, self.consensus.term(), out);
                self.leadership_confirmed(round, out);
            }
            // This ready has made room in a congested log, so propose this member's own entries now, before the next
            // ready fills the room with forwarded proposals. If followers forward a lot, this is the leader's only
            // chance to revoke expired leases and to propose for its own clients.
            if was_congested && self.consensus.can_propose() {
                self.propose_own(out);
            }
        }
        self.has_readies = true;
    }

    fn compact_log(&mut self, out: &mut Vec<Output>) {
        let share = self.state_machine.store.bytes() / limits::LOG_TAIL_SNAPSHOT_DIVISOR;
        let tail = self.config.limits.log_tail_bytes.min(share.max(limits::LOG_TAIL_BYTES_MIN));
        if let Some(before) = self.consensus.compact_log(tail, tail * limits::LOG_TAIL_LEADER_FACTOR) {
            out.push(Output::Note(NodeEvent::LogCompacted { before }));
        }
    }

    fn can_read_index(&self) -> bool {
        match self.consensus.role() {
            Role::Leader => self.consensus.committed_in_term(),
            _ => self.consensus.leader().is_some(),
        }
    }

    /// Records a change of leader, if there was one. Reads that wait for the old leader's confirmation are rejected,
    /// because the new leader may not know of them.
    fn note_leader(&mut self, out: &mut Vec<Output>) {
        let leader = self.consensus.leader();
        if leader.is_some() && leader != self.leader {
            if self.leader.is_some() {
                self.reads.leader_changed(out);
            }
            (self.leader, self.leader_since) = (leader, self.ticks);
        }
    }

    /// Proposes this member's name and client URLs, and retries once per election timeout until they are applied. If
    /// the cluster has no version yet, a leader also proposes the cluster version.
    fn publish_attributes(&mut self) {
        let is_due = self.published_at.is_none_or(|at| self.ticks >= at + self.config.election_ticks());
        // A new leader waits until it can propose its attributes and the cluster version together. If it proposed only
        // its attributes now, a new cluster would get its version a second later.
        if !is_due || !self.consensus.can_propose() || !self.can_read_index() {
            return;
        }
        if self.state_machine.membership.get(self.config.id).is_none() {
            return;
        }
        let mut missing: Vec<_> = self.unpublished_attributes().into_iter().collect();
        if self.state_machine.cluster_version.is_none() && self.consensus.committed_in_term() {
            missing.push(Command::ClusterVersion { version: self.config.cluster_version.clone() });
        }
        if missing.is_empty() {
            return;
        }
        self.published_at = Some(self.ticks);
        for command in missing {
            let request = self.proposals.next_id();
            self.proposals
                .enqueue(request, Entry { data: command.encode().with_header(request.into()), ..Entry::default() });
        }
    }

    /// Whether the membership has this member's current name and client URLs. etcd answers no client before this is
    /// true. For a joining member it is false until the member has applied the conf change that adds it.
    fn is_published(&self) -> bool {
        let (membership, id) = (&self.state_machine.membership, self.config.id);
        (membership.get(id).is_some() || membership.is_removed(id)) && self.unpublished_attributes().is_none()
    }

    /// The command that publishes this member's name and client URLs, if the state machine does not have them yet.
    fn unpublished_attributes(&self) -> Option<Command> {
        let Config { id, name, client_urls, .. } = &self.config;
        let own = self.state_machine.membership.get(*id)?;
        let is_published = own.name == *name && own.client_urls == *client_urls;
        (!is_published).then(|| Command::MemberAttributes {
            member: *id,
            name: name.clone(),
            client_urls: client_urls.clone(),
        })
    }

    fn emit_effects(&mut self, out: &mut Vec<Output>) {
        out.extend(self.buffers.effects.drain(..).map(Output::from));
        // Give memory back after a burst.
        self.buffers.effects.shrink_to(limits::STEP_WORK_MAX);
    }

    fn emit_watch_updates(&mut self, out: &mut Vec<Output>) {
        let frontier = self.frontier();
        let updates = self.buffers.watch_updates.drain(..).filter_map(|update| frontier.adjust_update(update));
        out.extend(updates.map(Output::Notify));
    }

    fn reject(&self, ticket: Ticket, request: RequestId, error: RequestError, out: &mut Vec<Output>) {
        out.push(Output::Note(NodeEvent::Rejected { request, definite: error.is_definite() }));
        let (revision, term) = (self.state_machine.store.revision(), self.consensus.term());
        out.push(Output::Respond { ticket, answer: Answer { result: Err(error), revision, term } });
    }

    fn reject_all(&mut self, out: &mut Vec<Output>) {
        for (ticket, request) in self.proposals.take_all() {
            self.reject(ticket, request, RequestError::Stopped, out);
        }
        self.reject_transfers(RequestError::Stopped, out);
        self.stop_leading_leases(RequestError::Stopped, out);
        self.reads.reject_all(RequestError::Stopped, out);
    }

    fn halt(&mut self, halt: Halt, out: &mut Vec<Output>) {
        self.reject_all(out);
        out.push(Output::Halt(halt));
        self.has_ended = true;
    }
}

impl From<Effect> for Output {
    fn from(effect: Effect) -> Output {
        match effect {
            Effect::Send(message) => Output::Send(message),
            Effect::Persist(batch) => Output::Persist(batch),
            Effect::Note(event) => Output::Note(event),
        }
    }
}

#[cfg(test)]
mod tests;
