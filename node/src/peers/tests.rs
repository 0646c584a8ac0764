use std::{
    io,
    path::Path,
    pin::{Pin, pin},
    task::{Context as TaskContext, Poll, Waker},
};

use detcd_core::proto::raftpb::{self, MessageType};
use http_body::Body as _;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::{
    metrics::Metrics,
    runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Net},
    shared::{
        testing,
        testing::{Once, snapshot},
    },
    storage::directory_id::Beginning,
};

/// A network on which every connection succeeds, but the peer is removed meanwhile.
struct Removes(Arc<Peer>);

impl Net for Removes {
    fn listen<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!("these tests do not listen")
    }

    fn connect<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        Box::pin(async {
            self.0.gone.store(true, Relaxed);
            self.0.incoming.cut();
            // The other end stays open and silent.
            let (near, far) = tokio::io::duplex(1_024);
            std::mem::forget(far);
            Ok(Box::new(near) as Io)
        })
    }
}

/// Refuses every connection and remembers its URL.
#[derive(Default)]
struct Asked(Mutex<Vec<String>>);

impl Net for Asked {
    fn listen<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!("these tests do not listen")
    }

    fn connect<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        self.0.lock().push(url.to_owned());
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

async fn context(net: Arc<dyn Net>) -> Context {
    let host = Host { net, ..testing::host() };
    let (snapshots, _) = Snapshots::open(host.disk.clone(), Path::new("/snap"), 5).await.unwrap();
    let directory =
        Arc::new(DirectoryId::open(host.disk.clone(), Path::new("/data"), 1, Beginning::Joined).await.unwrap());
    let urls = ["http://n1:2380".to_owned()];
    Context::new(host, testing::handle(), &urls, directory, snapshots, Arc::<Metrics>::default())
}

fn urls(count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("http://n2-{number}:2380")).collect()
}

#[tokio::test]
async fn a_peer_that_is_removed_while_it_is_dialled_is_not_read_from() {
    let peer = Arc::new(Peer::new(MemberId(2), urls(1)));
    let context = context(Arc::new(Removes(peer.clone()))).await;
    let polled = pin!(dial::receive(&context, &peer, 0)).poll(&mut TaskContext::from_waker(Waker::noop()));
    assert!(matches!(polled, Poll::Ready(Ok(()))), "it waits for a removed peer");
}

#[tokio::test]
async fn a_copy_of_this_member_at_the_url_of_a_peer_is_no_reason_to_stop() {
    let context = context(Arc::<Asked>::default()).await;
    let directory =
        DirectoryId::open(context.host.disk.clone(), Path::new("/data"), 2, Beginning::Joined).await.unwrap();
    let copy = Context { directory: Arc::new(directory), ..context.clone() };
    let mut headers = HeaderMap::new();
    headers.insert("X-Etcd-Cluster-ID", context.cluster.to_string().parse().unwrap());
    identity::add_to_answer(&copy, &mut headers);
    let peer = Peer::new(MemberId(7), urls(1));
    assert!(identity::check(&context, &peer, &headers).unwrap_err().contains("runs in its place"));
    assert_eq!(*peer.conflict.lock(), None);
    // If the peer itself sends the same identities, they prove that a newer copy of this member's directory has taken
    // part in the cluster.
    headers.insert("X-Server-From", 7.into());
    assert!(identity::check(&context, &peer, &headers).unwrap_err().contains("a newer copy"));
}

#[tokio::test]
async fn a_snapshot_that_fails_is_next_sent_to_another_url() {
    let asked = Arc::<Asked>::default();
    let context = context(asked.clone()).await;
    let peer = Arc::new(Peer::new(MemberId(2), urls(3)));
    context.table.lock().peers.insert(MemberId(1), peer); // The message is addressed to member 1.
    for _ in 0..4 {
        snapshot::send(context.clone(), testing::snapshot_message(1), snapshot(1)).await;
    }
    let [first, second, third] = [0, 1, 2].map(|number| urls(3)[number].clone());
    assert_eq!(*asked.0.lock(), [first.clone(), second, third, first]);
}

/// A network on which the first connection hangs, and the others are refused.
#[derive(Default)]
struct FirstHangs(AtomicUsize);

