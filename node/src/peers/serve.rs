//! The peer listener: checks which member asks for a stream, then sends it every raft message that is meant for it. It
//! also answers all other calls between members.
//!
//! An etcd member acts on the statuses below, so these paths must not return them in any other case. They never return
//! 403, because a removed member also dials a stream, and gets 410 there.
//!
//! | status | path | what etcd does |
//! |---|---|---|
//! | 403 | `/raft`, `/raft/snapshot` | stops, as a removed member |
//! | 410 | a stream | stops, as a removed member |
//! | 204 | `/raft` | counts the receiver of the message as running |
//! | 404 | `/leases`, `/leases/internal` | tells its client that the lease has expired |
//! | 404, 412 | `/members/promote/` | tells its client that there is no such learner, or that it is not ready |
use std::{
    convert::Infallible,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context as TaskContext, Poll},
    time::Duration,
};

use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    limits::{PEER_READ_BUFFER_BYTES, REQUEST_HEAD_TIMEOUT_MS},
    state_machine::membership::{ConfChange, Membership},
    types::{MemberId, TraceId},
};
use futures::future::{Either, join_all, select};
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{ACCEPT_LANGUAGE, CONNECTION, ORIGIN},
};
use http_body::{Body, Frame};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};

use super::{
    Context, MIN_CLUSTER_VERSION, Peer, RUN_HEADER,
    calls::{copy, hash, lease, probing, promote, repair, version::version_json},
    hex, identity, parse_version, routes,
    routes::Route,
    transport::{appends, outgoing, outgoing::Outgoing, requests, snapshot},
};
use crate::{
    config::ETCD_VERSION,
    gate::Gate,
    net::{accept::accept, idle_timeout::NotSilent},
    runtime::{
        host::{Clock, Listener},
        spawner::Spawner,
        tasks,
        timer::NodeTimer,
    },
};

/// The most concurrent requests that a peer may have on one HTTP/2 connection.
const REQUESTS_MAX: u32 = 10_000;

/// Serves peers for as long as the node runs.
pub async fn serve(context: Context, mut listener: Box<dyn Listener>) {
    let clock = context.host.clock.clone();
    accept_peers(&mut *listener, clock, move |request| {
        let context = context.clone();
        async move { respond(&context, request).await }
    })
    .await;
}

/// Answers peers while `start` reads this member's data or creates it. `has_data` says whether the member already has a
/// cluster.
///
/// Members that bootstrap a cluster together ask each other whether the cluster already exists. If they answered only
/// once they had started, they would all wait for each other.
pub async fn answer_while_starting<T>(
    listeners: &mut [Box<dyn Listener>],
    clock: &Arc<dyn Clock>,
    has_data: bool,
    start: impl Future<Output = T>,
) -> T {
    let reason = if has_data { "this member still reads its log\n" } else { "this member has no cluster yet\n" };
    let answer = move |request: Request<Incoming>| async move {
        let asks_for_members = matches!(routes::find(request.uri().path()), Some((Route::Members, _)));
        let status =
            if asks_for_members && !has_data { StatusCode::NOT_FOUND } else { StatusCode::SERVICE_UNAVAILABLE };
        let mut answer = text(status, reason.to_owned());
        // Close the connection, because it would keep giving this answer after the start, and etcd reuses its
        // connections.
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        answer
    };
    let accepting = listeners.iter_mut().map(|listener| accept_peers(&mut **listener, clock.clone(), answer));
    match select(pin!(start), join_all(accepting.map(Box::pin))).await {
        Either::Left((started, _)) => started,
        Either::Right(..) => unreachable!("listeners accept for ever"),
    }
}

/// The longest time that a new connection may stay silent when the member is short of connections. Silent connections
/// come from etcd: if it dials for a request and another connection becomes free first, it sends the request there and
/// keeps the new connection unused.
const CROWDED_SILENCE_MAX: Duration = Duration::from_millis(200);

