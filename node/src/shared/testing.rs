//! A host for unit tests: files in memory, no network, and a clock that stands still.
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use detcd_core::{
    consensus::Message,
    event::NodeEvent,
    format::wal::Metadata,
    limits::Limits,
    proto::raftpb::{self, MessageType},
    replica::{Snapshot, Status},
    state_machine::{
        StateMachine, WriteCounts,
        command::{Command, LoggedCommand, Put},
    },
    types::{ClusterId, Index, LeaseId, MemberId, RequestId, Revision, Term},
};
use futures::FutureExt;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;

use super::{inbox::Handle, status::Overview, tokens::Issuer};
use crate::{
    config::AuthConfig,
    long_work::fair_queue::FairQueue,
    runtime::{
        host::{
            BoxFuture, Clock, Computation, ConnectionKind, Disk, File, Host, Io, Listener, Net, Open, Probe, Sleep,
            Threads,
        },
        tasks,
    },
    storage::{
        directory_id::{Beginning, DirectoryId},
        snapshots::Snapshots,
    },
};

/// A disk with files in memory. Every operation completes at once and is durable.
#[derive(Default)]
pub struct Memory {
    pub files: Mutex<BTreeMap<PathBuf, Arc<Mutex<Vec<u8>>>>>,
    /// The offset of every read, of all files.
    pub reads: Arc<Mutex<Vec<u64>>>,
    /// While set, `write_sync` never completes.
    pub stuck: Arc<AtomicBool>,
    /// If set, every write fails with this error, which simulates a full disk.
    pub full: Arc<Mutex<Option<io::ErrorKind>>>,
}

fn ready<T: Send + 'static>(result: io::Result<T>) -> BoxFuture<'static, io::Result<T>> {
    Box::pin(async move { result })
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Disk for Memory {
    fn create_dir_all<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        ready(Ok(()))
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let files = self.files.lock();
        let names = files.keys().filter(|path| path.parent() == Some(dir)).filter_map(|path| path.file_name());
        ready(Ok(names.map(|name| name.to_string_lossy().into_owned()).collect()))
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFuture<'a, io::Result<Arc<dyn File>>> {
        let mut files = self.files.lock();
        if how == Open::Create {
            assert!(!files.contains_key(path), "{} exists already", path.display());
            files.insert(path.to_owned(), Arc::default());
        }
        ready(
            files
                .get(path)
                .map(|bytes| {
                    let (bytes, reads, stuck) = (bytes.clone(), self.reads.clone(), self.stuck.clone());
                    Arc::new(MemoryFile { bytes, reads, stuck, full: self.full.clone() }) as Arc<dyn File>
                })
                .ok_or_else(missing),
        )
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let mut files = self.files.lock();
        let file = files.remove(from).ok_or_else(missing);
        ready(file.map(|file| drop(files.insert(to.to_owned(), file))))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        ready(self.files.lock().remove(path).map(drop).ok_or_else(missing))
    }

    fn sync_dir<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        ready(Ok(()))
    }
}

struct MemoryFile {
    bytes: Arc<Mutex<Vec<u8>>>,
    reads: Arc<Mutex<Vec<u64>>>,
    stuck: Arc<AtomicBool>,
    full: Arc<Mutex<Option<io::ErrorKind>>>,
}

impl File for MemoryFile {
    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        ready(Ok(self.bytes.lock().len() as u64))
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        self.reads.lock().push(offset);
        let bytes = self.bytes.lock();
        let start = bytes.len().min(offset as usize);
        ready(Ok(bytes[start..bytes.len().min(start + len)].to_vec()))
    }

    fn read_now(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        let bytes = self.bytes.lock();
        out.extend_from_slice(bytes.get(offset as usize..offset as usize + len).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        if let Some(reason) = *self.full.lock() {
            return ready(Err(reason.into()));
        }
        let (mut bytes, end) = (self.bytes.lock(), offset as usize + data.len());
        let len = bytes.len().max(end);
        bytes.resize(len, 0);
        bytes[offset as usize..end].copy_from_slice(&data);
        ready(Ok(()))
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        self.bytes.lock().resize(len as usize, 0);
        ready(Ok(()))
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        match *self.full.lock() {
            Some(reason) => ready(Err(reason.into())),
            None => self.set_len(len),
        }
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        ready(Ok(()))
    }

    fn write_sync(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        if self.stuck.load(Relaxed) {
            return Box::pin(std::future::pending());
        }
        self.write_at(offset, data)
    }
}

/// Returns a snapshot after `index` puts.
pub fn snapshot(index: u64) -> Snapshot {
    snapshot_with((1..=index).map(|_| Bytes::from_static(b"value")))
}