impl Net for FirstHangs {
    fn listen<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!("these tests do not listen")
    }

    fn connect<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        match self.0.fetch_add(1, Relaxed) {
            0 => Box::pin(std::future::pending()),
            _ => Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
        }
    }
}

/// Raft asks for a second snapshot because the answer to the first one may have been lost.
#[tokio::test]
async fn a_new_snapshot_aborts_the_one_before() {
    let net = Arc::<FirstHangs>::default();
    let context = context(net.clone()).await;
    context.table.lock().peers.insert(MemberId(1), Arc::new(Peer::new(MemberId(2), urls(1))));
    let first = tokio::spawn(snapshot::send(context.clone(), testing::snapshot_message(1), snapshot(1)));
    while net.0.load(Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    assert!(!first.is_finished());
    snapshot::send(context.clone(), testing::snapshot_message(1), snapshot(1)).await;
    first.await.unwrap();
    assert_eq!(net.0.load(Relaxed), 2);
    // Only the second snapshot may be reported, because raft would mistake a report about the first for one about the
    // second.
    let mut told = std::collections::VecDeque::new();
    context.handle.drain(&mut TaskContext::from_waker(Waker::noop()), &mut told);
    let told = told.make_contiguous();
    assert!(matches!(told, [DriverInput::SnapshotSent { delivered: false, .. }]), "told {} times", told.len());
}

/// Raft does not repeat a request of a client. After a start the leader may already be known, but not connected.
#[tokio::test]
async fn a_request_waits_until_the_leader_is_connected() {
    let context = context(Arc::<Asked>::default()).await;
    let (handle, leader) = (context.handle.clone(), Arc::new(Peer::new(MemberId(1), urls(1))));
    context.table.lock().peers.insert(MemberId(1), leader.clone());
    let mut peers = Peers::new(context, 100);
    let request = raftpb::Message { r#type: Some(MessageType::MsgProp as i32), to: Some(1), ..Default::default() };
    let request = Message::decode(&request.encode_to_vec()).unwrap();
    peers.send(&request, || Term(2));
    peers.tick(&handle, Term(2));
    let mut stream = Outgoing::attach(&leader);
    let mut is_sent = || {
        let frame = Pin::new(&mut stream).poll_frame(&mut TaskContext::from_waker(Waker::noop()));
        matches!(frame, Poll::Ready(Some(Ok(_))))
    };
    assert!(!is_sent());
    peers.tick(&handle, Term(2));
    assert!(is_sent() && !is_sent());
    // A request that still waits when the next term begins is dropped, because the client may have retried it.
    leader.outgoing.close();
    peers.send(&request, || Term(2));
    let mut stream = Outgoing::attach(&leader);
    peers.tick(&handle, Term(3));
    peers.tick(&handle, Term(2));
    let frame = Pin::new(&mut stream).poll_frame(&mut TaskContext::from_waker(Waker::noop()));
    assert!(frame.is_pending());
}

#[test]
fn the_stream_to_a_removed_member_ends_after_its_last_message() {
    let removed = Arc::new(Peer::new(MemberId(1), Vec::new()));
    let mut stream = Outgoing::attach(&removed);
    let mut poll = || Pin::new(&mut stream).poll_frame(&mut TaskContext::from_waker(Waker::noop()));
    assert!(removed.outgoing.push(&Message::keep_alive(), usize::MAX));
    removed.outgoing.finish();
    assert!(matches!(poll(), Poll::Ready(Some(Ok(_)))));
    assert!(matches!(poll(), Poll::Ready(None)));
}

#[tokio::test]
async fn the_queue_of_a_removed_member_that_reads_nothing_is_dropped_in_the_end() {
    let mut context = context(Arc::new(testing::Nowhere)).await;
    let time_passes = Arc::new(tokio::sync::Notify::new());
    context.host.clock = Arc::new(testing::Ticks(time_passes.clone()));
    let removed = Arc::new(Peer::new(MemberId(2), urls(1)));
    let _stream = Outgoing::attach(&removed);
    assert!(removed.outgoing.push(&Message::keep_alive(), usize::MAX));
    context.table.lock().peers.insert(removed.id, removed.clone());
    context.connect(&mut context.table.lock());
    tokio::task::yield_now().await;
    assert_eq!(removed.outgoing.connections_if_none_is_open(), None, "it may still read its last message");
    time_passes.notify_one();
    tokio::task::yield_now().await;
    assert_eq!(removed.outgoing.connections_if_none_is_open(), Some(1));
}

#[tokio::test]
async fn a_snapshot_with_an_unknown_kind_of_checksum_is_rejected_by_name() {
    let context = context(Arc::new(testing::Nowhere)).await;
    let cluster = context.cluster;
    let (mut near, far) = tokio::io::duplex(4_096);
    let mut serving = pin!(serve::serve(context, Box::new(Once(Some(Box::new(far))))));
    let request = format!(
        "POST /raft/snapshot HTTP/1.1\r\nHost: n1\r\nConnection: close\r\nX-Etcd-Cluster-ID: {cluster}\r\n\
         X-Server-Version: 3.6.0\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Detcd-Checksum: sha256\r\nContent-Length: 0\r\n\r\n"
    );
    near.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    tokio::select! {
        _ = &mut serving => unreachable!("a listener is served for ever"),
        read = near.read_to_string(&mut answer) => drop(read.unwrap()),
    }
    assert!(answer.starts_with("HTTP/1.1 412"), "{answer}");
    assert!(answer.contains("\"sha256\"") && answer.contains("xxh3-128"), "{answer}");
}

#[tokio::test]
async fn the_number_of_remotes_is_bounded() {
    let context = context(Arc::new(testing::Nowhere)).await;
    for id in 2..2 + 2 * REMOTES_MAX as u64 {
        context.add_remotes([(MemberId(id), urls(1))]);
    }
    let table = context.table.lock();
    assert_eq!((table.remotes.len(), table.peers.len()), (REMOTES_MAX, REMOTES_MAX));
}

#[test]
fn of_two_processes_of_one_member_only_the_one_at_its_url_gets_a_stream() {
    let (incoming, second) = (Incoming::default(), Duration::from_secs(1));
    let connected = |run: &str, at| {
        *incoming.run.lock() = Some(run.into());
        *incoming.since.lock() = Some(at);
    };
    assert!(incoming.accepts_run("a", second), "no process answers at the URL");
    connected("a", 2 * second);
    assert!(incoming.accepts_run("a", 3 * second));
    // The peer has restarted. The stream from its previous run is dead, although it was never closed.
    assert!(incoming.accepts_run("b", 4 * second) && incoming.cut.load(Relaxed));
    connected("b", 5 * second);
    assert!(incoming.accepts_run("b", 6 * second));
    // A copy of the peer's data directory is started elsewhere. The original goes on answering.
    assert!(incoming.accepts_run("copy", 7 * second));
    assert!(incoming.accepts_run("copy", 8 * second), "the URL was not dialled again yet");
    connected("b", 9 * second);
    assert!(!incoming.accepts_run("copy", 10 * second));
    assert!(incoming.accepts_run("b", 11 * second));
}

/// A lost proposal would cost its client the whole timeout.
#[test]
fn a_new_connection_sends_the_whole_messages_that_the_one_before_has_left() {
    let proposal = |bytes| {
        let entries = vec![raftpb::Entry { data: Some(vec![7; bytes].into()), ..Default::default() }];
        let message = raftpb::Message { r#type: Some(MessageType::MsgProp as i32), entries, ..Default::default() };
        Message::decode(&message.encode_to_vec()).unwrap()
    };
    let next_bytes = |body: &mut transport::outgoing::Body| match Pin::new(body)
        .poll_frame(&mut TaskContext::from_waker(Waker::noop()))
    {
        Poll::Ready(Some(Ok(frame))) => Some(frame.into_data().unwrap().len()),
        _ => None,
    };
    let [large, small] = [100_000, 10].map(proposal);
    for (has_begun, expected) in [(false, &[&large, &small][..]), (true, &[&small])] {
        let peer = Arc::new(Peer::new(MemberId(2), urls(1)));
        let mut old = Outgoing::attach(&peer);
        assert!(peer.outgoing.push(&large, usize::MAX) && peer.outgoing.push(&small, usize::MAX));
        if has_begun {
            next_bytes(&mut old).unwrap();
        }
        let mut new = Outgoing::attach(&peer);
        drop(old);
        let sent: usize = std::iter::from_fn(|| next_bytes(&mut new)).sum();
        assert_eq!(sent, expected.iter().map(|message| 8 + message.encoded_len()).sum::<usize>());
    }
}
