//! Plain HTTP on the client and metrics URLs: `/health`, `/livez`, `/readyz`, `/version`, `/metrics` and `/debug/vars`,
//! as etcd answers them in `server/etcdserver/api/etcdhttp`.
use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use detcd_core::{
    limits::REQUEST_HEAD_TIMEOUT_MS,
    replica::Status,
    state_machine::{alarms::AlarmKind, auth::Action},
    types::MemberId,
};
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{ALLOW, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};
use tonic::body::Body;

use crate::{
    metrics::Metrics,
    net::{accept::accept, idle_timeout::NotSilent},
    peers::calls::version::version_json,
    runtime::{
        host::{Host, Listener},
        spawner::Spawner,
        tasks,
        timer::NodeTimer,
    },
    shared::inbox::Handle,
};

pub const PLAIN: &str = "text/plain; charset=utf-8";

/// The state from which the pages are made.
#[derive(Clone)]
pub struct Pages {
    handle: Handle,
    metrics: Arc<Metrics>,
    host: Host,
}

impl Pages {
    pub fn new(handle: Handle, metrics: Arc<Metrics>, host: Host) -> Pages {
        Pages { handle, metrics, host }
    }
}

/// Serves only the health checks and metrics, for `--listen-metrics-urls`.
pub async fn serve(pages: Pages, mut listener: Box<dyn Listener>) {
    let clock = pages.host.clock.clone();
    let timeout = Duration::from_millis(REQUEST_HEAD_TIMEOUT_MS);
    let mut builder = auto::Builder::new(Spawner);
    builder.http1().header_read_timeout(timeout).title_case_headers(true);
    builder.http2().timer(NodeTimer(clock.clone())).keep_alive_interval(timeout);
    accept(&mut *listener, &*clock, "a client", |io, _| {
        let (pages, mut builder, io) = (pages.clone(), builder.clone(), NotSilent::new(io, clock.sleep(timeout)));
        builder.http1().timer(io.head_timer(clock.clone()));
        let service = service_fn(move |request: Request<Incoming>| {
            let pages = pages.clone();
            async move { Ok::<_, Infallible>(respond(&pages, &request).await) }
        });
        // An error here concerns only this client.
        tasks::spawn(async move { drop(builder.serve_connection(TokioIo::new(io), service).await) });
    })
    .await;
}

#[derive(Debug, Clone, Copy)]
enum Page {
    Health,
    /// A page of health checks. Each check also has a path of its own, below the page's path.
    Checks(&'static [Check]),
    Version,
    Variables,
    Metrics,
}

/// The pages by path. `SECURITY.md` says what each one reveals.
const PAGES: [(&str, Page); 6] = [
    ("/health", Page::Health),
    ("/livez", Page::Checks(ALIVE)),
    ("/readyz", Page::Checks(READY)),
    ("/version", Page::Version),
    ("/debug/vars", Page::Variables),
    ("/metrics", Page::Metrics),
];

pub fn paths() -> impl Iterator<Item = &'static str> {
    PAGES.into_iter().map(|(path, _)| path)
}

pub fn has(path: &str) -> bool {
    find(path).is_some()
}

fn find(path: &str) -> Option<Page> {
    PAGES.into_iter().find_map(|(known, page)| match (page, path.strip_prefix(known)?) {
        (page, "") => Some(page),
        (Page::Checks(all), rest) => {
            let at = all.iter().position(|check| Some(check.name()) == rest.strip_prefix('/'))?;
            Some(Page::Checks(&all[at..=at]))
        }
        _ => None,
    })
}

pub async fn respond<B>(pages: &Pages, request: &Request<B>) -> Response<Body> {
    let Pages { handle, metrics, host } = pages;
    let path = request.uri().path();
    let query = request.uri().query().unwrap_or_default();
    match find(path) {
        None => plain(StatusCode::NOT_FOUND, "404 page not found\n".into()),
        Some(Page::Health | Page::Checks(_) | Page::Version | Page::Variables) if request.method() != Method::GET => {
            let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".into());
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
            response
        }
        Some(Page::Health) => {
            let response = health(handle, query).await;
            let is_healthy = response.status() == StatusCode::OK;
            let counter = if is_healthy { &metrics.healthy_answers } else { &metrics.unhealthy_answers };
            counter.fetch_add(1, Relaxed);
            response
        }
        Some(Page::Checks(checks)) => run_checks(pages, checks, path, query).await,
        Some(Page::Version) => text(StatusCode::OK, "application/json", version_json(handle)),
        Some(Page::Variables) => text(StatusCode::OK, "application/json; charset=utf-8", variables(pages)),
        Some(Page::Metrics) => {
            let metrics =
                metrics.render(handle.member, handle.cluster_version().as_deref(), host.probe.process_stats());
            text(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8; escaping=underscores", metrics)
        }
    }
}

/// A condition for a member to be alive or ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// The checks of `/livez`.
const ALIVE: &[Check] = &[Check::SerializableRead];
/// The checks of `/readyz`.
const READY: &[Check] = &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    /// Runs the check. An error says why it failed.
    async fn run(self, handle: &Handle) -> Result<(), String> {
        let read_error = |error| format!("etcdserver: {error}");
        match self {
            Check::SerializableRead => handle.view_for(Action::Inspect).await.map(drop).map_err(read_error),
            Check::LinearizableRead => handle.read_for(Action::Inspect).await.map(drop).map_err(read_error),
            Check::NonLearner if handle.status().is_learner => Err("not supported for learner".to_owned()),
            Check::NonLearner => Ok(()),
            Check::DataCorruption => match handle.view_for(Action::Inspect).await {
                Ok(view) if view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::CORRUPT) => {
                    Err("alarm activated: CORRUPT".to_owned())
                }
                _ => Ok(()),
            },
        }
    }
}

