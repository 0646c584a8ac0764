//! Accounts for the memory ("room") of answers that clients have not read yet. It is limited, so that clients that do
//! not read cost little.
//!
//! Until it is sent, an answer only refers to the store's records. So it needs eight bytes for each record. It also
//! needs room for two encoded chunks, because that many can wait in its connection. Short answers are not counted.
//!
//! Each connection has some room of its own. Answers that do not fit there take room that all connections share. So a
//! client that does not read can delay the answers of other clients only if those answers are very large. A connection
//! is closed if its client reads none of its waiting answers for a while.
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use detcd_core::limits::{ANSWER_TIMEOUT_MS, UNSENT_BYTES_MAX, UNSENT_BYTES_PER_CONNECTION_MAX};
use futures::{Stream, future::select, stream::poll_fn};

use super::budget::{Budget, Permit};
use crate::runtime::host::Clock;

/// The memory budget for one connection's unsent answers. Clones share it.
#[derive(Clone)]
pub struct Unsent {
    /// The memory budget that all connections share, in bytes.
    shared: Budget,
    connection: Arc<Connection>,
}

struct Connection {
    /// The memory budget that this connection has to itself, in bytes.
    own: Budget,
    /// The number of answer parts that were made for the client so far.
    made: AtomicUsize,
    /// The number of answer parts that the client has taken so far.
    taken: AtomicUsize,
}

/// Memory reserved for one answer. It is released when the answer and all its chunks have been dropped.
pub struct Room {
    permit: Permit,
    connection: Arc<Connection>,
}

/// An encoded part of an answer.
struct Chunk {
    bytes: Vec<u8>,
    _part: Part,
    _room: Arc<Room>,
}

struct Counted {
    bytes: Bytes,
    _part: Part,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A guard for one part of an answer. Creating it counts the part as made, and dropping it counts the part as taken by
/// the client.
struct Part(Arc<Connection>);

impl Part {
    fn new(connection: &Arc<Connection>) -> Part {
        connection.made.fetch_add(1, Relaxed);
        Part(connection.clone())
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.0.taken.fetch_add(1, Relaxed);
    }
}

impl Default for Unsent {
    fn default() -> Unsent {
        Unsent::new(UNSENT_BYTES_MAX)
    }
}

impl Unsent {
    /// Creates the accounting. `shared_max` is the number of bytes that all connections share.
    pub fn new(shared_max: usize) -> Unsent {
        Unsent { shared: Budget::new(shared_max), connection: Connection::new() }
    }

    pub fn for_connection(&self) -> Unsent {
        Unsent { connection: Connection::new(), ..self.clone() }
    }

    /// Waits until `bytes` bytes can be reserved for an answer. An answer that exceeds the shared budget waits until it
    /// can reserve that whole budget.
    pub async fn room(&self, bytes: usize) -> Room {
        let shared = self.shared.acquire(bytes);
        let permit = if bytes > UNSENT_BYTES_PER_CONNECTION_MAX {
            shared.await
        } else {
            let own = self.connection.own.acquire(bytes);
            select(pin!(own), pin!(shared)).await.factor_first().0
        };
        Room { permit, connection: self.connection.clone() }
    }

    /// Wraps a part of an answer so that it counts as unsent until it is dropped. No memory is reserved for it.
    pub fn part(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Counted { bytes, _part: Part::new(&self.connection) })
    }

    /// Records that the client has read some bytes of a very long part, so that it does not count as stalled.
    pub fn note_progress(&self) {
        drop(Part::new(&self.connection));
    }

    /// Wraps a stream to track whether the client is reading it. Each message counts as unsent until the stream is
    /// polled for the next message.
    pub fn count<S: Stream>(&self, messages: S) -> impl Stream<Item = S::Item> + use<S> {
        let (mut messages, connection, mut last) = (Box::pin(messages), self.connection.clone(), None);
        poll_fn(move |cx| {
            drop(last.take());
            let message = ready!(messages.as_mut().poll_next(cx));
            last = message.as_ref().map(|_| Part::new(&connection));
            Poll::Ready(message)
        })
    }

    /// Resolves once the client has taken no part of an answer for [`ANSWER_TIMEOUT_MS`], even though a part was
    /// waiting for it.
    pub async fn abandoned(&self, clock: &dyn Clock) {
        let mut before = None;
        loop {
            clock.sleep(Duration::from_millis(ANSWER_TIMEOUT_MS)).await;
            let taken = self.connection.taken.load(Relaxed);
            let now = (self.connection.made.load(Relaxed) > taken).then_some(taken);
            if now.is_some() && now == before {
                return;
            }
            before = now;
        }
    }
}

impl Connection {
    fn new() -> Arc<Connection> {
        let (made, taken) = Default::default();
        Arc::new(Connection { own: Budget::new(UNSENT_BYTES_PER_CONNECTION_MAX), made, taken })
    }
}

impl Room {
    /// Reduces the reservation to at most `bytes` bytes.
    pub fn shrink(&mut self, bytes: usize) {
        self.permit.shrink(bytes);
    }

    /// Wraps bytes of the answer, so that the answer's memory stays reserved until they have been sent.
    pub fn chunk(self: &Arc<Room>, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(Chunk { bytes, _part: Part::new(&self.connection), _room: self.clone() })
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use futures::FutureExt;

    use super::*;
    use crate::shared::testing::Ticks;

    #[tokio::test]
    async fn an_answer_gives_back_the_room_that_it_does_not_need() {
        let unsent = Unsent::default();
        let mut room = unsent.room(usize::MAX).await;
        assert_eq!(unsent.shared.available(), 0);
        room.shrink(10);
        assert_eq!(unsent.shared.available(), UNSENT_BYTES_MAX - 10);
    }

    #[tokio::test]
    async fn clients_that_do_not_read_leave_others_their_own_room() {
        let unsent = Unsent::default();
        let _unread = unsent.room(UNSENT_BYTES_MAX).await;
        let other = unsent.for_connection();
        let answer = other.room(UNSENT_BYTES_PER_CONNECTION_MAX).now_or_never().expect("its own room");
        assert!(other.room(1).now_or_never().is_none());
        // The memory stays reserved until the answer's last chunk is dropped.
        let chunk = Arc::new(answer).chunk(vec![7]);
        assert!(other.room(1).now_or_never().is_none());
        drop(chunk);
        assert!(other.room(1).now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_client_that_takes_nothing_is_noticed() {
        let (unsent, clock) = (Unsent::default(), Ticks(Arc::default()));
        let mut abandoned = pin!(unsent.abandoned(&clock));
        let mut is_abandoned = || {
            clock.0.notify_one();
            abandoned.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        let room = Arc::new(unsent.room(1).await);
        assert!((0..3).all(|_| !is_abandoned()), "the answer is still being made");
        let mut chunk = room.chunk(Vec::new());
        for _ in 0..3 {
            assert!(!is_abandoned());
            chunk = room.chunk(Vec::new());
        }
        assert_eq!([is_abandoned(), is_abandoned()], [false, true]);
        drop(chunk);
    }
}
