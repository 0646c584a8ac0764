//! Collects what a connection's task writes during one poll, and sends it together.
//!
//! hyper writes the trailers of a gRPC answer separately from its data, and a large answer in frames of 16 KiB. Each
//! write would cost a packet and wake the client, which takes longer than copying the bytes.
use std::{
    future::{Future, poll_fn},
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::SHORT_BYTES_MAX;

/// The size limit of a batch that contains a long write. It leaves room for seven HTTP/2 frames. A batch of short
/// writes has a lower limit, so that it never has to wait for a turn in the fair queue.
const LONG_BYTES_MAX: usize = 120 << 10;
/// A write of more bytes than this is not copied into the batch.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// A byte stream that buffers writes, and sends them no later than the end of the task's current poll. Flushing it does
/// nothing.
pub struct BatchedWrites<T>(Arc<Mutex<Stream<T>>>);

/// A clone refers to the same stream.
impl<T> Clone for BatchedWrites<T> {
    fn clone(&self) -> BatchedWrites<T> {
        BatchedWrites(self.0.clone())
    }
}

struct Stream<T> {
    io: T,
    /// The batch, which has at most [`LONG_BYTES_MAX`] bytes. While it is empty it holds no memory, because most
    /// connections are idle.
    unsent: Vec<u8>,
    /// False if `io` may still buffer bytes of earlier writes, as TLS does.
    is_flushed: bool,
}

impl<T: AsyncWrite + Unpin> BatchedWrites<T> {
    pub fn new(io: T) -> BatchedWrites<T> {
        BatchedWrites(Arc::new(Mutex::new(Stream { io, unsent: Vec::new(), is_flushed: true })))
    }

    /// Calls `serve` with this stream, and runs the future that it returns. After each poll of that future, the
    /// collected writes are sent.
    pub async fn run<F: Future>(self, serve: impl FnOnce(BatchedWrites<T>) -> F) -> F::Output {
        let mut task = pin!(serve(self.clone()));
        poll_fn(|cx| {
            let output = task.as_mut().poll(cx);
            // An error can be ignored here, because the task's next write or read finds it too.
            let _ = self.0.lock().poll_send(cx);
            output
        })
        .await
    }
}

impl<T: AsyncWrite + Unpin> Stream<T> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            self.is_flushed = false;
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent if sent == self.unsent.len() => self.unsent = Vec::new(),
                sent => drop(self.unsent.drain(..sent)),
            }
        }
        if !self.is_flushed {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for BatchedWrites<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for BatchedWrites<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (stream, bytes) = (&mut *self.0.lock(), slices.iter().map(|slice| slice.len()).sum());
        let is_long = stream.unsent.len().max(bytes) > SHORT_BYTES_MAX;
        let bytes_max = if is_long { LONG_BYTES_MAX } else { SHORT_BYTES_MAX };
        if bytes > COPIED_BYTES_MAX || stream.unsent.len() + bytes > bytes_max {
            ready!(stream.poll_send(cx))?;
        }
        if bytes > COPIED_BYTES_MAX {
            stream.is_flushed = false;
            return Pin::new(&mut stream.io).poll_write_vectored(cx, slices);
        }
        if stream.unsent.len() + bytes > COPIED_BYTES_MAX {
            // Reserve the full size, because more is likely to follow, and a vector that grows step by step is copied
            // each time.
            stream.unsent.reserve_exact(LONG_BYTES_MAX - stream.unsent.len());
        }
        slices.iter().for_each(|slice| stream.unsent.extend_from_slice(slice));
        Poll::Ready(Ok(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = &mut *self.0.lock();
        ready!(stream.poll_send(cx))?;
        Pin::new(&mut stream.io).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Writes one step per poll. A step is a list of byte strings, and each of them is written and flushed separately.
    async fn write(mut stream: BatchedWrites<tokio::io::DuplexStream>, steps: &[&[&[u8]]]) {
        for step in steps {
            for part in *step {
                stream.write_all(part).await.unwrap();
                stream.flush().await.unwrap();
            }
            tokio::task::yield_now().await;
        }
        stream.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn the_writes_of_a_poll_are_sent_together() {
        let (mut client, server) = duplex(1 << 20);
        let long = vec![b'x'; COPIED_BYTES_MAX + 1];
        let steps: [&[&[u8]]; 3] = [&[b"head", b"data", b"end"], &[b"more"], &[b"before", &long, b"after"]];
        let mut task = pin!(BatchedWrites::new(server).run(|stream| write(stream, &steps)));
        let mut buffer = vec![0; 2 * COPIED_BYTES_MAX];
        for step in steps {
            assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let len = client.read(&mut buffer).await.unwrap();
            assert_eq!(buffer[..len], step.concat());
        }
    }

    #[tokio::test]
    async fn only_a_long_write_makes_a_batch_long() {
        for (bytes, together) in [(1_000, 8), (9 + (16 << 10), 7), (COPIED_BYTES_MAX + 1, 0)] {
            let (mut client, server) = duplex(1 << 20);
            let mut stream = BatchedWrites::new(server);
            for _ in 0..together {
                stream.write_all(&vec![1; bytes]).await.unwrap();
            }
            let mut buffer = vec![0; 1 << 20];
            assert!(futures::poll!(pin!(client.read(&mut buffer))).is_pending());
            stream.write_all(&vec![1; bytes]).await.unwrap();
            assert_eq!(client.read(&mut buffer).await.unwrap(), bytes * together.max(1));
        }
    }

    #[tokio::test]
    async fn a_client_that_takes_little_gets_everything() {
        let (mut client, server) = duplex(100);
        let parts: Vec<_> = (0..50u8).map(|number| vec![number; usize::from(number) * 1_000]).collect();
        let step: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
        let steps = [step.as_slice()];
        let mut received = Vec::new();
        let sending = BatchedWrites::new(server).run(|stream| write(stream, &steps));
        let (_, read) = tokio::join!(sending, client.read_to_end(&mut received));
        read.unwrap();
        assert!(received == parts.concat());
    }
}
