//! Sends requests to one of the compared servers, and records what its watches receive.
use super::messages::Message;
use detcd_node::proto::{
    etcdserverpb::{
        LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest,
        ResponseHeader, WatchRequest, WatchResponse, cluster_client::ClusterClient, kv_client::KvClient,
        lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
    mvccpb::Event,
};
use detcd_tests::support::net::grpc::{Channel, origin};
use std::{
    collections::BTreeMap,
    fmt::Debug,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};
use tonic::{
    Code, Response, Status, Streaming,
    codegen::tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream},
};

/// The largest response that is accepted. It is high because transactions may read all versions of all keys many times.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// A server must answer within this time.
const ANSWER_BOUND: Duration = Duration::from_secs(10);

/// The result of a request: the response as text without ids and times, or the error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Response { revision: i64, text: String },
    Error(Code, String),
}

/// One thing that a watch has received. How the events were split into responses is not compared.
#[derive(Debug, Clone, PartialEq)]
pub enum Notice {
    Created { revision: i64 },
    Event(Event),
    Canceled { compact_revision: i64, reason: String },
}

pub struct Server {
    pub address: SocketAddr,
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    cluster: ClusterClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    renewals: mpsc::Sender<LeaseKeepAliveRequest>,
    renewed: Streaming<LeaseKeepAliveResponse>,
    watches: mpsc::Sender<WatchRequest>,
    /// The notices of each watch, by watch id. New ones are added while requests are made.
    pub notices: Arc<Mutex<BTreeMap<i64, Vec<Notice>>>>,
    /// Receives a watch's id whenever a watch is created (with `true`) or cancelled (with `false`).
    changed: mpsc::Receiver<(i64, bool)>,
    /// The time at which a client last created a watch that starts at a past revision.
    pub last_old_watch: Option<Instant>,
    noting: JoinHandle<()>,
}

impl Drop for Server {
    /// Stops the task that reads the watches, because the watch stream does not end when its requests do.
    fn drop(&mut self) {
        self.noting.abort();
    }
}