/// Returns a snapshot with these values, each under a key of its own.
pub fn snapshot_with(values: impl IntoIterator<Item = Bytes>) -> Snapshot {
    let mut state_machine = StateMachine::default();
    for (index, value) in (1..).zip(values) {
        let put = Put {
            key: format!("key {index}").into(),
            value,
            lease: LeaseId(0),
            previous: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let put = LoggedCommand { header: RequestId(index).into(), command: Ok(Command::Put(put)) };
        state_machine.apply(Index(index), Term(1), put, false);
    }
    Snapshot(Box::new(state_machine))
}

/// Returns the raft message with which a leader announces the snapshot of this index.
pub fn snapshot_message(index: u64) -> Message {
    let metadata = raftpb::SnapshotMetadata { index: Some(index), term: Some(1), ..Default::default() };
    let message = raftpb::Message {
        r#type: Some(MessageType::MsgSnap as i32),
        to: Some(1),
        from: Some(2),
        term: Some(1),
        snapshot: Some(raftpb::Snapshot { data: None, metadata: Some(metadata) }),
        ..Default::default()
    };
    Message::decode(&message.encode_to_vec()).unwrap()
}

/// Both a clock and a network. The clock stands still, so that no sleep ever ends. The network refuses every
/// connection.
pub struct Nowhere;

impl Clock for Nowhere {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> Sleep {
        Box::pin(std::future::pending())
    }
}

impl Net for Nowhere {
    fn listen<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        ready(Err(io::ErrorKind::AddrNotAvailable.into()))
    }

    fn connect<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        ready(Err(io::ErrorKind::ConnectionRefused.into()))
    }
}

/// A clock on which each notification ends a sleep.
pub struct Ticks(pub Arc<Notify>);

impl Clock for Ticks {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, _: Duration) -> Sleep {
        let tick = self.0.clone();
        Box::pin(async move { tick.notified().await })
    }
}

/// A clock on which the whole timeout of a request passes at once. Shorter sleeps last forever.
pub struct TimesOut;

impl Clock for TimesOut {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, time: Duration) -> Sleep {
        let is_timeout = time >= Duration::from_millis(Limits::DEFAULT.request_timeout_ms);
        if is_timeout { Box::pin(async {}) } else { Box::pin(std::future::pending()) }
    }
}

/// A listener that accepts one connection, and then no more.
pub struct Once(pub Option<Io>);

impl Listener for Once {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
        match self.0.take() {
            Some(io) => ready(Ok(io)),
            None => Box::pin(std::future::pending()),
        }
    }
}

/// Runs computations on the runtime's blocking threads.
pub struct Blocking;

impl Threads for Blocking {
    fn run(&self, _: Computation, work: Box<dyn FnOnce() + Send>) {
        drop(tasks::spawn_blocking(work));
    }
}

/// Collects all events.
#[derive(Default)]
pub struct Notes(pub Mutex<Vec<NodeEvent>>);

impl Probe for Notes {
    fn note(&self, event: NodeEvent) {
        self.0.lock().push(event);
    }
}

pub fn directory() -> Arc<DirectoryId> {
    let opened = DirectoryId::open(Arc::<Memory>::default(), Path::new("/data"), 1, Beginning::Joined).now_or_never();
    Arc::new(opened.expect("files in memory never wait").expect("there is room"))
}

/// Returns an empty directory of snapshots.
pub fn snapshots() -> Snapshots {
    let opened = Snapshots::open(Arc::<Memory>::default(), Path::new("/snap"), 5).now_or_never();
    opened.expect("files in memory never wait").expect("there is room").0
}

/// Returns a handle without a driver: inputs stay in the inbox.
pub fn handle() -> Handle {
    let (term, none) = (Term(1), Index(0));
    let status = Status {
        term,
        leader: None,
        committed: none,
        applied: none,
        revision: Revision(1),
        cleaned: Revision(0),
        bytes: 0,
        watches: 0,
        written: WriteCounts::default(),
        is_learner: false,
        conf_changes_are_durable: true,
        is_removal_unconfirmed: false,
    };
    handle_of(status, &StateMachine::default())
}

pub fn handle_of(status: Status, state: &StateMachine) -> Handle {
    let ids = Metadata { member: MemberId(1), cluster: ClusterId(1) };
    let issuer = Issuer::new(AuthConfig::default(), [1; 32], status.committed);
    Handle::new(Overview::new(ids, status, state, Limits::DEFAULT, issuer, FairQueue::default()))
}

pub fn host() -> Host {
    Host {
        disk: Arc::<Memory>::default(),
        net: Arc::new(Nowhere),
        clock: Arc::new(Nowhere),
        threads: Arc::new(Blocking),
        probe: Arc::<Notes>::default(),
        seed: 1,
        secret: [1; 32],
    }
}
