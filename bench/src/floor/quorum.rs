//! The messages that the members of the floor send each other, and the logs that they write.
//!
//! A message consists of one byte for its [`Kind`], four bytes for the length of its data, and the data. The answer is
//! one byte.
use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{BufMut, Bytes};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot},
};

use super::watchers::{self, Watchers};

/// The log wraps around after this many bytes. The whole file is written in advance, so that an fsync has no metadata
/// to write.
const LOG_BYTES: u64 = 16 << 20;
const REDIAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// The peer answers at once.
    Read,
    /// The peer answers when the data is durable.
    Write,
    /// A message for a member outside the quorum. The receiver sends no answer.
    Notice,
}

/// A call that waits for a quorum: `(revision, encoded request, sender that wakes the caller)`.
type Waiting = (i64, Bytes, oneshot::Sender<()>);

pub struct Quorum {
    reads: mpsc::UnboundedSender<Waiting>,
    writes: mpsc::UnboundedSender<Waiting>,
    /// The next revision to assign. Its lowest byte is different on each member, so that no two members assign the same
    /// revision.
    revision: AtomicI64,
    member: Arc<Member>,
}

struct Member {
    log: File,
    written: AtomicU64,
    watchers: Watchers,
}

impl Quorum {
    /// Joins the cluster, and returns when this member is connected to all others.
    pub async fn join(members: &[String], own: &str, log: &Path) -> io::Result<Quorum> {
        let log = File::create(log)?;
        (0..LOG_BYTES).step_by(4_096).try_for_each(|offset| log.write_all_at(&[0; 4_096], offset))?;
        log.sync_all()?;
        let member = Arc::new(Member { log, written: AtomicU64::new(0), watchers: Watchers::default() });
        tokio::spawn(accept(TcpListener::bind(own).await?, member.clone()));
        let place = members.iter().position(|member| member == own).ok_or(io::ErrorKind::NotFound)?;
        let others = [&members[place + 1..], &members[..place]].concat();
        let start = async |kind, peers: &[String]| {
            let (sender, waiting) = mpsc::unbounded_channel();
            tokio::spawn(ask(kind, waiting, connect(peers).await?, members.len() / 2, member.clone()));
            Ok::<_, io::Error>(sender)
        };
        let reads = start(Kind::Read, &others[..members.len() / 2]).await?;
        let writes = start(Kind::Write, &others).await?;
        Ok(Quorum { reads, writes, revision: AtomicI64::new(256 + place as i64), member })
    }

    pub fn watchers(&self) -> &Watchers {
        &self.member.watchers
    }

    /// Waits until a quorum has confirmed a read. Returns `None` if a member has ended.
    pub async fn read(&self) -> Option<()> {
        let (done, answer) = oneshot::channel();
        self.reads.send((0, Bytes::new(), done)).ok()?;
        answer.await.ok()
    }

    /// Waits until a quorum has stored the request. Returns its revision, or `None` if a member has ended.
    pub async fn write(&self, request: Bytes) -> Option<i64> {
        let (done, answer) = oneshot::channel();
        let revision = self.revision.fetch_add(256, Relaxed);
        self.writes.send((revision, request, done)).ok()?;
        answer.await.ok().map(|()| revision)
    }
}

impl Member {
    /// Appends to the log and syncs it. This deliberately blocks the calling thread, because handing the work to
    /// another thread would add latency.
    fn sync(&self, data: &[u8]) -> io::Result<()> {
        self.log.write_all_at(data, self.written.fetch_add(data.len() as u64, Relaxed) % LOG_BYTES)?;
        self.log.sync_data()
    }
}

async fn connect(peers: &[String]) -> io::Result<Vec<TcpStream>> {
    let mut streams = Vec::new();
    for peer in peers {
        let stream = loop {
            match TcpStream::connect(peer).await {
                Ok(stream) => break stream,
                Err(_) => tokio::time::sleep(REDIAL).await,
            }
        };
        stream.set_nodelay(true)?;
        streams.push(stream);
    }
    Ok(streams)
}

/// Sends the waiting calls to all peers in batches. After each batch, it waits for the answers of the first `needed`
/// peers.
async fn ask(
    kind: Kind,
    mut waiting: mpsc::UnboundedReceiver<Waiting>,
    mut peers: Vec<TcpStream>,
    needed: usize,
    member: Arc<Member>,
) -> io::Result<()> {
    let mut calls = Vec::new();
    while waiting.recv_many(&mut calls, usize::MAX).await > 0 {
        let mut data = Vec::new();
        if kind == Kind::Write {
            calls.iter().for_each(|(revision, request, _)| watchers::put_write(*revision, request, &mut data));
        }
        let mut message = vec![0];
        message.put_u32(data.len() as u32);
        message.put_slice(&data);
        for (place, peer) in peers.iter_mut().enumerate() {
            message[0] = if place < needed { kind } else { Kind::Notice } as u8;
            peer.write_all(&message).await?;
        }
        if kind == Kind::Write {
            member.sync(&data)?;
        }
        for peer in &mut peers[..needed] {
            // The buffer is larger than the answer, because a short read tells the runtime that the socket is empty.
            if peer.read(&mut [0; 2]).await? == 0 {
                return Ok(());
            }
        }
        member.watchers.tell(&data);
        calls.drain(..).for_each(|(_, _, done)| done.send(()).unwrap_or_default());
    }
    Ok(())
}

async fn accept(listener: TcpListener, member: Arc<Member>) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(answer(BufReader::with_capacity(64 << 10, stream), member.clone()));
    }
}

async fn answer(mut peer: BufReader<TcpStream>, member: Arc<Member>) -> io::Result<()> {
    loop {
        let kind = peer.read_u8().await?;
        let mut data = vec![0; peer.read_u32().await? as usize];
        peer.read_exact(&mut data).await?;
        if kind == Kind::Write as u8 {
            member.sync(&data)?;
        }
        if kind != Kind::Notice as u8 {
            peer.write_u8(0).await?;
        }
        member.watchers.tell(&data);
    }
}