impl Server {
    pub async fn connect(address: SocketAddr) -> Server {
        let channel = Channel::connect(address).await.expect("a connection");
        let origin = origin(address);
        let (watches, requests) = stream();
        let mut watch = WatchClient::with_origin(channel.clone(), origin.clone());
        let (notices, (change, changed)) = (Arc::<Mutex<BTreeMap<_, Vec<_>>>>::default(), mpsc::channel(1_000));
        let notes = notices.clone();
        // Open the watch stream in a separate task, because etcd sends no response until the stream has a request.
        let noting = tokio::spawn(async move {
            note(watch.watch(requests).await.expect("a stream").into_inner(), notes, change).await
        });
        let mut lease = LeaseClient::with_origin(channel.clone(), origin.clone());
        let (renewals, requests) = stream();
        renewals.send(LeaseKeepAliveRequest { id: 1 }).await.expect("the stream has room");
        let mut renewed = lease.lease_keep_alive(requests).await.expect("a stream").into_inner();
        renewed.message().await.expect("no error").expect("an answer");
        Server {
            address,
            kv: KvClient::with_origin(channel.clone(), origin.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            cluster: ClusterClient::with_origin(channel.clone(), origin.clone()),
            maintenance: MaintenanceClient::with_origin(channel, origin),
            lease,
            renewals,
            renewed,
            watches,
            notices,
            changed,
            last_old_watch: None,
            noting,
        }
    }

    pub async fn ask(&mut self, request: Message) -> Answer {
        let answer = timeout(ANSWER_BOUND, self.ask_slowly(request)).await;
        answer.unwrap_or_else(|_| Answer::Error(Code::DeadlineExceeded, format!("no answer within {ANSWER_BOUND:?}")))
    }

    async fn ask_slowly(&mut self, request: Message) -> Answer {
        macro_rules! call {
            ($client:ident.$method:ident($request:expr) $(, $clean:expr)?) => {{
                let answer = self.$client.$method($request).await.map(Response::into_inner);
                $(let answer = answer.map($clean);)?
                answer.map_or_else(error, |mut message| response(message.header.take(), &message))
            }};
        }
        match request {
            Message::Range(request) => call!(kv.range(request)),
            Message::Put(request) => call!(kv.put(request)),
            Message::Delete(request) => call!(kv.delete_range(request)),
            Message::Txn(request) => call!(kv.txn(request)),
            Message::Compact(request) => call!(kv.compact(request)),
            Message::HashKv(request) => call!(maintenance.hash_kv(request)),
            Message::Alarm(request) => call!(maintenance.alarm(request), |mut message| {
                message.alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
                message
            }),
            Message::Grant(request) if request.id == 0 => {
                let answer = self.lease.lease_grant(request).await.map(Response::into_inner);
                let LeaseGrantResponse { id, .. } = match answer {
                    Ok(granted) => granted,
                    Err(status) => return error(status),
                };
                // The server has chosen the lease's id, so later requests could not refer to it. It is revoked at once.
                call!(lease.lease_revoke(LeaseRevokeRequest { id }))
            }
            Message::Grant(request) => call!(lease.lease_grant(request)),
            Message::Revoke(request) => call!(lease.lease_revoke(request)),
            Message::TimeToLive(request) => call!(lease.lease_time_to_live(request), |mut message| {
                message.ttl = message.ttl.min(1);
                message.keys.sort();
                message
            }),
            Message::Leases => call!(lease.lease_leases(LeaseLeasesRequest {}), |mut message| {
                message.leases.sort_by_key(|lease| lease.id);
                message
            }),
            Message::KeepAlive(id) => {
                self.renewals.send(LeaseKeepAliveRequest { id }).await.expect("the stream goes on");
                match self.renewed.message().await {
                    Ok(Some(mut message)) => response(message.header.take(), &message),
                    Ok(None) => Answer::Error(Code::Ok, "the stream has ended".to_owned()),
                    Err(status) => error(status),
                }
            }
            Message::Watch(request) => self.watch(request).await,
            Message::AddMember(request) => call!(cluster.member_add(request)),
            Message::RemoveMember(request) => call!(cluster.member_remove(request)),
            Message::UpdateMember(request) => call!(cluster.member_update(request)),
            Message::Promote(request) => call!(cluster.member_promote(request)),
        }
    }

    /// Waits until the watch has been created or cancelled, because the next write must come after that.
    async fn watch(&mut self, request: WatchRequest) -> Answer {
        while self.changed.try_recv().is_ok() {}
        let union = request.request_union.clone();
        if let Some(RequestUnion::CreateRequest(create)) = &union
            && create.start_revision != 0
        {
            self.last_old_watch = Some(Instant::now());
        }
        self.watches.send(request).await.expect("the stream goes on");
        let mut is_done = match union {
            Some(RequestUnion::CancelRequest(request)) => !self.is_open(request.watch_id),
            _ => false,
        };
        while !is_done {
            let Some((watch, created)) = self.changed.recv().await else {
                return Answer::Error(Code::Ok, "the watch stream has ended".to_owned());
            };
            is_done = match &union {
                Some(RequestUnion::CancelRequest(request)) => watch == request.watch_id && !self.is_open(watch),
                // Wait for a creation, and ignore cancellations, because a compaction may cancel another watch
                // meanwhile.
                _ => created,
            };
        }
        Answer::Response { revision: 0, text: String::new() }
    }

    fn is_open(&self, watch: i64) -> bool {
        let notices = self.notices.lock().expect("no panic");
        notices
            .get(&watch)
            .and_then(|notices| notices.last())
            .is_some_and(|last| !matches!(last, Notice::Canceled { .. }))
    }
}

fn stream<T: Send + 'static>() -> (mpsc::Sender<T>, impl Stream<Item = T> + Send + 'static) {
    let (sender, receiver) = mpsc::channel(1);
    (sender, ReceiverStream::new(receiver))
}

async fn note(
    mut responses: Streaming<WatchResponse>,
    notices: Arc<Mutex<BTreeMap<i64, Vec<Notice>>>>,
    change: mpsc::Sender<(i64, bool)>,
) {
    while let Some(Ok(response)) = responses.next().await {
        let WatchResponse { header, watch_id, created, canceled, compact_revision, cancel_reason, events, .. } =
            response;
        {
            let mut notices = notices.lock().expect("no panic");
            let own = notices.entry(watch_id).or_default();
            if created {
                own.push(Notice::Created { revision: header.expect("a header").revision });
            }
            own.extend(events.into_iter().map(Notice::Event));
            if canceled {
                own.push(Notice::Canceled { compact_revision, reason: cancel_reason });
            }
        }
        // The receiver is gone once the test is over.
        if (created || canceled) && change.send((watch_id, created)).await.is_err() {
            return;
        }
    }
}

fn response(header: Option<ResponseHeader>, message: &impl Debug) -> Answer {
    Answer::Response { revision: header.map_or(0, |header| header.revision), text: format!("{message:?}") }
}

fn error(status: Status) -> Answer {
    Answer::Error(status.code(), status.message().to_owned())
}
