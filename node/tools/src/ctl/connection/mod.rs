//! One connection to one member, which carries gRPC messages as bytes.
mod proxy;

use std::{
    borrow::Cow,
    io,
    path::Path,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BufMut, Bytes};
use detcd_node::{
    config::{unescape_zone, without_zone},
    runtime::host::Io,
};
use detcd_os::tcp;
use futures::{FutureExt, channel::oneshot, stream::BoxStream};
use http::{StatusCode, Uri, uri::PathAndQuery};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::UnixStream,
};
use tonic::{
    Request, Status, Streaming,
    body::Body,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use super::{options::Options, status::NOT_FOR_CLIENTS};

pub const NO_ENDPOINT: &str = "an endpoint looks like http://127.0.0.1:2379";
const TRY_TLS: &str = "if it serves TLS, use https:// and --cacert";

#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Body>,
    origin: Uri,
}

/// A parsed endpoint.
#[derive(Debug, PartialEq, Eq)]
pub struct Place<'a> {
    socket: Option<&'a Path>,
    /// The address as `host:port`. For a Unix socket it is the name of the socket's file.
    address: Cow<'a, str>,
    has_tls: bool,
}

impl<'a> Place<'a> {
    /// Parses an endpoint. `has_tls` says whether to use TLS if the endpoint's scheme leaves that open.
    pub fn new(endpoint: &'a str, has_tls: bool) -> Place<'a> {
        let unix = |path: &'a str, has_tls| {
            let path = path.strip_prefix("//").unwrap_or(path);
            let address = path.rsplit('/').next().unwrap_or(path).into();
            Place { socket: Some(Path::new(path)), address, has_tls }
        };
        let address = |rest: &'a str| rest.trim_start_matches('/').split('/').next().unwrap_or(rest);
        let url = |rest, has_tls| Place { socket: None, address: unescape_zone(address(rest)), has_tls };
        match endpoint.split_once(':') {
            Some(("unix", path)) => unix(path, has_tls),
            Some(("unixs", path)) => unix(path, true),
            Some(("http", rest)) => url(rest, false),
            Some(("https", rest)) => url(rest, true),
            _ => Place { socket: None, address: address(endpoint).into(), has_tls },
        }
    }

    /// Returns the value for the `Host` header or the `:authority` of requests to this endpoint.
    pub fn authority(&self) -> Cow<'_, str> {
        if self.socket.is_some() || self.address.starts_with(':') {
            return "localhost".into();
        }
        without_zone(&self.address)
    }

    pub fn lacks_port(&self) -> bool {
        self.socket.is_none() && self.address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err())
    }

    /// Connects to the endpoint. `protocol` is the name to offer in ALPN.
    pub async fn dial(&self, options: &Options, protocol: &[u8]) -> io::Result<Io> {
        let stream: Io = match (self.socket, self.address.rsplit_once(':')) {
            (Some(path), _) => Box::new(UnixStream::connect(path).await?),
            (None, Some(("", port))) => Box::new(tcp::connect(&format!("localhost:{port}")).await?),
            // Strip brackets from any host, because many guides put even an IPv4 address in brackets.
            (None, Some((host, port))) if let Ok(port) = port.parse::<u16>() => {
                Box::new(proxy::connect(host.trim_matches(['[', ']']), port).await?)
            }
            (None, _) => return Err(io::Error::other(NO_ENDPOINT)),
        };
        if !self.has_tls {
            return Ok(stream);
        }
        let connector = options.tls.connector().map_err(|text| io::Error::other(text.clone()))?;
        connector.connect(options.server_name.as_deref().unwrap_or(&self.address), protocol, stream).await
    }
}

