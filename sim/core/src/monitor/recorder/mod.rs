//! Records a run: its history, its hash, and the events that faults wait for.
//!
//! The [`Recorder`] observes the simulated world, and the clients, the operator and the fault injection report to it,
//! too. Each event goes
//! - into the run's hash ([`run_hash`]), so that two runs with the same hash behaved identically,
//! - into the history, where the checkers see it at once,
//! - into the view of the cluster ([`cluster_view`]), from which fault injection chooses its targets,
//! - to the triggers ([`triggers`]) that start a fault at a chosen event.
pub mod cluster_view;
pub mod guest_calls;
mod run_hash;
mod triggers;

use std::{fmt::Debug, fs::File, hash::Hash, io, sync::Arc, time::Duration};

use detcd_core::event::NodeEvent;
use detcd_guest::{HostFiles, Spin, SystemCall};
use detcd_history::{Event, ExitKind, Host, Nanos, NodeNumber, Stamped, Text};
use detcd_oracle::{
    checkers::Checkers,
    describe::{self, Subject, names::Names},
};
use detcd_world::{
    addresses::host_of,
    disk::{DiskEvent, DiskObserver, Unsynced},
    executor::SimTime,
    net::{NetEvent, NetObserver},
    observer::WorldObserver,
};
use futures::channel::oneshot;
use parking_lot::Mutex;

use self::{
    cluster_view::{ClusterView, Members},
    guest_calls::{GuestCall, GuestCalls},
    run_hash::RunHash,
    triggers::Triggers,
};
use super::{
    target::Target,
    trigger::{Point, Trigger},
    watchdog,
};

/// The initial capacity of the history, in events. It is large because reserved memory costs nothing until it is
/// touched, whereas growing the history would copy it.
const HISTORY_EVENTS: usize = 2_000_000;

/// A handle to the record of a run. Clones share one record.
#[derive(Clone)]
pub struct Recorder(Arc<Mutex<Record>>);

pub struct Record {
    time: SimTime,
    hash: RunHash,
    cluster_view: ClusterView,
    triggers: Triggers,
    /// The short names that log lines use.
    names: Names,
    /// Whether the run is over. Events caused by shutting down the simulation are not recorded.
    closed: bool,
    /// Whether the history is discarded. No checker runs then.
    without_history: bool,
    /// Events that are added to the history once simulated time has moved past them.
    postponed: Vec<(Nanos, Event)>,
    pub history: Vec<Stamped>,
    pub checkers: Checkers,
    /// The system calls of guests, which are too many for the history. They show where a second run begins to differ.
    pub guest_calls: GuestCalls,
    pub host_files: HostFiles,
    /// A loop with which the run has to begin again.
    pub new_spin: Option<(String, Spin)>,
}

impl Recorder {
    /// Creates a recorder. `trace` gets a line for every event that goes into the hash.
    pub fn new(time: SimTime, checkers: Checkers, trace: Option<File>) -> Recorder {
        Recorder::with_history(time, checkers, trace, Some(Vec::with_capacity(HISTORY_EVENTS)))
    }

    /// Creates a recorder for runs whose history would not fit into memory.
    pub fn without_history(time: SimTime) -> Recorder {
        Recorder::with_history(time, Checkers::new(Vec::new()), None, None)
    }

    fn with_history(time: SimTime, checkers: Checkers, trace: Option<File>, history: Option<Vec<Stamped>>) -> Recorder {
        Recorder(Arc::new(Mutex::new(Record {
            time,
            hash: RunHash::new(trace),
            cluster_view: ClusterView::default(),
            triggers: Triggers::default(),
            names: Names::default(),
            closed: false,
            without_history: history.is_none(),
            postponed: Vec::new(),
            history: history.unwrap_or_default(),
            checkers,
            guest_calls: GuestCalls::default(),
            host_files: HostFiles::default(),
            new_spin: None,
        })))
    }

    /// Adds an event to the history.
    pub fn record(&self, event: Event) {
        self.0.lock().record(event);
    }

    /// Adds an event to the history after all other events of the current simulated instant. The event does not go into
    /// the hash, and sets off no trigger.
    pub fn record_last(&self, event: Event) {
        let mut record = self.0.lock();
        if !record.closed && !record.without_history {
            let now = record.now();
            record.postponed.push((now, event));
        }
    }

