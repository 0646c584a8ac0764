//! Closes connections on which the other side sends nothing for too long.
use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use hyper::rt::Timer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::http2::frames::Parser;
use crate::runtime::host::{Clock, Io, Sleep};

/// A connection that fails with [`io::ErrorKind::TimedOut`] if the other side takes too long to send the first bytes,
/// which tell HTTP/1 from HTTP/2. hyper has timeouts for all later stages, but would wait for these bytes forever.
pub struct NotSilent {
    io: Io,
    parser: Parser,
    /// The timeout, or `None` once the protocol is known.
    timeout: Option<Sleep>,
    /// Bytes received so far.
    received: Arc<AtomicU64>,
}

/// hyper's timer for the heads of HTTP/1 requests. It starts at the first byte of a head. Between two requests a client
/// may be silent for as long as it wants, as with etcd. Load balancers keep idle connections for minutes, and a request
/// could be sent just as the member closes one.
pub struct HeadTimer {
    clock: Arc<dyn Clock>,
    received: Arc<AtomicU64>,
    /// Whether the next request head is the first of the connection. That head has already begun to arrive when hyper
    /// asks for its timer.
    is_first: AtomicBool,
}

struct HeadSleep {
    clock: Arc<dyn Clock>,
    time: Duration,
    received: Arc<AtomicU64>,
    /// The number of bytes that the connection had received before this request head began.
    before: u64,
    /// The timer, which starts once the head has begun.
    sleep: Option<Sleep>,
}

impl NotSilent {
    pub fn new(io: Io, timeout: Sleep) -> NotSilent {
        NotSilent { io, parser: Parser::default(), timeout: Some(timeout), received: Arc::default() }
    }

    /// Makes the timer for this connection. Must be called before anything is received.
    pub fn head_timer(&self, clock: Arc<dyn Clock>) -> HeadTimer {
        HeadTimer { clock, received: self.received.clone(), is_first: AtomicBool::new(true) }
    }

    fn detect_protocol(&mut self, bytes: &[u8]) {
        self.parser.piece(bytes);
        if self.parser.is_http2().is_some() {
            self.timeout = None;
        }
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, time: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        let before = if self.is_first.swap(false, Relaxed) { 0 } else { self.received.load(Relaxed) };
        let (clock, received) = (self.clock.clone(), self.received.clone());
        Box::pin(HeadSleep { clock, time, received, before, sleep: None })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep(deadline.saturating_duration_since(Instant::now()))
    }
}

impl hyper::rt::Sleep for HeadSleep {}

impl Future for HeadSleep {
    type Output = ();

    /// Starts the timer once the first bytes of the request head have arrived. No waker is needed before that, because
    /// hyper polls this future whenever it has received something.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        if this.received.load(Relaxed) == this.before {
            return Poll::Pending;
        }
        this.sleep.get_or_insert_with(|| this.clock.sleep(this.time)).as_mut().poll(cx)
    }
}

impl AsyncRead for NotSilent {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        self.received.fetch_add((buf.filled().len() - before) as u64, Relaxed);
        if self.timeout.is_none() {
            return read;
        }
        self.detect_protocol(&buf.filled()[before..]);
        if let Some(timeout) = &mut self.timeout
            && read.is_pending()
            && timeout.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for NotSilent {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, task::Waker};

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Returns whether the server still waits for a client that sent exactly these bytes, although the timeout has
    /// passed.
    async fn keeps_waiting(bytes: &[u8]) -> bool {
        let (mut client, server) = duplex(1_024);
        let mut server = NotSilent::new(Box::new(server), Box::pin(std::future::ready(())));
        let mut read = vec![0; bytes.len()];
        for (byte, read) in bytes.iter().zip(read.chunks_mut(1)) {
            client.write_all(&[*byte]).await.unwrap();
            server.read_exact(read).await.unwrap();
        }
        assert_eq!(read, bytes);
        let mut buffer = [0; 1];
        match pin!(server.read(&mut buffer)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(read) => {
                assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
                false
            }
            Poll::Pending => true,
        }
    }

    #[tokio::test]
    async fn the_other_side_must_show_its_protocol_before_the_timeout() {
        for bytes in ["", "P", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r"] {
            assert!(!keeps_waiting(bytes.as_bytes()).await, "{bytes:?}");
        }
        for bytes in ["G", "PUT", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n+"] {
            assert!(keeps_waiting(bytes.as_bytes()).await, "{bytes:?}");
        }
    }
}
