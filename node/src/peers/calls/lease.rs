//! Requests about leases, which other members pass on to the leader: `POST /leases` renews a lease, and
//! `POST /leases/internal` asks how long it has left. etcd's side is `server/lease/leasehttp/http.go`.
use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    proto::leasepb::LeaseInternalRequest,
    rare::{self, Rare},
    types::{LeaseId, MemberId},
};
use futures::FutureExt;
use http::{
    Request, Response, StatusCode,
    header::{CONTENT_TYPE, HOST},
};
use http_body::Body;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::OnceCell;

use super::etcd_leader::EtcdLeader;
use crate::{
    config::parse_url,
    long_work::background,
    peers::{
        Leader, client,
        client::{AskError, in_time, read_answer},
    },
    proto::etcdserverpb::{
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
    },
    runtime::{host::Host, spawner::Spawner, tasks, timer::NodeTimer},
    shared::inbox::{Handle, LeaseCall, LeaseState},
};

pub const RENEW: &str = "/leases";
pub const TIME: &str = "/leases/internal";
/// The largest request, in bytes, as in etcd.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The largest answer, in bytes. This member asks for no keys.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// If requests wait on a connection and nothing arrives for this long, the leader is pinged.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// A connection that was idle for longer than this is not reused, because the leader may have closed it unnoticed
/// during a partition. The leader pings a silent connection only after a longer time than this.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The text of etcd's answer if there is no such lease.
const NOT_FOUND: &str = "lease not found";

/// Asks the leader on behalf of this member's clients. All requests share one connection.
pub struct LeaseClient {
    /// The timeout for the answer to a ping. It depends on the election timeout, because a distant leader needs more
    /// than a second.
    life_sign_max: Duration,
    last: Mutex<LastLeader>,
}

#[derive(Default)]
struct LastLeader {
    id: MemberId,
    /// The shared connection to the leader. It is opened by the first request that needs it.
    connection: Arc<SharedConnection>,
    /// The HTTP/1 connections that are used instead of `connection`, once the leader has turned out to run etcd.
    etcd: Option<Arc<EtcdLeader>>,
    asked_at: Duration,
}

/// The leader's URL that answered, and the connection to it. `None` if it could not be opened.
type SharedConnection = OnceCell<Option<(String, http2::SendRequest<Full<Bytes>>)>>;

impl LeaseClient {
    pub fn new(election_ms: u64) -> LeaseClient {
        let life_sign_max = SILENCE_MAX.max(Duration::from_millis(election_ms));
        LeaseClient { life_sign_max, last: Mutex::default() }
    }

    /// Sends a lease call to the leader. Fails with the leader's error, or with `None` if that member could not be
    /// reached or does not lead.
    pub async fn ask(
        &self,
        host: &Host,
        leader: &Leader,
        id: LeaseId,
        call: LeaseCall,
        within: Duration,
    ) -> Result<LeaseState, Option<RequestError>> {
        let (path, body) = match call {
            LeaseCall::KeepAlive => (RENEW, LeaseKeepAliveRequest { id: id.0 }.encode_to_vec()),
            LeaseCall::TimeToLive => {
                let request = LeaseTimeToLiveRequest { id: id.0, keys: false };
                (TIME, LeaseInternalRequest { lease_time_to_live_request: Some(request) }.encode_to_vec())
            }
        };
        let exchange = self.exchange(host, leader, path, body.into());
        let answer = in_time(host, within, exchange).await.map_err(|_| None)?;
        match answer.status() {
            StatusCode::OK => decode(call, answer.into_body()).ok_or(None),
            StatusCode::NOT_FOUND if answer.body().starts_with(NOT_FOUND.as_bytes()) => {
                Err(Some(RequestError::LeaseNotFound))
            }
            _ => {
                let final_errors = [RequestError::TooManyRequests, RequestError::Timeout];
                Err(final_errors.into_iter().find(|error| answer.body().starts_with(error.to_string().as_bytes())))
            }
        }
    }

