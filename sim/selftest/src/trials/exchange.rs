//! Sends a single request, which may be one that no client library would send, and renders the answer as text.
use std::{collections::BTreeMap, fmt, io::Write as _, time::Duration};

use bytes::Bytes;
use detcd_node::{
    api::TRACE_KEY,
    runtime::host::{ConnectionKind, Net},
};
use detcd_sim_core::workload::Channel;
use detcd_world::executor;
use flate2::{Compression, write::GzEncoder};
use http::HeaderMap;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{Status, body::Body};
use tower::ServiceExt;

/// The trace id of every request that this module sends. Without a trace id, a write would be mistaken for one that the
/// member has proposed by itself.
const TRACE: u64 = 1 << 62;
/// The HTTP/2 connection preface, followed by an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The request timeout is divided by this number to get a waiting time. If a connection stays silent for that long, the
/// member is considered to have left it open.
const QUIET_DIVISOR: u32 = 5;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Exchange {
    /// The kind of request to send. It is, for example, `POST /v3/kv/range` for HTTP/1, `GRPC /etcdserverpb.KV/Range`
    /// for gRPC, `FRAMES` for HTTP/2 frames after the preface, or `BYTES` for raw bytes. `FRAMES` and `BYTES` are
    /// followed by a description of what is sent.
    pub send: String,
    pub headers: BTreeMap<String, String>,
    /// The first bytes of the body, in hexadecimal with optional spaces. The rest of the body is the text in `body`,
    /// followed by as many space characters as `spaces` says.
    pub hex: String,
    pub body: String,
    pub spaces: usize,
    /// Macros for building long bodies. Each name maps to `(count, text)`, and `$NAME` in `hex` or `body` expands to
    /// `count` copies of `text`, separated by commas. A text may itself use names that sort after its own. Finally,
    /// each `####` is replaced with a running number, starting at 0000.
    pub lists: BTreeMap<String, (usize, String)>,
    /// Whether to send the body as one compressed gRPC message.
    pub gzip: bool,
    /// The number of lines to read from an endless answer.
    pub lines: Option<usize>,
    /// The number of bytes to read from an endless answer that has no lines.
    pub bytes: Option<usize>,
}

/// The response to an exchange. Its text has the status, then the headers that matter, then the body.
pub struct Response {
    pub text: String,
    pub headers: HeaderMap,
}

impl Exchange {
    /// Builds a POST request to `/v3/{path}` on the JSON gateway.
    pub fn post(path: &str, body: &str) -> Exchange {
        Exchange { send: format!("POST /v3/{path}"), body: body.to_owned(), ..Exchange::default() }
    }

    pub fn get(path: &str) -> Exchange {
        Exchange { send: format!("GET {path}"), ..Exchange::default() }
    }

    /// Whether the exchange sends raw bytes or frames, so that a closed connection counts as an answer. Another fault
    /// that closes the connection can then be mistaken for the member's answer.
    pub fn is_bare(&self) -> bool {
        self.send.starts_with("BYTES") || self.send.starts_with("FRAMES")
    }

    /// Sends the request. Returns `None` if no complete answer came in time.
    pub async fn make(&self, net: &dyn Net, url: &str, timeout: Duration) -> Option<Response> {
        let (method, path) = self.send.split_once(' ').expect("a method and a path");
        let answer = async {
            match method {
                "BYTES" => self.send_bytes(net, url, b"", timeout / QUIET_DIVISOR).await,
                "FRAMES" => self.send_bytes(net, url, PREFACE, timeout / QUIET_DIVISOR).await,
                "GRPC" => self.call(net, url, path).await,
                _ => self.request(net, url, method, path).await,
            }
        };
        executor::timeout(timeout, Box::pin(answer)).await?
    }

    async fn request(&self, net: &dyn Net, url: &str, method: &str, path: &str) -> Option<Response> {
        let io = net.connect(ConnectionKind::Client, url).await.ok()?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await.ok()?;
        executor::spawn(connection);
        let trace = format!("grpc-metadata-{TRACE_KEY}");
        let mut request = self.head(method, path).header(trace, TRACE);
        if !self.headers.contains_key("host") {
            request = request.header("host", url.trim_start_matches("http://"));
        }
        let request = request.body(Full::new(self.bytes())).expect("a valid request");
        let (head, mut body) = sender.send_request(request).await.ok()?.into_parts();
        let mut text = head.status.as_u16().to_string();
        for name in ["allow", "access-control-allow-origin"] {
            text.extend(head.headers.get(name).and_then(|value| Some(format!(" {name}={}", value.to_str().ok()?))));
        }
        text.push(' ');
        let end = self.bytes.map_or(usize::MAX, |bytes| text.len() + bytes);
        while text.len() < end
            && self.lines.is_none_or(|lines| text.matches('\n').count() < lines)
            && let Some(frame) = body.frame().await
        {
            text += &String::from_utf8_lossy(&frame.ok()?.into_data().unwrap_or_default());
        }
        Some(Response { text, headers: head.headers })
    }