async fn accept_peers<F>(
    listener: &mut dyn Listener,
    clock: Arc<dyn Clock>,
    answer: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) where
    F: Future<Output = Response<Answer>> + Send + 'static,
{
    let timeout = Duration::from_millis(REQUEST_HEAD_TIMEOUT_MS);
    let mut builder = auto::Builder::new(Spawner);
    builder
        .http2()
        .timer(NodeTimer(clock.clone()))
        .keep_alive_interval(timeout)
        .auto_date_header(false)
        .max_concurrent_streams(REQUESTS_MAX)
        .max_pending_accept_reset_streams(REQUESTS_MAX as usize);
    builder.http1().header_read_timeout(timeout).max_buf_size(PEER_READ_BUFFER_BYTES);
    accept(listener, &*clock, "a peer", |io, origin| {
        let (answer, mut builder) = (answer.clone(), builder.clone());
        let io = NotSilent::new(io, clock.sleep(if origin.is_crowded { CROWDED_SILENCE_MAX } else { timeout }));
        // etcd keeps up to 1,024 idle connections to each peer. So when the member is short of connections, each new
        // one is closed after its answer.
        builder.http1().timer(NodeTimer(clock.clone())).keep_alive(!origin.is_crowded);
        tasks::spawn(async move {
            let service = service_fn(move |request| {
                let answer = answer(request);
                async move { Ok::<_, Infallible>(answer.await) }
            });
            // An error needs no attention here, because the peer dials again.
            let _ = builder.serve_connection(TokioIo::new(io), service).await;
        });
    })
    .await;
}

/// The body of an answer to a peer.
pub enum Answer {
    /// An endless stream of raft messages.
    Stream(outgoing::Body),
    Text(Full<Bytes>),
    Pieces(snapshot::StreamedBody),
}

impl Body for Answer {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut *self {
            Answer::Stream(body) => Pin::new(body).poll_frame(cx),
            Answer::Text(text) => Pin::new(text).poll_frame(cx),
            Answer::Pieces(pieces) => Pin::new(pieces).poll_frame(cx),
        }
    }
}

