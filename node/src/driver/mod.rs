//! The driver: the one task that owns the replica.
//!
//! In each iteration of its event loop, the driver passes inputs to the replica for up to two milliseconds, and starts
//! the outputs of each at once, in order. It knows nothing of raft: the replica decides which output must wait for
//! which.
//!
//! The WAL is written off the event loop. While one write is under way the next batches are collected, so that one
//! fsync covers many.
//!
//! This module may use `error`, `long_work`, `metrics`, `peers`, `runtime`, `shared` and `storage`.
pub mod flight_recorder;
mod step;
mod views;

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use detcd_core::{
    event::{MessageKind, NodeEvent},
    rare::{self, Rare},
    replica::{Answer, Input, LeaseRequest, LongCommand, Output, Persist, Proposal, Snapshot, Work},
    state_machine::auth::Auth,
    types::{Millis, PersistId, StreamId, Ticket},
};
use tokio::sync::oneshot;

pub use self::step::Step;
use self::views::Views;
use crate::{
    error::{ExitReason, Failure},
    long_work::{background, fair_queue::Place, poll_again},
    metrics::Metrics,
    peers::Peers,
    runtime::host::{BoxFuture, Computation, Host, Sleep},
    shared::{
        inbox::{DriverInput, Handle, Newest, Reply},
        watch_queue::WatchQueue,
    },
    storage::{
        Storage, WriteResult,
        checkpoint::{Checkpoints, Writes},
    },
};

/// An iteration of the driver's loop stops taking inputs after this time. Other tasks run before it handles the rest.
const INPUTS_TIME: Duration = Duration::from_millis(2);
/// The clock is read once per this many inputs.
const INPUTS_PER_CLOCK_READ: usize = 2;
/// Once a WAL write has this many bytes of entries, no further batch joins it. Encoding them takes about a millisecond.
/// An iteration also stops taking inputs after this many bytes of entries from peers.
const WRITE_BYTES: usize = 1 << 20;
/// The cost, in bytes, that [`Handle::watch_fair_queue`] charges for one background step of the replica (a step that no
/// call waits for). Such a step and its events fill about half a round of that queue.
const WATCH_STEP_BYTES: usize = 16 << 10;

/// The interval between two counts of the watches that lag behind. A count looks at every stream.
const WATCH_COUNT_MS: u64 = 1_000;

/// The time that a removed member keeps running, so that its last answers reach the clients before the process ends.
const ANSWER_GRACE: Duration = Duration::from_millis(100);

enum Waiter {
    Proposal(oneshot::Sender<Answer>),
    Read(Reply<Newest>),
}

/// A write under way. It owns the storage and returns it with the result.
type Writing = BoxFuture<'static, (Storage, Result<WriteResult, Failure>)>;

pub struct Driver {
    replica: Box<dyn Step>,
    host: Host,
    handle: Handle,
    peers: Peers,
    metrics: Arc<Metrics>,
    /// The storage, or `None` while `writing` owns it.
    storage: Option<Storage>,
    /// The number of bytes of log that a restart would read, as of the last completed write.
    log_bytes: u64,
    checkpoints: Checkpoints,
    writing: Option<Writing>,
    /// The newest batch of the write in progress for which the replica has requested an fsync.
    writing_until: Option<PersistId>,
    /// Batches for the next write.
    unwritten: Vec<Persist>,
    waiters: BTreeMap<Ticket, Waiter>,
    last_ticket: u64,
    streams: BTreeMap<StreamId, Arc<WatchQueue>>,
    watches_counted: Millis,
    views: Views,
    /// The users and roles that were last published to the handle.
    auth: Arc<Auth>,
    exit: Option<ExitReason>,
    /// Delays the exit of a removed member, see [`ANSWER_GRACE`].
    grace: Option<Sleep>,
    /// Whether the last WAL write before an orderly exit has been started. That write includes all buffered records for
    /// which no fsync was requested.
    flushed: bool,
    /// Inputs that the previous iteration took from the inbox but had no time to handle.
    inputs: VecDeque<DriverInput>,
    outputs: Vec<Output>,
    /// The driver's place in [`Handle::watch_fair_queue`].
    place: Place,
}