    /// Makes a gRPC call. The resulting text has the status and the bytes of all messages, or only of the first message
    /// if the stream is endless.
    async fn call(&self, net: &dyn Net, url: &str, path: &str) -> Option<Response> {
        let channel = Channel::connect_to(net, url).await.ok()?;
        let request = self.head("POST", &format!("{url}{path}")).header("content-type", "application/grpc");
        let request = request.header(TRACE_KEY, TRACE).body(Body::new(Full::new(self.bytes())));
        let (head, mut body) = channel.oneshot(request.expect("a valid request")).await.ok()?.into_parts();
        let mut status = Status::from_header_map(&head.headers);
        let mut messages = Vec::new();
        while status.is_none() {
            match body.frame().await?.ok()?.into_data() {
                Ok(data) => messages.extend(data),
                Err(frame) => status = Status::from_header_map(frame.trailers_ref()?),
            }
            if self.lines.is_some() && !messages.is_empty() {
                status = Some(Status::ok(""));
            }
        }
        let status = status?;
        let text = format!("{:?}: {}{}", status.code(), status.message(), hex(&messages));
        Some(Response { text, headers: head.headers })
    }

    /// Sends `first` and then the body as raw bytes. Reads until the member closes the connection, or is silent for
    /// `quiet`. The resulting text is `closed` or `open` respectively, followed by the printable bytes that were
    /// received.
    async fn send_bytes(&self, net: &dyn Net, url: &str, first: &[u8], quiet: Duration) -> Option<Response> {
        let mut io = net.connect(ConnectionKind::Client, url).await.ok()?;
        // The member may close the connection before it has read everything.
        let _ = io.write_all(&[first, &self.bytes()].concat()).await;
        let mut received = Vec::new();
        let end = loop {
            match executor::timeout(quiet, io.read_buf(&mut received)).await {
                None => break "open",
                Some(Ok(0) | Err(_)) => break "closed",
                Some(Ok(_)) => {}
            }
        };
        received.retain(|byte| (b' '..=b'~').contains(byte));
        Some(Response { text: format!("{end} {}", String::from_utf8_lossy(&received)), headers: HeaderMap::new() })
    }

    fn head(&self, method: &str, uri: &str) -> http::request::Builder {
        let request = http::Request::builder().method(method).uri(uri);
        self.headers.iter().fold(request, |request, (name, value)| request.header(name, value))
    }

    fn with_lists(&self, text: &str) -> String {
        let mut body = text.to_owned();
        for (name, (count, text)) in &self.lists {
            body = body.replace(&format!("${name}"), &vec![text.as_str(); *count].join(","));
        }
        let mut parts = body.split("####");
        let first = parts.next().unwrap_or_default().to_owned();
        parts.enumerate().fold(first, |text, (number, part)| text + &format!("{number:04}") + part)
    }

    fn bytes(&self) -> Bytes {
        let mut bytes = unhex(&self.with_lists(&self.hex));
        bytes.extend(self.with_lists(&self.body).bytes());
        bytes.resize(bytes.len() + self.spaces, b' ');
        if self.gzip {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            let message = encoder.write_all(&bytes).and_then(|()| encoder.finish()).expect("it writes into memory");
            bytes = [&[1][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        }
        bytes.into()
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.send)?;
        if self.is_bare() {
            return Ok(());
        }
        self.headers.iter().try_for_each(|(name, value)| write!(f, " {name}={value}"))?;
        [&self.hex, &self.body].into_iter().filter(|part| !part.is_empty()).try_for_each(|part| write!(f, " {part}"))
    }
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes hexadecimal digits, and ignores all other characters.
pub fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<_> = text.chars().filter_map(|digit| digit.to_digit(16)).collect();
    digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
}

/// Whether this answer means that the member cannot serve at the moment. The checkers of the clients' calls decide
/// whether a member may be unavailable.
pub fn is_excuse(answer: &str) -> bool {
    const EXCUSES: [&str; 11] = [
        "etcdserver: no leader",
        "etcdserver: leader changed",
        "failed linearized read: ",
        "request timed out",
        "etcdserver: server stopped",
        "etcdserver: too many requests",
        "etcdserver: unhealthy cluster",
        "etcdserver: corrupt cluster",
        "rpc not supported for learner",
        "this member still reads its log",
        "this member has no cluster yet",
    ];
    EXCUSES.iter().any(|excuse| answer.contains(excuse))
}
