//! The byte stream of a client's connection.
use std::{
    future::{Future, poll_fn},
    io,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::idle_timeout::NotSilent;
use crate::{
    long_work::{
        fair_queue::{FairQueue, Place},
        unsent::Unsent,
    },
    metrics::Metrics,
};

/// Writes of up to this many bytes do not wait for a turn in the fair queue.
pub const SHORT_BYTES_MAX: usize = 8 << 10;
/// For a write of more than this many bytes, each partial write is recorded as a sign that the client is still reading.
/// Only a message that must stay in one chunk is this long. All other answers are split into parts, and their progress
/// is counted part by part.
const PART_BYTES_MAX: usize = 128 << 10;
/// In the fair queue, closing a connection counts as this many bytes, because it takes about 50 microseconds to close a
/// socket.
const END_BYTES: usize = 32 << 10;
/// A new connection takes about this many polls until its first request is answered.
const FIRST_POLLS: usize = 8;
/// In the fair queue, each of the first [`FIRST_POLLS`] polls of a connection counts as this many bytes.
const FIRST_POLL_BYTES: usize = 24 << 10;

/// Runs a connection's future. Each of its first [`FIRST_POLLS`] polls waits for a turn in the fair queue, because
/// thousands of clients may connect at once.
pub async fn begin_fairly<C: Future>(connection: C, fair_queue: FairQueue) -> C::Output {
    let (mut connection, mut place, mut polls) = (pin!(connection), Place::default(), 0);
    poll_fn(|cx| {
        if polls < FIRST_POLLS {
            ready!(fair_queue.poll(&mut place, FIRST_POLL_BYTES, cx));
            polls += 1;
        }
        connection.as_mut().poll(cx)
    })
    .await
}

/// A client's connection. Long writes wait for their turn in the fair queue. Otherwise hyper would send everything that
/// one client has room for, while all other clients wait. Closing a connection waits for a turn too, because thousands
/// may close at once.
pub struct Connection {
    io: NotSilent,
    fair_queue: FairQueue,
    /// The next write's place in the fair queue.
    place: Place,
    /// The place in the fair queue at which a read waits before it reports that the client has closed the connection.
    end: Place,
    /// Whether the next write has already had its turn in the fair queue, but found the socket full. It then keeps that
    /// turn.
    has_turn: bool,
    metrics: Arc<Metrics>,
    unsent: Unsent,
}

impl Connection {
    pub fn new(io: NotSilent, fair_queue: FairQueue, metrics: Arc<Metrics>, unsent: Unsent) -> Connection {
        Connection { io, fair_queue, place: Place::default(), end: Place::default(), has_turn: false, metrics, unsent }
    }

    /// Calls `write` to write `bytes` bytes. A long write first waits for its turn in the fair queue.
    fn poll_in_turn(
        &mut self,
        bytes: usize,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut NotSilent>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if bytes > SHORT_BYTES_MAX && !self.has_turn {
            ready!(self.fair_queue.poll(&mut self.place, bytes, cx));
            self.has_turn = true;
        }
        let written = ready!(write(Pin::new(&mut self.io), cx));
        self.has_turn = false;
        if bytes > PART_BYTES_MAX {
            self.unsent.note_progress();
        }
        if let Ok(bytes) = written {
            self.metrics.client_sent_bytes.fetch_add(bytes as u64, Relaxed);
        }
        Poll::Ready(written)
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        self.metrics.client_received_bytes.fetch_add((buf.filled().len() - before) as u64, Relaxed);
        let has_ended = matches!(read, Poll::Ready(Ok(()))) && buf.filled().len() == before;
        if has_ended {
            let this = &mut *self;
            ready!(this.fair_queue.poll(&mut this.end, END_BYTES, cx));
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_in_turn(bytes.len(), cx, |io, cx| io.poll_write(cx, bytes))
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
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        self.poll_in_turn(bytes, cx, |io, cx| io.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    fn connection(io: tokio::io::DuplexStream, fair_queue: FairQueue) -> Connection {
        Connection::new(
            NotSilent::new(Box::new(io), Box::pin(std::future::pending())),
            fair_queue,
            Arc::default(),
            Unsent::default(),
        )
    }

    /// The first round of the fair queue admits two writes of this size, and no further round begins, because the test
    /// does not yield. So the last write succeeds only if the blocked attempts before it have shared one turn.
    #[tokio::test]
    async fn a_write_that_found_no_room_keeps_its_turn() {
        let (mut client, server) = duplex(1);
        let mut server = connection(server, FairQueue::default());
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let bytes = vec![0; 100 << 10];
        let mut write = || Pin::new(&mut server).poll_write(&mut cx, &bytes);
        assert!(matches!(write(), Poll::Ready(Ok(1))));
        for _ in 0..5 {
            assert!(write().is_pending());
        }
        client.read_exact(&mut [0]).await.unwrap();
        assert!(matches!(write(), Poll::Ready(Ok(1))));
    }

    #[tokio::test]
    async fn a_client_that_takes_a_long_message_slowly_has_not_abandoned_it() {
        let (mut client, server) = duplex(1);
        let mut server = connection(server, FairQueue::default());
        let unsent = server.unsent.clone();
        let clock = crate::shared::testing::Ticks(Arc::default());
        let mut abandoned = pin!(unsent.abandoned(&clock));
        let mut is_abandoned = || {
            clock.0.notify_one();
            abandoned.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop())).is_ready()
        };
        let message = unsent.part(vec![0; PART_BYTES_MAX + 1].into());
        for _ in 0..3 {
            assert_eq!(tokio::io::AsyncWriteExt::write(&mut server, &message).await.unwrap(), 1);
            client.read_exact(&mut [0]).await.unwrap();
            assert!(!is_abandoned());
        }
        assert!(is_abandoned());
    }

    #[tokio::test]
    async fn a_new_connection_waits_for_its_turn() {
        let (fair_queue, mut cx) = (FairQueue::default(), Context::from_waker(std::task::Waker::noop()));
        assert!(fair_queue.poll(&mut Place::default(), 10 << 20, &mut cx).is_ready(), "this takes the whole round");
        let mut connection = pin!(begin_fairly(std::future::ready(7), fair_queue));
        assert!(connection.as_mut().poll(&mut cx).is_pending());
        assert_eq!(connection.await, 7);
    }

    #[tokio::test]
    async fn the_end_of_a_connection_waits_for_its_turn() {
        let (fair_queue, mut place) = (FairQueue::default(), Place::default());
        let mut cx = Context::from_waker(std::task::Waker::noop());
        assert!(fair_queue.poll(&mut place, 10 << 20, &mut cx).is_ready(), "this takes the whole round");
        let (client, server) = duplex(1);
        drop(client);
        let mut server = connection(server, fair_queue);
        let mut buffer = [0; 1];
        assert!(Pin::new(&mut server).poll_read(&mut cx, &mut ReadBuf::new(&mut buffer)).is_pending());
        assert_eq!(server.read(&mut buffer).await.unwrap(), 0);
    }
}