impl Driver {
    pub fn new(
        replica: Box<dyn Step>,
        storage: Storage,
        checkpoints: Checkpoints,
        host: Host,
        handle: Handle,
        peers: Peers,
        metrics: Arc<Metrics>,
    ) -> Driver {
        Driver {
            auth: handle.auth(),
            replica,
            host,
            handle,
            peers,
            metrics,
            log_bytes: storage.log_bytes(),
            storage: Some(storage),
            checkpoints,
            writing: None,
            writing_until: None,
            unwritten: Vec::new(),
            waiters: BTreeMap::new(),
            last_ticket: 0,
            streams: BTreeMap::new(),
            watches_counted: Millis(0),
            views: Views::default(),
            exit: None,
            grace: None,
            flushed: false,
            inputs: VecDeque::new(),
            outputs: Vec::new(),
            place: Place::default(),
        }
    }

    fn iterate(&mut self, cx: &mut Context<'_>) {
        // Inputs left over from the last iteration come first. Meanwhile the inbox fills up to its limit.
        let had_leftovers = !self.inputs.is_empty();
        if !had_leftovers {
            self.handle.drain(cx, &mut self.inputs);
        }
        let until = self.host.clock.now() + INPUTS_TIME;
        let (mut handled, mut bytes) = (0, 0);
        while bytes < WRITE_BYTES
            && let Some(input) = self.inputs.pop_front()
        {
            if let DriverInput::Message(message) = &input {
                bytes += message.data_bytes();
            }
            self.handle_input(input);
            handled += 1;
            if handled % INPUTS_PER_CLOCK_READ == 0 && self.host.clock.now() > until {
                break;
            }
        }
        if !self.inputs.is_empty() {
            rare::reached(Rare::InputsSliced);
        }
        // An iteration that began with leftovers has not drained the inbox, so it must ask to be polled again too.
        if had_leftovers || !self.inputs.is_empty() {
            poll_again::after_io(cx);
        }
        self.end_iteration();
    }

    fn step(&mut self, input: Input) {
        if self.exit.is_none() {
            // Drop the cached view, because a read that this step confirms may need a newer one.
            self.views.drop_clone();
            self.replica.step(input, &mut self.outputs);
            // Publish users and roles before the outputs, so that a client that hears of a change is also checked
            // against it.
            if !Arc::ptr_eq(&self.auth, &self.replica.state_machine().auth) {
                self.auth = self.replica.state_machine().auth.clone();
                self.handle.publish_auth(self.auth.clone());
            }
            self.views.follow(self.replica.state_machine());
            self.start_outputs();
        }
    }

    fn handle_input(&mut self, input: DriverInput) {
        match input {
            DriverInput::Tick => {
                self.peers.tick(&self.handle, self.replica.status().term);
                let now = self.now();
                self.step(Input::Tick { now });
                self.begin_checkpoint(now);
                self.count_watches(now);
            }
            DriverInput::Message(message) => {
                self.note(message.received());
                self.step(Input::Message(message));
            }
            DriverInput::Unreachable(member) => self.step(Input::Unreachable(member)),
            DriverInput::Propose { caller, command, trace, reply } => {
                let ticket = self.ticket(Waiter::Proposal(reply));
                self.step(Input::Propose(Proposal { ticket, trace, caller, command }));
            }
            DriverInput::Read { reply } => {
                let ticket = self.ticket(Waiter::Read(reply));
                self.step(Input::Read { ticket });
            }
            DriverInput::View { reply } => drop(reply.send(Ok(self.views.newest(self.replica.state_machine())))),
            DriverInput::WholeView { reply } => self.views.send_whole(self.replica.state_machine(), reply),
            DriverInput::OpenWatches { stream, updates } => {
                self.streams.insert(stream, updates);
            }
            DriverInput::Watch { stream, request } => {
                if request == detcd_core::watch::Request::Close {
                    self.streams.remove(&stream);
                }
                self.step(Input::Watch { stream, request });
            }
            DriverInput::Lease { id, renews, reply } => {
                self.metrics.lease_called(renews);
                let (ticket, received) = (self.ticket(Waiter::Proposal(reply)), self.now());
                self.step(Input::Lease(LeaseRequest { ticket, id, renews, received }));
            }
            DriverInput::ConfChange { change, trace, reply } => {
                let ticket = self.ticket(Waiter::Proposal(reply));
                let peers = self.peers.connectivity(self.host.clock.now());
                self.step(Input::ConfChange { ticket, trace, change, peers });
            }
            DriverInput::Transfer { to, reply } => {
                let ticket = self.ticket(Waiter::Proposal(reply));
                self.step(Input::Transfer { ticket, to });
            }
            DriverInput::Snapshot { message, snapshot } => self.step(Input::Snapshot { message, snapshot }),
            DriverInput::Previewed(previewed) => self.step(Input::Previewed(previewed)),
            DriverInput::Applied(applied) => self.step(Input::Applied(applied)),
            DriverInput::SnapshotSent { to, delivered } => self.step(Input::SnapshotSent { to, delivered }),
            DriverInput::Checkpoint { index, result } => {
                let now = self.now();
                if let Some(event) = self.checkpoints.written(index, result, now) {
                    self.note(event);
                }
            }
            DriverInput::Removed => self.told_removed(),
            DriverInput::Fail(failure) => {
                self.exit.get_or_insert(ExitReason::Failed(failure));
            }
            DriverInput::Stop => self.step(Input::Stop),
        }
    }

