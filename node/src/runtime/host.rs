//! The interface between a node and its environment: disk, network, clock, a seed, and a probe for events.
//!
//! A [`Host`] is implemented by the daemon (files, sockets, the kernel's clock) and by the simulator (everything
//! in memory, on simulated time). A node reaches its environment only through these traits, so that a test can make
//! every operation fail or stall.
//!
//! Every implementation guarantees:
//! - Written bytes are durable only after a later `sync` of the same file returned `Ok`. A created, renamed or removed
//!   directory entry is durable only after `sync_dir` of its directory.
//! - Operations on one [`File`] take effect in the order of the calls, even if the caller does not await them in
//!   between.
//! - After `sync` returned an error, the bytes written since the last successful `sync` may or may not be durable. The
//!   caller must stop.
use std::{future::Future, io, net::SocketAddr, path::Path, pin::Pin, sync::Arc, time::Duration};

use detcd_core::event::NodeEvent;
use tokio::io::{AsyncRead, AsyncWrite};

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// A timer. It is `Sync` because hyper keeps timers in shared state.
pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// The environment of one node.
#[derive(Clone)]
pub struct Host {
    pub disk: Arc<dyn Disk>,
    pub net: Arc<dyn Net>,
    pub clock: Arc<dyn Clock>,
    pub threads: Arc<dyn Threads>,
    pub probe: Arc<dyn Probe>,
    /// The source of the node's random choices. It differs at every start.
    pub seed: u64,
    /// The secret from which tokens and salts are derived. Unlike `seed`, it must be impossible to guess from anything
    /// that the node sends.
    pub secret: [u8; 32],
}

/// Files and directories.
pub trait Disk: Send + Sync + 'static {
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Returns the names in `dir`, sorted. Fails with [`io::ErrorKind::NotFound`] if the directory does not exist.
    fn list<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>>;
    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFuture<'a, io::Result<Arc<dyn File>>>;
    /// Renames a file, and replaces `to` if it exists.
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Removes a file, or a directory that is empty.
    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Makes the directory's entries durable.
    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>>;

    /// Returns the free space of the disk with this directory, in bytes. Returns `None` if it is not known.
    fn free<'a>(&'a self, _dir: &'a Path) -> BoxFuture<'a, io::Result<Option<u64>>> {
        Box::pin(async { Ok(None) })
    }

    /// Locks a directory or a file against other processes, with the lock that etcd uses. Fails with
    /// [`io::ErrorKind::WouldBlock`] if another process holds the lock. The lock stays on the file when the file is
    /// renamed. The default does nothing, which suits a disk that only one process can reach.
    fn lock<'a>(&'a self, _path: &'a Path) -> BoxFuture<'a, io::Result<Lock>> {
        Box::pin(async { Ok(Box::new(()) as Lock) })
    }
}

/// A lock on a file or directory, which is released on drop.
pub type Lock = Box<dyn Send + Sync>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing. Opening locks it, and fails with [`io::ErrorKind::WouldBlock`] if
    /// another process holds the lock.
    Write,
    /// A new, empty file, for reading and writing, locked as with `Write`. [`io::ErrorKind::AlreadyExists`] if the file
    /// exists.
    Create,
}

/// Returns whether an operation failed because the disk is full, or because the user, group or project has used up its
/// quota.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// An open file. Offsets and lengths are in bytes. Drop closes the file and releases its lock.
#[allow(clippy::len_without_is_empty)]
pub trait File: Send + Sync + 'static {
    fn len(&self) -> BoxFuture<'_, io::Result<u64>>;
    /// Returns fewer than `len` bytes only at the end of the file.
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Vec<u8>>>;
    /// Appends exactly `len` bytes to `out`, and blocks this thread until it has them. It serves the values that the
    /// store has left in a checkpoint, so the file is complete and mostly in the page cache.
    fn read_now(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()>;
    fn write_at(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>>;
    /// Extends the file with zeros to at least `len` bytes and reserves the space. If the file system cannot reserve
    /// any, a later `write_sync` below `len` may have to wait for space.
    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>>;
    /// Makes the file's bytes and length durable.
    fn sync(&self) -> BoxFuture<'_, io::Result<()>>;
    /// `write_at` followed by `sync`, as one operation. The WAL uses it for every batch.
    fn write_sync(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>>;
}

/// A byte stream between two addresses.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}
/// An open connection.
pub type Io = Box<dyn Stream>;

/// The role of the remote end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionKind {
    Client,
    Peer,
}

/// The network, for listening and connecting. A URL is `http://host:port` or, where the host supports them, one with
/// `https`, `unix` or `unixs`. The host does the TLS handshakes and verifies certificates, so every stream that it
/// returns is authenticated as configured. A connect fails if the other machine does not accept it within
/// [`Config::peer_connect_timeout`](crate::config::Config::peer_connect_timeout).
pub trait Net: Send + Sync + 'static {
    fn listen<'a>(&'a self, role: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    fn connect<'a>(&'a self, role: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Io>>;

    /// Returns the address that the host name of a URL stands for, with the URL's port. The default implementation
    /// resolves no names.
    fn resolve<'a>(&'a self, _url: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
    }
}