impl Connection {
    /// Opens a connection. It returns only when the member has sent its first bytes, because the kernel also accepts
    /// connections for a process that hangs.
    pub async fn open(endpoint: &str, options: &Options) -> io::Result<Connection> {
        let place = Place::new(endpoint, options.tls.is_default);
        let (greeting, greeted) = oneshot::channel();
        let io = Greeting { io: place.dial(options, b"h2").await?, greeting: Some(greeting) };
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(options.ping_after)
            .keep_alive_timeout(options.ping_timeout);
        let (sender, connection) = builder.handshake(TokioIo::new(io)).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        greeted.await.unwrap_or_else(|_| judge(Ok(&[]))).map_err(io::Error::other)?;
        let scheme = if place.has_tls { "https" } else { "http" };
        let host = place.authority();
        Ok(Connection { sender, origin: format!("{scheme}://{host}").parse().map_err(io::Error::other)? })
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub async fn call(
        &self,
        path: &'static str,
        request: Request<BoxStream<'static, Bytes>>,
    ) -> Result<Streaming<Bytes>, Status> {
        let mut sender = self.sender.clone();
        let service = tower::service_fn(move |request| {
            sender.send_request(request).map(|answer| match answer {
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND => {
                    Err(Status::unimplemented(NOT_FOR_CLIENTS).into())
                }
                answer => answer.map_err(tower::BoxError::from),
            })
        });
        let mut grpc = Grpc::with_origin(service, self.origin.clone()).max_decoding_message_size(usize::MAX);
        Ok(grpc.streaming(request, PathAndQuery::from_static(path), Raw).await?.into_inner())
    }
}

/// Checks the result of the first read from a server. Returns an error with advice for the user if the server is
/// clearly not answering with HTTP/2.
fn judge(first: Result<&[u8], &io::Error>) -> Result<(), String> {
    const TLS_ALERT: u8 = 21;
    match first {
        Ok([] | [TLS_ALERT, ..]) => {
            Err(format!("it ends the connection, as a gateway without members does; {TRY_TLS}"))
        }
        Ok([b'H', ..]) => Err(format!("it answers with HTTP/1; check the port, and {TRY_TLS}")),
        Ok(_) => Ok(()),
        Err(error) if error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) => {
            Err(format!("{error}; it needs --cert and --key that are made for clients, by a CA that it trusts"))
        }
        Err(_) => judge(Ok(&[])),
    }
}

/// Wraps a connection, and reports through a channel whether the server's first bytes look like HTTP/2.
struct Greeting {
    io: Io,
    greeting: Option<oneshot::Sender<Result<(), String>>>,
}

impl AsyncRead for Greeting {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.io).poll_read(cx, buffer));
        if let Some(greeting) = self.greeting.take() {
            // The receiver may be gone, because another endpoint answered first.
            let _ = greeting.send(judge(read.as_ref().map(|()| buffer.filled())));
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Greeting {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match ready!(Pin::new(&mut self.io).poll_write(cx, bytes)) {
            // Hide a write error that occurs before the first read. That read will fail too, and its error includes the
            // server's reason.
            Err(_) if self.greeting.is_some() => Poll::Ready(Ok(bytes.len())),
            written => Poll::Ready(written),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.io).poll_flush(cx));
        Poll::Ready(if self.greeting.is_some() { Ok(()) } else { flushed })
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// A gRPC codec that passes bytes through unchanged. Callers encode the messages themselves, so that the generic call
/// code is compiled once instead of once per method.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_decides_about_tls_if_there_is_one() {
        let tcp = |has_tls| Place { socket: None, address: "[::1]:1".into(), has_tls };
        assert_eq!(Place::new("http://[::1]:1/", true), tcp(false));
        assert_eq!(Place::new("https://[::1]:1", false), tcp(true));
        assert_eq!([false, true].map(|has_tls| Place::new("[::1]:1", has_tls)), [false, true].map(tcp));
        let unix = |path, has_tls| Place { socket: Some(Path::new(path)), address: "s:1".into(), has_tls };
        assert_eq!(Place::new("unix:///run/s:1", false), unix("/run/s:1", false));
        assert_eq!(Place::new("unixs://s:1", false), unix("s:1", true));
        assert_eq!(Place::new("unix:run/s:1", true), unix("run/s:1", true));
    }
}