    pub fn now(&self) -> Nanos {
        self.0.lock().now()
    }

    /// Records that a system call has returned in the guest with this number and name.
    pub fn system_call(&self, number: u64, guest: &Text, call: SystemCall) {
        let mut record = self.0.lock();
        if !record.closed {
            let returned = GuestCall { at: record.now(), guest: guest.clone(), call };
            record.hash.add_as(returned.at, "system_call", number, &returned.call, &returned);
            record.guest_calls.add(returned);
        }
    }

    /// Records that a system call of this guest fails only because the simulator does not support it.
    pub fn refused_call(&self, guest: &Text, call: &SystemCall) {
        let mut record = self.0.lock();
        let at = record.now();
        record.guest_calls.refuse(GuestCall { at, guest: guest.clone(), call: call.clone() });
    }

    /// See [`ClusterView::leader`].
    pub fn leader(&self) -> Option<NodeNumber> {
        self.0.lock().cluster_view.leader()
    }

    /// See [`ClusterView::members`].
    pub fn members(&self) -> Members {
        self.0.lock().cluster_view.members().clone()
    }

    /// See [`ClusterView::is_dispensable`].
    pub fn is_dispensable(&self, node: NodeNumber) -> bool {
        self.0.lock().cluster_view.is_dispensable(node)
    }

    /// See [`ClusterView::have_met`].
    pub fn have_met(&self, node: NodeNumber) -> Vec<u64> {
        self.0.lock().cluster_view.have_met(node)
    }

    /// See [`ClusterView::tail`].
    pub fn tail(&self, node: NodeNumber) -> u64 {
        self.0.lock().cluster_view.tail(node)
    }

    pub fn is_learner(&self, node: NodeNumber) -> bool {
        self.0.lock().cluster_view.is_learner(node)
    }

    /// Returns a receiver that resolves at the moment at which a node that matches `target` reaches the trigger. Only
    /// events that come after this call, and after the node's last start, count toward the trigger.
    pub fn wait_for(&self, trigger: Trigger, target: Target) -> oneshot::Receiver<NodeNumber> {
        self.0.lock().triggers.wait_for(trigger, target)
    }

    /// Reports the current simulated time to the watchdog, so that it sees time pass even if there are no events.
    pub fn show_time(&self) {
        self.0.lock().now();
    }

    /// Ends the record: it ignores all later events.
    pub fn close(&self) {
        self.0.lock().closed = true;
    }

    pub fn with<R>(&self, f: impl FnOnce(&mut Record) -> R) -> R {
        f(&mut self.0.lock())
    }

    /// Like `with`, but returns `None` if another thread holds the record for longer than `timeout`.
    pub fn try_with<R>(&self, timeout: Duration, f: impl FnOnce(&mut Record) -> R) -> Option<R> {
        Some(f(&mut *self.0.try_lock_for(timeout)?))
    }

    /// Writes out the trace.
    pub fn flush(&self) {
        self.0.lock().flush().expect("the trace file can be written");
    }
}

impl Record {
    /// Writes out the trace.
    pub fn flush(&mut self) -> io::Result<()> {
        self.hash.flush_trace()
    }

    /// The run's hash so far, and the number of events in it.
    pub fn hash(&self) -> (u64, u64) {
        self.hash.value()
    }

    fn record(&mut self, event: Event) {
        if self.closed {
            return;
        }
        let at = self.now();
        self.observe(&event);
        if self.without_history {
            return;
        }
        let passed = self.postponed.partition_point(|(then, _)| *then < at);
        for (then, event) in self.postponed.drain(..passed).collect::<Vec<_>>() {
            self.append(then, event);
        }
        self.append(at, event);
    }

    fn append(&mut self, at: Nanos, event: Event) {
        let sequence = self.history.len() as u64;
        let stamped = Stamped { at, sequence, event };
        self.checkers.observe(&stamped);
        self.history.push(stamped);
    }

