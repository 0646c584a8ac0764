//! The messages that wait for one peer, already framed for the stream: the length in bytes as a big-endian u64, then
//! the message.
use std::{
    collections::VecDeque,
    convert::Infallible,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
};

use bytes::Bytes;
use detcd_core::{
    consensus::Message,
    rare::{self, Rare},
};
use futures::task::AtomicWaker;
use http_body::Frame;
use parking_lot::Mutex;

use crate::peers::Peer;

#[derive(Default)]
pub struct Outgoing {
    queue: Mutex<Queue>,
    waker: AtomicWaker,
}

/// A message with this many bytes of data or more is not copied.
const LARGE_BYTES: usize = 32 << 10;

#[derive(Default)]
struct Queue {
    /// The older queued bytes, in buffers that are complete and are sent unchanged.
    parts: VecDeque<Bytes>,
    parts_bytes: usize,
    /// Whether `parts` may begin in the middle of a message.
    is_within_parts: bool,
    /// The newest queued bytes, which are sent after `parts`. Small messages are appended here.
    bytes: Vec<u8>,
    /// The id of the connection that sends the queued messages, or 0 if none is open. A new connection replaces the old
    /// one.
    connection: u64,
    connections: u64,
    /// Whether there was activity since the last tick: either the peer took something from the queue, or a message was
    /// added to the empty queue. Adding to a queue that is not empty does not count, so that a peer which takes nothing
    /// is noticed.
    active: bool,
    quiet_ticks: u64,
    /// Whether the connection ends once the queue is empty.
    is_finished: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.bytes.is_empty()
    }

    fn clear(&mut self) {
        self.clear_parts();
        self.bytes = Vec::new();
    }

    fn clear_parts(&mut self) {
        (self.parts, self.parts_bytes, self.is_within_parts) = Default::default();
    }

    fn push(&mut self, message: &Message) {
        if message.data_bytes() < LARGE_BYTES {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(&[0; 8]);
            message.encode(&mut self.bytes);
            let length = (self.bytes.len() - start - 8) as u64;
            self.bytes[start..start + 8].copy_from_slice(&length.to_be_bytes());
            return;
        }
        let parts = message.encode_in_parts();
        let length = parts.iter().map(Bytes::len).sum::<usize>();
        self.bytes.extend_from_slice(&(length as u64).to_be_bytes());
        let before = Bytes::from(std::mem::take(&mut self.bytes));
        self.parts_bytes += before.len() + length;
        self.parts.push_back(before);
        self.parts.extend(parts);
    }

    fn pop(&mut self) -> Option<Bytes> {
        if let Some(part) = self.parts.pop_front() {
            self.parts_bytes -= part.len();
            self.is_within_parts = !self.parts.is_empty();
            return Some(part);
        }
        (!self.bytes.is_empty()).then(|| std::mem::take(&mut self.bytes).into())
    }
}

impl Outgoing {
    /// Queues the message. Returns `false` if it was dropped, because there is no connection or more than `bytes_max`
    /// bytes wait.
    pub fn push(&self, message: &Message, bytes_max: usize) -> bool {
        let mut queue = self.queue.lock();
        if queue.connection == 0 {
            return false;
        }
        if queue.parts_bytes + queue.bytes.len() > bytes_max {
            rare::reached(Rare::PeerQueueFull);
            return false;
        }
        let was_empty = queue.is_empty();
        queue.push(message);
        queue.active |= was_empty;
        drop(queue);
        if was_empty {
            self.waker.wake();
        }
        true
    }

    /// Starts a new connection to this peer, and ends the previous one. The new connection sends what is still queued.
    /// But if the old connection had begun to send `parts`, the remainder of `parts` is dropped, because it may start
    /// in the middle of a message.
    pub fn attach(peer: &Arc<Peer>) -> Body {
        let outgoing = &peer.outgoing;
        let connection = {
            let mut queue = outgoing.queue.lock();
            queue.connections += 1;
            queue.connection = queue.connections;
            if queue.is_within_parts {
                queue.clear_parts();
            }
            queue.quiet_ticks = 0;
            queue.connection
        };
        outgoing.waker.wake();
        Body { peer: peer.clone(), connection }
    }

    /// If no connection is open, returns how many have been opened so far. Otherwise returns `None`.
    pub fn connections_if_none_is_open(&self) -> Option<u64> {
        let queue = self.queue.lock();
        (queue.connection == 0).then_some(queue.connections)
    }

    /// Ends the connection after the queued messages. The last message to a removed member commits its removal, and
    /// the member needs it to answer a client that has asked for that removal.
    pub fn finish(&self) {
        self.queue.lock().is_finished = true;
        self.waker.wake();
    }

    /// Ends the connection, and drops the queued messages.
    pub fn close(&self) {
        {
            let mut queue = self.queue.lock();
            queue.connection = 0;
            queue.clear();
        }
        self.waker.wake();
    }

    /// Checks the connection for inactivity. If the queue has been idle for `silence_ticks / 3` ticks, sends a
    /// keep-alive. If messages are waiting and the peer has read nothing for `silence_ticks` ticks, closes the
    /// connection.
    pub fn tick(&self, silence_ticks: u64) {
        let mut queue = self.queue.lock();
        if queue.connection == 0 {
            return;
        }
        if std::mem::take(&mut queue.active) {
            queue.quiet_ticks = 0;
            return;
        }
        queue.quiet_ticks += 1;
        let stuck = !queue.is_empty();
        let quiet = queue.quiet_ticks;
        drop(queue);
        if stuck && quiet >= silence_ticks {
            rare::reached(Rare::PeerStreamStuck);
            self.close();
        } else if !stuck && quiet >= silence_ticks / 3 {
            self.push(&Message::keep_alive(), usize::MAX);
        }
    }
}

/// The body of the endless response to a peer's GET. It yields the messages from that peer's queue.
pub struct Body {
    peer: Arc<Peer>,
    connection: u64,
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let outgoing = &self.peer.outgoing;
        let mut queue = outgoing.queue.lock();
        if queue.connection != self.connection {
            return Poll::Ready(None);
        }
        // Only the current connection registers its waker. Otherwise a replaced connection would be woken in its place.
        outgoing.waker.register(cx.waker());
        let Some(bytes) = queue.pop() else { return if queue.is_finished { Poll::Ready(None) } else { Poll::Pending } };
        queue.active = true;
        self.peer.traffic.sent_bytes.fetch_add(bytes.len() as u64, Relaxed);
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        let mut queue = self.peer.outgoing.queue.lock();
        if queue.connection == self.connection {
            queue.connection = 0;
            queue.clear();
        }
    }
}