/// Answers `ok`, or says which checks failed. With `verbose` in the query it always lists all of them, and
/// `exclude=NAME` leaves one out.
async fn run_checks(
    Pages { handle, metrics, .. }: &Pages,
    checks: &[Check],
    path: &str,
    query: &str,
) -> Response<Body> {
    let kind = if path.starts_with("/livez") { "livez" } else { "readyz" };
    let mut list = String::new();
    let mut status = StatusCode::OK;
    for check in checks {
        let name = check.name();
        if query.split('&').any(|pair| pair.strip_prefix("exclude=") == Some(name)) {
            continue;
        }
        let result = check.run(handle).await;
        metrics.checked(kind, name, result.is_ok());
        match result {
            Ok(()) => list += &format!("[+]{name} ok\n"),
            Err(reason) => {
                status = StatusCode::SERVICE_UNAVAILABLE;
                list += &format!("[-]{name} failed: {reason}\n");
            }
        }
    }
    let is_verbose = query.split('&').any(|pair| pair == "verbose" || pair.starts_with("verbose="));
    plain(
        status,
        match status {
            StatusCode::OK if is_verbose => list + "ok\n",
            StatusCode::OK => "ok\n".to_owned(),
            _ => list + "\n",
        },
    )
}

/// Answers `/health`. The member is healthy if no alarm is raised and a linearizable read succeeds. With
/// `serializable=true` in the query, a local read is enough. `exclude=NOSPACE` ignores that alarm.
async fn health(handle: &Handle, query: &str) -> Response<Body> {
    let serializable = query.split('&').any(|pair| pair == "serializable=true");
    let ignored: Vec<_> = query.split('&').filter_map(|pair| pair.strip_prefix("exclude=")).collect();
    let read_error = |error| format!("RANGE ERROR:etcdserver: {error}");
    let alarm = match handle.view_for(Action::Inspect).await {
        Ok(view) => view.alarms.iter().map(|alarm| alarm.kind.name()).find(|name| !ignored.contains(name)),
        Err(_) => None,
    };
    let reason = if let Some(alarm) = alarm {
        Some(format!("ALARM {alarm}"))
    } else if serializable {
        handle.view_for(Action::Inspect).await.err().map(read_error)
    } else if handle.status().leader.is_none() {
        Some("RAFT NO LEADER".to_owned())
    } else {
        handle.read_for(Action::Inspect).await.err().map(read_error)
    };
    let health = if reason.is_some() { "false" } else { "true" };
    let body = serde_json::json!({ "health": health, "reason": reason.as_deref().unwrap_or_default() });
    // The body is JSON, but etcd declares it as plain text.
    match reason {
        None => text(StatusCode::OK, PLAIN, body.to_string()),
        Some(_) => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{body}\n")),
    }
}

/// Returns the state of this member, as etcd's `/debug/vars` shows it. The variables of Go's runtime are left out.
fn variables(Pages { handle, host, .. }: &Pages) -> String {
    let Status { leader, term, committed, applied, .. } = handle.status();
    let state = if leader == Some(handle.member) { "StateLeader" } else { "StateFollower" };
    serde_json::json!({
        "file_descriptor_limit": host.probe.process_stats().map(|stats| stats.files_max),
        "raft.status": {
            "id": handle.member.to_string(), "term": term.0, "commit": committed.0, "applied": applied.0,
            "lead": format!("{:x}", MemberId::or_zero(leader)), "raftState": state,
        },
    })
    .to_string()
}

/// Builds a plain-text response with the headers that Go's `http.Error` sets.
pub fn plain(status: StatusCode, body: String) -> Response<Body> {
    let mut response = text(status, PLAIN, body);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub fn text(status: StatusCode, kind: &'static str, body: String) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(body))));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, kind.parse().expect("a valid header value"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        sync::Notify,
        task::yield_now,
    };

    use super::*;
    use crate::shared::{
        testing,
        testing::{Once, Ticks},
    };

    /// Load balancers keep idle connections for minutes. They would answer 502 if the member closed one just as a
    /// request was sent.
    #[tokio::test]
    async fn a_client_may_be_idle_before_a_request_but_not_within_its_head() {
        let tick = Arc::<Notify>::default();
        let host = Host { clock: Arc::new(Ticks(tick.clone())), ..testing::host() };
        let pages = Pages { handle: testing::handle(), metrics: Arc::default(), host };
        let (mut client, server) = duplex(4 << 10);
        tokio::spawn(serve(pages, Box::new(Once(Some(Box::new(server))))));
        let timeouts_end = async || {
            for _ in 0..20 {
                yield_now().await;
                tick.notify_waiters();
            }
        };
        let mut buffer = [0; 4 << 10];
        for _ in 0..3 {
            client.write_all(b"GET /version HTTP/1.1\r\nHost: n1\r\n\r\n").await.unwrap();
            let len = client.read(&mut buffer).await.unwrap();
            assert!(buffer[..len].starts_with(b"HTTP/1.1 200"), "{:?}", String::from_utf8_lossy(&buffer[..len]));
            timeouts_end().await;
        }
        client.write_all(b"GET /version HTTP/1.1\r\nHo").await.unwrap();
        timeouts_end().await;
        assert_eq!(client.read(&mut buffer).await.unwrap(), 0);
    }
}