    /// Adds an event to the hash, to the view of the cluster, and to the triggers.
    fn observe(&mut self, event: &Event) {
        if tracing::enabled!(target: "node", tracing::Level::DEBUG) {
            self.log(event);
        }
        match event {
            Event::Node { node, event } => {
                self.cluster_view.observe(*node, event);
                self.add("node", node.0 as u64, event);
                self.triggers.reached(*node, Point::Event(event.name()), &self.cluster_view);
            }
            Event::Call { op, client, .. } => self.add("call", op.0, client),
            Event::Return { op, .. } => self.add("return", op.0, &()),
            Event::Watch { watcher, .. } => self.add("watch", watcher.0, &()),
            Event::Started { node, member } => {
                self.cluster_view.started(*node, *member);
                self.triggers.started(*node);
                self.add("started", node.0 as u64, &());
            }
            Event::OwnWrite { node, request, .. } => self.add("own_write", node.0 as u64, request),
            Event::OnBehalf { request, identity, .. } => self.add("on_behalf", *request, identity),
            Event::OwnCluster { node } => self.add("own_cluster", node.0 as u64, &()),
            Event::Tampered { node, damage } => self.add("tampered", node.0 as u64, damage),
            Event::Store { node, revision, compacted, content } => {
                self.add("store", node.0 as u64, &(revision, compacted, content));
            }
            Event::Killed { node, power_loss } => self.add("killed", node.0 as u64, power_loss),
            Event::Exited { node, kind } => self.add("ended", node.0 as u64, kind),
            Event::Unsynced { node, what, .. } => self.add("unsynced", node.0 as u64, &**what),
            Event::OperatorCall { change, what, .. } => self.add("asked", *change, what),
            Event::OperatorReturn { change, outcome } => self.add("told", *change, outcome),
            Event::Fault { fault, on, .. } => self.add("fault", u64::from(*on), &**fault),
            // These events are not hashed, because they follow from the faults and from what the nodes send and
            // receive.
            Event::Healthy { .. }
            | Event::Silent { .. }
            | Event::Drift { .. }
            | Event::WrongDirectory { .. }
            | Event::ProgressAsked { .. }
            | Event::LeaseAnswer { .. }
            | Event::Queued { .. }
            | Event::LargeEntry { .. }
            | Event::PassedOn { .. }
            | Event::AskedToStop { .. }
            | Event::Tables { .. }
            | Event::Tick { .. }
            | Event::Waited { .. }
            | Event::Moved { .. }
            | Event::Linked { .. }
            | Event::OperatorLists
            | Event::Changed { .. }
            | Event::Accepted { .. } => {}
            Event::Delayed { until, .. } => self.add("delayed", until.0, &()),
            Event::Phase(phase) => self.add("phase", *phase as u64, &()),
            Event::Trial { got, .. } => self.add("trial", 0, &**got),
            Event::Copied { node, last, .. } => self.add("copied", node.0 as u64, last),
            Event::Note { program, text } => self.add("note", 0, &(&**program, text)),
            Event::Program { program, what } => self.add("program", 0, &(&**program, what)),
        }
    }

    fn log(&mut self, event: &Event) {
        self.names.observe(event);
        if let (Subject::Node(node), text) = describe::event(event) {
            tracing::debug!(target: "node", "{node} {}", self.names.apply(&text));
        }
    }

    fn now(&self) -> Nanos {
        let now = self.time.now().as_nanos() as u64;
        watchdog::show_time(now);
        Nanos(now)
    }

    /// Adds an event to the hash, and to nothing else.
    fn add<T: Hash + Debug + ?Sized>(&mut self, kind: &'static str, number: u64, what: &T) {
        if !self.closed {
            let now = self.now();
            self.hash.add(now, kind, number, what);
        }
    }
}

impl WorldObserver for Recorder {
    fn process_started(&self, node: NodeNumber, member: u64) {
        self.record(Event::Started { node, member });
    }

    fn process_asked_to_stop(&self, node: NodeNumber) {
        self.record(Event::AskedToStop { node });
    }

    fn own_cluster_opened(&self, node: NodeNumber) {
        self.record(Event::OwnCluster { node });
    }

    fn process_killed(&self, node: NodeNumber, power_loss: bool) {
        self.record(Event::Killed { node, power_loss });
    }

