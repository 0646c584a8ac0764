//! Requests to a peer.
use std::{io, pin::pin, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{Either, select},
};
use http::{Request, Response, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use hyper::{
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;

use crate::{
    net::happy_eyeballs::first_answer,
    runtime::{
        host::{BoxFuture, ConnectionKind, Host, Io},
        tasks,
    },
};

/// The largest answer to [`ask`], in bytes.
const ANSWER_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("cannot reach it: {0}")]
    Connect(#[from] io::Error),
    #[error("the connection failed: {0}")]
    Http(#[from] hyper::Error),
    #[error("the answer cannot be read: {0}")]
    Answer(String),
    #[error("no answer in time")]
    Late,
    #[error("it answers {status}: {reason}")]
    Rejected { status: StatusCode, reason: String },
}

impl AskError {
    pub fn rejected(status: StatusCode, body: &[u8]) -> AskError {
        AskError::Rejected { status, reason: String::from_utf8_lossy(body).trim().to_owned() }
    }
}

/// Connects to the first of a member's URLs that answers. Returns that URL and the connection.
pub async fn dial<'a>(host: &Host, urls: &'a [String]) -> io::Result<(&'a str, Io)> {
    let mut attempts: Vec<BoxFuture<'_, io::Result<(&str, Io)>>> = Vec::new();
    for url in urls {
        attempts.push(Box::pin(async move { Ok((url.as_str(), host.net.connect(ConnectionKind::Peer, url).await?)) }));
    }
    let connected = first_answer(attempts, |time| host.clock.sleep(time)).await;
    connected.unwrap_or_else(|| Err(io::ErrorKind::AddrNotAvailable.into()))
}

/// Sends a request to `url`'s host over a connection of its own, and reads the whole answer.
pub async fn ask<B>(host: &Host, url: &str, request: Request<B>, within: Duration) -> Result<Response<Bytes>, AskError>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static,
{
    let exchange = async {
        let mut connection = connect(host, url).await?;
        read_answer(connection.send_request(request).await?, ANSWER_BYTES_MAX).await
    };
    in_time(host, within, exchange).await
}

/// Opens an HTTP/1 connection to `url`'s host. The connection closes when the returned sender is dropped.
pub async fn connect<B>(host: &Host, url: &str) -> Result<SendRequest<B>, AskError>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static,
{
    let io = host.net.connect(ConnectionKind::Peer, url).await?;
    let (sender, connection) = http1::handshake(TokioIo::new(io)).await?;
    // The connection's error can be dropped, because the request under way gets it too.
    tasks::spawn(connection.map(drop));
    Ok(sender)
}

pub async fn in_time<T>(
    host: &Host,
    within: Duration,
    exchange: impl Future<Output = Result<T, AskError>>,
) -> Result<T, AskError> {
    match select(pin!(exchange), host.clock.sleep(within)).await {
        Either::Left((result, _)) => result,
        Either::Right(..) => Err(AskError::Late),
    }
}

/// Reads the whole answer, which must not have more than `bytes_max` bytes.
pub async fn read_answer(answer: Response<Incoming>, bytes_max: usize) -> Result<Response<Bytes>, AskError> {
    let (head, body) = answer.into_parts();
    let body = Limited::new(body, bytes_max).collect().await;
    let body = body.map_err(|error| AskError::Answer(error.to_string()))?.to_bytes();
    Ok(Response::from_parts(head, body))
}