    fn count_watches(&mut self, now: Millis) {
        if now.0.abs_diff(self.watches_counted.0) >= WATCH_COUNT_MS {
            self.watches_counted = now;
            let pending_events = self.streams.values().map(|updates| updates.events()).sum();
            self.metrics.watches_counted(self.replica.slow_watches(), pending_events);
        }
    }

    fn begin_checkpoint(&mut self, now: Millis) {
        let state_machine = self.replica.state_machine();
        let status = self.replica.status();
        let backlog = status.committed.0.saturating_sub(state_machine.applied().0);
        let room = self.handle.memory.room_for_values();
        let writes = Writes { log: self.log_bytes, put: status.written.put_bytes, room };
        self.checkpoints.keep_pace(writes, state_machine.store.bytes());
        if !self.checkpoints.is_due(writes, state_machine, now) {
            return;
        }
        if backlog > self.handle.limits.checkpoint_backlog_max {
            rare::reached(Rare::CheckpointPostponed);
        } else {
            let handle = self.handle.clone();
            let done = move |index, result| handle.push(DriverInput::Checkpoint { index, result });
            let index = self.checkpoints.begin(writes, state_machine, done);
            self.note(NodeEvent::CheckpointStarted { index });
        }
    }

    /// Stops this member, because a peer reports that it was removed. Further reports have no effect.
    fn told_removed(&mut self) {
        if self.exit.is_none() {
            self.note(NodeEvent::Removed);
            self.exit_removed();
        }
    }

    fn exit_removed(&mut self) {
        if self.exit.is_none() {
            let (member, cluster) = (self.handle.member, self.handle.cluster);
            self.exit = Some(ExitReason::Failed(Failure::Removed { member, cluster }));
            // Dropping the waiters makes all pending requests fail with "server stopped".
            self.waiters.clear();
            self.grace = Some(self.host.clock.sleep(ANSWER_GRACE));
        }
    }

    fn ticket(&mut self, waiter: Waiter) -> Ticket {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.waiters.insert(ticket, waiter);
        ticket
    }

    fn note(&self, event: NodeEvent) {
        self.metrics.observe(&event);
        self.host.probe.note(event);
    }