    async fn exchange(
        &self,
        host: &Host,
        leader: &Leader,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Bytes>, AskError> {
        let request = |url: &str, target: String| {
            let (address, _) = parse_url(url).unwrap_or_default();
            let head = Request::post(target).header(HOST, address).header(CONTENT_TYPE, "application/protobuf");
            head.body(Full::new(body.clone())).map_err(|error| AskError::Answer(error.to_string()))
        };
        let (connection, etcd) = self.connection(leader.id, host.clock.now());
        if let Some(etcd) = etcd {
            let answer = etcd.ask(host, request(&etcd.url, path.to_owned())?, ANSWER_BYTES_MAX).await;
            if !answer.as_ref().is_ok_and(is_of_etcd) {
                self.last.lock().etcd.take_if(|known| Arc::ptr_eq(known, &etcd));
            }
            return answer;
        }
        let Some((url, sender)) = connection.get_or_init(|| open(host, &leader.urls, self.life_sign_max)).await else {
            self.forget(&connection);
            return Err(io::Error::from(io::ErrorKind::NotConnected).into());
        };
        let mut sender = sender.clone();
        let answer = match sender.send_request(request(url, format!("{url}{path}"))?).await {
            Ok(answer) => answer,
            Err(error) => {
                self.forget(&connection);
                if error.is_timeout() {
                    return Err(error.into());
                }
                // Retry over HTTP/1, because the leader may run etcd, which does not speak HTTP/2 to peers.
                let etcd = Arc::new(EtcdLeader::new(url.clone()));
                let answer = etcd.ask(host, request(url, path.to_owned())?, ANSWER_BYTES_MAX).await?;
                let mut last = self.last.lock();
                if last.id == leader.id && is_of_etcd(&answer) {
                    last.etcd.get_or_insert(etcd);
                }
                return Ok(answer);
            }
        };
        let answer = read_answer(answer, ANSWER_BYTES_MAX).await?;
        // A member answers 503 while it is starting, and would keep doing so on this connection. So use a new
        // connection next time.
        if answer.status() == StatusCode::SERVICE_UNAVAILABLE {
            self.forget(&connection);
        }
        Ok(answer)
    }

    fn connection(&self, to: MemberId, now: Duration) -> (Arc<SharedConnection>, Option<Arc<EtcdLeader>>) {
        let mut last = self.last.lock();
        if last.id != to || now.saturating_sub(last.asked_at) > IDLE_MAX {
            *last = LastLeader::default();
        }
        (last.id, last.asked_at) = (to, now);
        (last.connection.clone(), last.etcd.clone())
    }

    /// Stops using `connection`, so that the next request opens a new one. Does nothing if it has already been
    /// replaced.
    fn forget(&self, connection: &Arc<SharedConnection>) {
        let mut last = self.last.lock();
        if Arc::ptr_eq(&last.connection, connection) {
            last.connection = Arc::default();
        }
    }
}

/// Returns whether an etcd member sent this answer. detcd members set no content type in these answers.
fn is_of_etcd(answer: &Response<Bytes>) -> bool {
    answer.headers().contains_key(CONTENT_TYPE)
}

async fn open(
    host: &Host,
    urls: &[String],
    life_sign_max: Duration,
) -> Option<(String, http2::SendRequest<Full<Bytes>>)> {
    let (url, io) = client::dial(host, urls).await.ok()?;
    let mut builder = http2::Builder::new(Spawner);
    builder.timer(NodeTimer(host.clock.clone())).keep_alive_interval(SILENCE_MAX).keep_alive_timeout(life_sign_max);
    let (sender, connection) = builder.handshake(TokioIo::new(io)).await.ok()?;
    // The connection's task ends when the last sender is dropped.
    tasks::spawn(connection.map(drop));
    Some((url.to_owned(), sender))
}

/// `LeaseInternalResponse`, whose `LeaseTimeToLiveResponse` stays encoded.
#[derive(Message)]
struct Wrapped {
    #[prost(bytes = "bytes", optional, tag = "1")]
    response: Option<Bytes>,
}

fn decode(call: LeaseCall, body: Bytes) -> Option<LeaseState> {
    if call == LeaseCall::KeepAlive {
        let ttl = LeaseKeepAliveResponse::decode(body).ok()?.ttl;
        return Some(LeaseState { granted_ttl: ttl, ttl_left: ttl });
    }
    let response = LeaseTimeToLiveResponse::decode(Wrapped::decode(body).ok()?.response?).ok()?;
    Some(LeaseState { granted_ttl: response.granted_ttl, ttl_left: response.ttl })
}

/// Answers a lease request that a peer has forwarded. An error holds the HTTP status and text that etcd would send.
pub async fn answer<B>(host: &Host, handle: &Handle, path: &str, body: B) -> Result<Vec<u8>, (StatusCode, String)>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    let malformed = || (StatusCode::BAD_REQUEST, "error unmarshalling request\n".to_owned());
    let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await.map_err(|_| malformed())?.to_bytes();
    let answer = if path == RENEW {
        renew(handle, LeaseKeepAliveRequest::decode(body).map_err(|_| malformed())?).await
    } else {
        let request = LeaseInternalRequest::decode(body).ok().and_then(|request| request.lease_time_to_live_request);
        time_to_live(host, handle, request.ok_or_else(malformed)?).await
    };
    if answer == Err(RequestError::TooManyRequests) {
        rare::reached(Rare::PeerRequestRefused);
    }
    answer.map_err(|error| match error {
        RequestError::LeaseNotFound => (StatusCode::NOT_FOUND, format!("{NOT_FOUND}\n")),
        error => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    })
}

async fn renew(handle: &Handle, LeaseKeepAliveRequest { id }: LeaseKeepAliveRequest) -> Result<Vec<u8>, RequestError> {
    let ttl = handle.call_lease(LeaseId(id), LeaseCall::KeepAlive).await?.granted_ttl;
    Ok(LeaseKeepAliveResponse { header: None, id, ttl }.encode_to_vec())
}

/// Answers how long a lease has left. etcd members and members of earlier detcd releases also ask for its keys.
async fn time_to_live(host: &Host, handle: &Handle, request: LeaseTimeToLiveRequest) -> Result<Vec<u8>, RequestError> {
    let id = LeaseId(request.id);
    let mut state = handle.call_lease(id, LeaseCall::TimeToLive).await?;
    let mut keys = Bytes::new();
    if request.keys {
        let lease = handle.view().await?.leases.get(id).ok_or(RequestError::LeaseNotFound)?.clone();
        state = state.of_grant(lease.ttl);
        keys = handle.keys_of(&*host.threads, lease).await?.encoded();
    }
    let LeaseState { granted_ttl, ttl_left: ttl } = state;
    let header = Some(ResponseHeader::default());
    let answer = LeaseTimeToLiveResponse { header, id: id.0, ttl, granted_ttl, keys: Vec::new() };
    Ok(background::run(move || {
        let response = [&answer.encode_to_vec()[..], &keys].concat();
        Wrapped { response: Some(response.into()) }.encode_to_vec()
    })
    .await)
}