pub trait Listener: Send + 'static {
    /// Accepts the next connection. Rejected and silent connections are skipped, and do not delay other connections.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>>;

    /// Like [`Listener::accept`], but also returns what is known about the other side. The default implementation
    /// returns an empty [`Origin`].
    fn accept_with_origin(&mut self) -> BoxFuture<'_, io::Result<(Io, Origin)>> {
        Box::pin(async { Ok((self.accept().await?, Origin::default())) })
    }
}

/// The other side of an accepted connection.
#[derive(Debug, Default)]
pub struct Origin {
    pub address: Option<SocketAddr>,
    /// The common name in the other side's verified certificate, unless that name is empty.
    pub certificate_name: Option<String>,
    /// Whether the host was close to its limit of connections when it accepted this one.
    pub is_crowded: bool,
}

/// The threads other than the one that runs the node.
pub trait Threads: Send + Sync + 'static {
    /// Runs the task that serves a client's connection.
    fn serve(&self, connection: BoxFuture<'static, ()>) {
        super::tasks::spawn(connection);
    }

    /// Runs a long computation on another thread. Reads run at low priority, so that the node's own thread comes first
    /// when cores are scarce. Previews and writes run at normal priority, because other calls wait for them.
    fn run(&self, kind: Computation, work: Box<dyn FnOnce() + Send>);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Computation {
    Read,
    /// Computes the preview of a long write: a partial state from which calls are answered while the write is applied.
    /// It takes a fraction of the write's time.
    Preview,
    Write,
}

/// The clocks of the node's machine.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time since an arbitrary origin. It never goes back, but may run fast or slow.
    fn now(&self) -> Duration;
    /// Time since the Unix epoch. It may jump.
    fn wall(&self) -> Duration;
    fn sleep(&self, time: Duration) -> Sleep;

    /// Returns the CPU time that this thread has used. Returns `None` if it is not measured.
    fn thread_time(&self) -> Option<Duration> {
        None
    }
}

/// Receives every [`NodeEvent`], at the moment at which it happens.
pub trait Probe: Send + Sync + 'static {
    fn note(&self, event: NodeEvent);

    /// Returns whether the probe needs the events of every entry that is applied during a start. Those events take
    /// memory in proportion to the log.
    fn follows_entries(&self) -> bool {
        true
    }

    /// Statistics for the metrics; `None` if the node does not run as a process of its own.
    fn process_stats(&self) -> Option<ProcessStats> {
        None
    }

    /// Returns the memory of the process and its limit. Returns `None` if there is no limit.
    fn memory(&self) -> Option<Memory> {
        None
    }

    /// Returns a profile of the process in pprof's format. Returns `None` if the operator has not allowed profiles.
    fn profile(&self, _kind: Profile) -> Option<BoxFuture<'static, io::Result<Vec<u8>>>> {
        None
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// A CPU profile that starts now and covers this much time.
    Cpu(Duration),
    /// A heap profile, which shows where the memory in use was allocated.
    Heap,
}

/// The memory that a process uses, and the smallest limit on it, in bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Memory {
    pub used: u64,
    /// The part of `used` that the next checkpoint frees: see [`detcd_core::mvcc::long_values_in_memory`].
    pub values: u64,
    pub max: u64,
    /// The name of the setting that imposes the limit, such as `memory.max`. It appears in messages to the operator.
    pub limit: String,
}

/// Statistics of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ProcessStats {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    /// The limit on virtual memory, or `u64::MAX` if there is none.
    pub virtual_bytes_max: u64,
    pub open_files: u64,
    pub files_max: u64,
    /// The bytes that the machine or container has received.
    pub received_bytes: u64,
    /// The bytes that the machine or container has sent.
    pub sent_bytes: u64,
    pub cpu_seconds: f64,
    /// The start of the process, in seconds since the Unix epoch.
    pub started: f64,
}