    /// Starts every output, in order.
    fn start_outputs(&mut self) {
        let mut outputs = std::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Note(event) => self.note(event),
                Output::Send(message) => {
                    self.note(message.sent());
                    if message.kind() == MessageKind::Heartbeat {
                        self.metrics.heartbeat_sent(message.to(), message.term(), self.host.clock.now());
                    }
                    self.peers.send(&message, || self.replica.status().term);
                }
                Output::Persist(persist) => self.unwritten.push(persist),
                Output::Apply(command) => self.apply(command),
                Output::Preview(preview) => self.views.set_preview(preview),
                Output::Compacted { state_machine, previous } => {
                    self.handle.compaction_hashes.compute(&*self.host.threads, state_machine.0.store, previous);
                }
                Output::LoggedIn(login) => self.handle.issuer.simple.add(login, self.host.clock.now()),
                Output::Respond { ticket, answer } => {
                    if let Some(Waiter::Proposal(reply)) = self.waiters.remove(&ticket) {
                        let _ = reply.send(answer); // The caller may have given up.
                    }
                }
                Output::ReadReady { ticket, result } => {
                    self.metrics.read_answered(result.err());
                    if let Some(Waiter::Read(reply)) = self.waiters.remove(&ticket) {
                        let view = result.map(|()| self.views.newest(self.replica.state_machine()));
                        let _ = reply.send(view);
                    }
                }
                Output::Notify(update) => {
                    if let Some(updates) = self.streams.get(&update.stream) {
                        self.metrics.watch_updated(&update.payload);
                        updates.push(update);
                    }
                }
                Output::SendSnapshot { message, snapshot } => self.peers.send_snapshot(message, snapshot),
                Output::DropSnapshot { index } => {
                    self.metrics.snapshot_dropped();
                    self.checkpoints.drop_received(index);
                }
                Output::Discard(snapshot) => background::discard(snapshot),
                Output::Halt(halt) => self.exit = Some(ExitReason::Failed(halt.into())),
                Output::Removed => self.exit_removed(),
                Output::Stopped => self.exit = Some(ExitReason::Stopped),
            }
        }
        self.outputs = outputs;
    }

    fn apply(&self, mut command: LongCommand) {
        let handle = self.handle.clone();
        let threads = self.host.threads.clone();
        let has_preview = command.has_preview();
        let begin = move || {
            handle.push_all(command.preview().map(DriverInput::Previewed));
            threads.run(Computation::Write, Box::new(move || handle.push(DriverInput::Applied(command.apply()))));
        };
        if has_preview { self.host.threads.run(Computation::Preview, Box::new(begin)) } else { begin() }
    }

    /// Ends an iteration: tells the replica that there are no more inputs for now, so that it acts on those it has got.
    /// Then updates the peers, the metrics and the published status.
    fn end_iteration(&mut self) {
        self.step(Input::InboxEmpty);
        self.views.drop_clone();
        let status = self.replica.status();
        // `Peers` tells a removed member that it was removed, so the removal must be durable first.
        if status.conf_changes_are_durable {
            self.peers.follow(&self.replica.state_machine().membership);
        }
        self.metrics.status(&status, self.replica.state_machine(), self.waiters.len(), self.streams.len());
        self.handle.publish(status, self.replica.state_machine());
    }

    /// Drops the driver. The replica may take long to free, so another thread does that.
    pub fn discard(self) {
        background::discard(self.replica);
    }

    /// Returns whether the member was stopped or removed. It must then flush everything to disk before it exits.
    fn is_orderly_exit(&self) -> bool {
        matches!(self.exit, Some(ExitReason::Stopped | ExitReason::Failed(Failure::Removed { .. })))
    }

    fn start_writing(&mut self) {
        let is_due = match self.exit {
            None => !self.unwritten.is_empty() || self.checkpoints.has_written(),
            Some(_) => self.is_orderly_exit() && !self.flushed,
        };
        if self.writing.is_some() || !is_due {
            return;
        }
        let last = self.exit.is_some();
        self.flushed |= last;
        let mut storage = self.storage.take().expect("only a write under way takes the storage");
        // Write all batches before installing a checkpoint, because the log must have every entry that it covers.
        let takes_all = last || self.checkpoints.has_written();
        let batches = if takes_all { std::mem::take(&mut self.unwritten) } else { self.next_batches() };
        self.writing_until = batches.iter().rev().find(|batch| batch.sync).map(|batch| batch.id);
        let checkpoint = if last { None } else { self.checkpoints.take_written() };
        let stops = matches!(self.exit, Some(ExitReason::Stopped));
        let newest = stops.then(|| Snapshot(Box::new(self.replica.state_machine().clone())));
        self.writing = Some(Box::pin(async move {
            let mut result = storage.append(&batches).await;
            if last && result.is_ok() {
                result = storage.flush().await.map(|()| WriteResult::default());
            }
            if let (Some(checkpoint), Ok(wrote)) = (checkpoint, &mut result) {
                match storage.install_checkpoint(&checkpoint).await {
                    Ok(installed) => wrote.extend(installed),
                    Err(error) => result = Err(error),
                }
            }
            if let (Some(newest), Ok(_)) = (newest, &result) {
                result = storage.write_last_checkpoint(newest).await;
            }
            (storage, result)
        }));
    }

    fn next_batches(&mut self) -> Vec<Persist> {
        let (mut bytes, mut count) = (0, 0);
        while bytes < WRITE_BYTES
            && let Some(batch) = self.unwritten.get(count)
        {
            bytes += batch.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
            count += 1;
        }
        self.unwritten.drain(..count).collect()
    }

    /// Polls the WAL write in progress. Returns true if it has ended, and the driver must then iterate again.
    fn poll_writing(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(writing) = &mut self.writing else { return false };
        let Poll::Ready((storage, result)) = writing.as_mut().poll(cx) else { return false };
        self.writing = None;
        self.log_bytes = storage.log_bytes();
        self.storage = Some(storage);
        match result {
            Ok(WriteResult { events, obsolete }) => {
                let now = self.now();
                for event in events {
                    self.checkpoints.observe(&event, now);
                    self.note(event);
                }
                self.checkpoints.remove_segments(obsolete);
                if let Some(persist) = self.writing_until.take() {
                    self.note(NodeEvent::Persisted { persist });
                    self.step(Input::Persisted(persist));
                }
            }
            // After a failed write or fsync the content of the disk is unknown, and a retry could succeed without
            // writing the lost pages. So the member stops.
            Err(failure) => self.exit = Some(ExitReason::Failed(failure)),
        }
        true
    }

    /// Takes the exit reason once the last WAL write is done. In an orderly exit, that write flushes all records.
    fn take_exit(&mut self, cx: &mut Context<'_>) -> Option<ExitReason> {
        let done = match &self.exit {
            None => false,
            Some(_) if self.is_orderly_exit() => self.flushed && self.writing.is_none() && self.grace_is_over(cx),
            Some(_) => self.writing.is_none(),
        };
        let reason = self.exit.take_if(|_| done)?;
        let text = match &reason {
            ExitReason::Stopped | ExitReason::Repair => "asked to".to_owned(),
            ExitReason::Failed(failure) => failure.to_string(),
        };
        self.note(NodeEvent::Stopped { reason: text });
        Some(reason)
    }

    fn now(&self) -> Millis {
        Millis(self.host.clock.now().as_millis() as u64)
    }

    /// Reads the clock that times iterations: the thread's CPU time with extensive metrics, else monotonic time.
    fn time(&self) -> Duration {
        let clock = &self.host.clock;
        let processor = if self.metrics.is_extensive { clock.thread_time() } else { None };
        processor.unwrap_or_else(|| clock.now())
    }

    /// Returns `Ready` if the replica has unfinished work and may take another step now. Background work, which no call
    /// waits for, must first get its turn in the fair queue of the watch streams.
    fn poll_unfinished(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.replica.unfinished() {
            Some(Work::Entries) => Poll::Ready(()),
            Some(Work::Background) => self.handle.watch_fair_queue.poll(&mut self.place, WATCH_STEP_BYTES, cx),
            None => Poll::Pending,
        }
    }

    fn grace_is_over(&mut self, cx: &mut Context<'_>) -> bool {
        self.grace.take_if(|grace| grace.as_mut().poll(cx).is_ready());
        self.grace.is_none()
    }
}

impl Future for Driver {
    type Output = ExitReason;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ExitReason> {
        let began = self.time();
        self.handle.offered_view().withdraw();
        self.poll_writing(cx);
        if self.exit.is_none() {
            self.iterate(cx);
        }
        self.start_writing();
        if self.poll_writing(cx) {
            cx.waker().wake_by_ref();
        }
        if self.exit.is_none() && !self.views.has_preview() {
            self.handle.offered_view().offer(self.replica.state_machine());
        }
        self.metrics.driver_ran(self.time().saturating_sub(began));
        if self.exit.is_none() && self.poll_unfinished(cx).is_ready() {
            poll_again::after_io(cx);
        }
        match self.take_exit(cx) {
            Some(reason) => Poll::Ready(reason),
            None => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests;