    fn process_exited(&self, node: NodeNumber, kind: ExitKind) {
        self.record(Event::Exited { node, kind });
    }

    fn node_event(&self, node: NodeNumber, event: NodeEvent) {
        self.record(Event::Node { node, event });
    }

    fn persisted_unsynced(&self, node: NodeNumber, persist: u64, unsynced: Unsynced) {
        self.record(Event::Unsynced { node, persist, what: unsynced.to_string().into() });
    }

    /// The hash covers what a node reads from its clocks, because that is an input of the node.
    fn clock_read(&self, node: NodeNumber, nanos: u64) {
        self.0.lock().add("time", node.0 as u64, &nanos);
    }
}

impl NetObserver for Recorder {
    fn net(&self, event: NetEvent) {
        let mut record = self.0.lock();
        match event {
            NetEvent::Lost { from, to, until } => {
                let (from, to, until) = (host_of(from), host_of(to), Nanos(until.as_nanos() as u64));
                record.record(Event::Delayed { from, to, until });
            }
            NetEvent::Silent { from, to, until } => {
                if let [Host::Node(from), Host::Node(to)] = [from, to].map(host_of) {
                    let until = Nanos(until.as_nanos().try_into().unwrap_or(u64::MAX));
                    record.record(Event::Silent { nodes: [from, to], until });
                }
            }
            NetEvent::Connected { conn, from, to, port } => record.add("connected", conn, &(from, to, port)),
            NetEvent::Sent { conn, len, hash, .. } => record.add("bytes", conn, &(len, hash)),
            NetEvent::Delivered { conn, len, hash, .. } => record.add("delivered", conn, &(len, hash)),
            NetEvent::ShutDown { conn, from, .. } => record.add("shut", conn, &from),
            NetEvent::Failed { conn, at, kind } => record.add("failed", conn, &(at, kind)),
        }
    }
}

impl DiskObserver for Recorder {
    fn disk(&self, node: u64, event: DiskEvent) {
        let mut record = self.0.lock();
        let point = match &event {
            DiskEvent::SyncCalled { .. } => Some(Point::SyncCalled),
            DiskEvent::Synced { .. } => Some(Point::Synced),
            _ => None,
        };
        if let Some(point) = point {
            let Record { triggers, cluster_view, .. } = &mut *record;
            triggers.reached(NodeNumber(node as usize), point, cluster_view);
        }
        match &event {
            DiskEvent::Created { path } => record.add("created", node, path),
            DiskEvent::Written { path, offset, len, hash } => record.add("written", node, &(path, offset, len, hash)),
            DiskEvent::Resized { path, len } => record.add("resized", node, &(path, len)),
            DiskEvent::SyncCalled { path } => record.add("sync_called", node, path),
            DiskEvent::Synced { path } => record.add("synced", node, path),
            DiskEvent::DirsCreated { path } => record.add("dirs_created", node, path),
            DiskEvent::Renamed { from, to } => record.add("renamed", node, &(from, to)),
            DiskEvent::Removed { path } => record.add("removed", node, path),
            DiskEvent::DirSynced { path } => record.add("dir_synced", node, path),
            DiskEvent::ProcessKilled => record.add("disk_killed", node, &()),
            DiskEvent::PowerLost { sectors, entries } => record.add("power_lost", node, &(sectors, entries)),
            DiskEvent::SyncFailed { path } => record.add("sync_failed", node, path),
            DiskEvent::Crashed { step, before, kind } => record.add("disk_crashed", node, &(step, before, kind)),
            DiskEvent::Misdirected { path, offset, to, to_offset, len, hash } => {
                record.add("misdirected_write", node, &(path, offset, to, to_offset, len, hash));
            }
            DiskEvent::Corrupted { path, offset, len, hash } => {
                record.add("damaged", node, &(path, offset, len, hash));
            }
            DiskEvent::Truncated { path, len } => record.add("truncated", node, &(path, len)),
            DiskEvent::FileLost { path } => record.add("vanished", node, path),
            DiskEvent::SectorsBroken { path, offset, len } => record.add("broken", node, &(path, offset, len)),
            DiskEvent::Restored { digest } => record.add("restored", node, digest),
        }
    }
}