async fn respond(context: &Context, request: Request<Incoming>) -> Response<Answer> {
    if is_from_browser(request.headers()) {
        return text(StatusCode::MISDIRECTED_REQUEST, "this port is for members, and serves no browser\n".into());
    }
    let route = routes::find(request.uri().path());
    let is_about_lease = matches!(route, Some((Route::Lease, _)));
    let answer = match route {
        Some((route, method)) if request.method() == method => answer(context, route, request).await,
        Some(_) => Err((StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".into())),
        None => Err(not_found()),
    };
    let mut response = answer.map_or_else(|(status, reason)| text(status, reason), Response::new);
    // As in etcd, answers about leases have no headers that identify the sender. There may be very many of them.
    if is_about_lease {
        return response;
    }
    let headers = response.headers_mut();
    let cluster = context.cluster.to_string();
    headers.insert("X-Etcd-Cluster-ID", cluster.parse().expect("hexadecimal digits"));
    headers.insert("X-Server-Version", ETCD_VERSION.parse().expect("a version"));
    headers.insert(RUN_HEADER, context.run.parse().expect("hexadecimal digits"));
    identity::add_to_answer(context, headers);
    response
}

/// Returns whether a browser sent the request. Without this check a web site could act as a member, if its visitor's
/// machine can reach this port. No member sends `Origin` or `Accept-Language`, and a script cannot make a browser leave
/// out both.
fn is_from_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.contains_key(ACCEPT_LANGUAGE)
}

type Rejection = (StatusCode, String);

async fn answer(context: &Context, route: Route, request: Request<Incoming>) -> Result<Answer, Rejection> {
    match route {
        Route::Stream => Ok(Answer::Stream(Outgoing::attach(&receiver(context, &request)?))),
        Route::Appends => Ok(Answer::Pieces(appends::stream(context.host.clock.clone(), receiver(context, &request)?))),
        Route::Promote => {
            let learner = routes::id_in(request.uri().path()).parse().map_err(|_| not_found())?;
            promote(context, request.headers(), MemberId(learner)).await
        }
        Route::Lease => {
            let (head, body) = request.into_parts();
            let answer = lease::answer(&context.host, &context.handle, head.uri.path(), body).await?;
            Ok(Answer::Text(Full::new(answer.into())))
        }
        Route::Message => {
            check_cluster(context, request.headers())?;
            let from = hex(request.headers(), "X-Server-From").map(MemberId).ok_or_else(unknown_sender)?;
            let peer = sender(context, request.headers(), from)?;
            check_sender(context, request.headers(), &peer)?;
            let (head, body) = request.into_parts();
            requests::take(context, &peer, &head.headers, body).await?;
            Err((StatusCode::NO_CONTENT, String::new()))
        }
        Route::Hash => {
            // Like etcd, check the cluster id only if the request has one.
            if request.headers().contains_key("X-Etcd-Cluster-ID") {
                check_cluster_id(context, request.headers())?;
            }
            Ok(Answer::json(hash::answer(context, request.into_body()).await?))
        }
        Route::Repair => {
            check_cluster_id(context, request.headers())?;
            repair::answer(context, request.into_body()).await?;
            Err((StatusCode::NO_CONTENT, String::new()))
        }
        Route::Snapshot => snapshot(context, request).await,
        Route::Copy => copy(context, request.headers()).await,
        Route::Members => Ok(Answer::json(members(&context.table.lock().membership))),
        Route::Version => Ok(Answer::json(version_json(&context.handle))),
        Route::Downgrade => {
            // As in etcd, this is a linearizable read.
            let failed = |error| (StatusCode::INTERNAL_SERVER_ERROR, format!("failed linearized read: {error}\n"));
            let view = context.handle.read().await.map_err(failed)?;
            Ok(Answer::Text(Full::new(view.downgrade.unwrap_or_default().target.is_some().to_string().into())))
        }
        Route::Users => Ok(Answer::Text(Full::default())),
        Route::Probing => Ok(Answer::json(probing::answer(&*context.host.clock))),
    }
}

impl Answer {
    fn json(text: String) -> Answer {
        Answer::Text(Full::new(text.into()))
    }
}

/// Returns the members as etcd lists them: a JSON array.
fn members(membership: &Membership) -> String {
    let members: Vec<_> = membership.members().collect();
    serde_json::to_string(&members).expect("members are plain data")
}

async fn snapshot(context: &Context, request: Request<Incoming>) -> Result<Answer, Rejection> {
    check_cluster(context, request.headers())?;
    let from = hex(request.headers(), "X-Server-From").map(MemberId);
    if from.is_some_and(|from| context.table.lock().membership.is_removed(from)) {
        return Err(gone());
    }
    let checksum = match request.headers().get(snapshot::CHECKSUM_HEADER) {
        None => false,
        Some(kind) if kind == snapshot::CHECKSUM_KIND => true,
        Some(kind) => {
            let (known, kind) = (snapshot::CHECKSUM_KIND, String::from_utf8_lossy(kind.as_bytes()));
            let reason = format!("the snapshot has a checksum of the unknown kind {kind:?}; expected {known}\n");
            return Err((StatusCode::PRECONDITION_FAILED, reason));
        }
    };
    // A member that has just started may not know the sender yet. Refusing is harmless, because the leader sends the
    // snapshot again.
    let unknown = || (StatusCode::SERVICE_UNAVAILABLE, "error sender not found\n".to_owned());
    let peer = from.and_then(|from| context.peer(from)).ok_or_else(unknown)?;
    check_identity(context, request.headers(), &peer)?;
    match snapshot::take(context, request.into_body(), checksum).await {
        (StatusCode::NO_CONTENT, _) => Err((StatusCode::NO_CONTENT, String::new())),
        rejection => Err(rejection),
    }
}

/// Sends a copy of this member's data for a repair. The caller must name itself as a member. As with raft messages,
/// only TLS between peers proves that it is one.
async fn copy(context: &Context, headers: &HeaderMap) -> Result<Answer, Rejection> {
    check_cluster(context, headers)?;
    let from = hex(headers, "X-Server-From").map(MemberId).ok_or_else(unknown_sender)?;
    let membership = context.table.lock().membership.clone();
    if membership.get(from).is_none() {
        return Err(if membership.is_removed(from) { gone() } else { unknown_sender() });
    }
    // Compare identities first, because this member may be running on an older copy of its data directory, and the
    // caller may be the only one that can still tell.
    if let Some(peer) = context.peer(from) {
        check_identity(context, headers, &peer)?;
    }
    let copied = copy::answer(context, headers).await;
    copied.map(Answer::Pieces).map_err(|reason| (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"))
}

/// Promotes a learner for another member's client, because only the leader knows whether the learner has caught up.
async fn promote(context: &Context, headers: &HeaderMap, learner: MemberId) -> Result<Answer, Rejection> {
    let gate = Gate::new(context.handle.clone(), &context.host);
    // Trust the forwarded certificate name without proof. A caller that can use the peer port and knows the cluster id
    // could send log entries anyway.
    let trusts_name = context.handle.issuer.config.trusts_certificates && check_cluster_id(context, headers).is_ok();
    let who = promote::credentials(headers, trusts_name);
    let promoted = async { gate.change(&gate.admit_root(&who).await?, ConfChange::Promote(learner), TraceId(0)).await };
    let promoted = promoted.await;
    context.metrics.promotion_answered(promoted.as_ref().err().copied());
    match promoted {
        Ok(membership) => Ok(Answer::json(members(&membership))),
        Err(error) => {
            let status = match error {
                RequestError::MemberNotFound => StatusCode::NOT_FOUND,
                RequestError::NotLearner | RequestError::LearnerNotReady => StatusCode::PRECONDITION_FAILED,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            Err((status, format!("etcdserver: {error}\n")))
        }
    }
}

fn not_found() -> Rejection {
    (StatusCode::NOT_FOUND, "404 page not found\n".into())
}

fn unknown_sender() -> Rejection {
    (StatusCode::NOT_FOUND, "error sender not found\n".into())
}

fn gone() -> Rejection {
    (StatusCode::GONE, "the member has been permanently removed from the cluster\n".into())
}

fn text(status: StatusCode, text: String) -> Response<Answer> {
    let mut response = Response::new(Answer::Text(Full::new(text.into())));
    *response.status_mut() = status;
    response
}

/// Finds the peer that asks for a stream. It checks the request in etcd's order (`streamHandler` in
/// `server/etcdserver/api/rafthttp/http.go`). Then, unlike etcd, it compares the two members' data directories.
fn receiver(context: &Context, request: &Request<Incoming>) -> Result<Arc<Peer>, Rejection> {
    let from = routes::id_in(request.uri().path());
    let headers = request.headers();
    check_cluster(context, headers)?;
    let from = MemberId(u64::from_str_radix(from, 16).map_err(|_| not_found())?);
    let peer = sender(context, headers, from)?;
    if !has(headers, "X-Raft-To", context.member) {
        return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch\n".into()));
    }
    check_sender(context, headers, &peer)?;
    Ok(peer)
}

/// Returns the peer that sent a request. An unknown sender is added with the URLs in its headers, because it may be a
/// new member that this member's log does not list yet.
fn sender(context: &Context, headers: &HeaderMap, from: MemberId) -> Result<Arc<Peer>, Rejection> {
    if context.table.lock().membership.is_removed(from) {
        return Err(gone());
    }
    if let Some(peer) = context.peer(from) {
        return Ok(peer);
    }
    let urls = headers.get("X-PeerURLs").and_then(|urls| urls.to_str().ok());
    let urls = urls.filter(|urls| !urls.is_empty());
    let urls: Vec<_> = urls.into_iter().flat_map(|urls| urls.split(',')).map(str::to_owned).collect();
    if urls.is_empty() {
        return Err(unknown_sender());
    }
    context.add_remotes([(from, urls)]);
    context.peer(from).ok_or_else(not_found)
}

fn check_identity(context: &Context, headers: &HeaderMap, peer: &Peer) -> Result<(), Rejection> {
    let refusal = |reason| (StatusCode::CONFLICT, format!("member {} says of its caller: {reason}\n", context.member));
    identity::check(context, peer, headers).map_err(refusal)
}

/// Fails unless raft messages may be exchanged with the process that claims to be `peer`. The data directory identities
/// must agree, and no other process may be answering at the peer's URLs.
fn check_sender(context: &Context, headers: &HeaderMap, peer: &Peer) -> Result<(), Rejection> {
    check_identity(context, headers, peer)?;
    let run = headers.get(RUN_HEADER).and_then(|run| run.to_str().ok());
    if run.is_some_and(|run| !peer.incoming.accepts_run(run, context.host.clock.now())) {
        let reason = format!("another process answers at the peer URLs of member {}\n", peer.id);
        return Err((StatusCode::LOCKED, reason));
    }
    Ok(())
}

fn check_cluster(context: &Context, headers: &HeaderMap) -> Result<(), Rejection> {
    check_version(headers)?;
    check_cluster_id(context, headers)
}

fn check_cluster_id(context: &Context, headers: &HeaderMap) -> Result<(), Rejection> {
    let fits = has(headers, "X-Etcd-Cluster-ID", context.cluster);
    if fits { Ok(()) } else { Err((StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n".into())) }
}

/// Whether a header has exactly this id. Like etcd, this compares the texts and not the numbers.
fn has(headers: &HeaderMap, name: &str, id: impl ToString) -> bool {
    headers.get(name).is_some_and(|value| *value == id.to_string())
}

/// Checks that each side has at least the version that the other side demands, as etcd's `checkVersionCompatibility`
/// does. A missing header means version 2.0.
fn check_version(headers: &HeaderMap) -> Result<(), Rejection> {
    let version = |name| {
        let text = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("2.0.0");
        parse_version(text)
    };
    let fits = version("X-Server-Version") >= parse_version(MIN_CLUSTER_VERSION)
        && version("X-Min-Cluster-Version").is_some_and(|min| Some(min) <= parse_version(ETCD_VERSION));
    match fits {
        true => Ok(()),
        false => Err((StatusCode::PRECONDITION_FAILED, "incompatible version\n".into())),
    }
}
