//! The watches of a member of the floor. Every write is sent to every watch as a put event.
use std::sync::Mutex;

use bytes::{Buf, BufMut, Bytes};
use detcd_node::proto::{
    etcdserverpb::{PutRequest, WatchResponse},
    mvccpb::{Event, KeyValue},
};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use prost::Message;

#[derive(Default)]
pub struct Watchers(Mutex<Vec<UnboundedSender<Bytes>>>);

impl Watchers {
    /// Adds a watch, and returns the stream of its messages.
    pub fn add(&self) -> UnboundedReceiver<Bytes> {
        let (watcher, messages) = unbounded();
        let created = framed(&WatchResponse { created: true, ..Default::default() });
        watcher.unbounded_send(created).expect("the receiver is here");
        self.0.lock().expect("no panic happens while the lock is held").push(watcher);
        messages
    }

    /// Sends the writes to all watches as events. `writes` must have been encoded by [`put_write`].
    pub fn tell(&self, mut writes: &[u8]) {
        let mut watchers = self.0.lock().expect("no panic happens while the lock is held");
        if watchers.is_empty() || writes.is_empty() {
            return;
        }
        let mut events = Vec::new();
        while writes.has_remaining() {
            let mod_revision = writes.get_i64();
            let len = writes.get_u32() as usize;
            let PutRequest { key, value, .. } = PutRequest::decode(writes.copy_to_bytes(len)).unwrap_or_default();
            events.push(Event {
                kv: Some(KeyValue { key, value, mod_revision, ..Default::default() }),
                ..Default::default()
            });
        }
        let message = framed(&WatchResponse { events, ..Default::default() });
        watchers.retain(|watcher| watcher.unbounded_send(message.clone()).is_ok());
    }
}

pub fn put_write(revision: i64, request: &[u8], out: &mut Vec<u8>) {
    out.put_i64(revision);
    out.put_u32(request.len() as u32);
    out.put_slice(request);
}

/// Encodes a message with the length prefix of gRPC.
pub fn framed(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut bytes = Vec::with_capacity(5 + len);
    bytes.put_u8(0);
    bytes.put_u32(len as u32);
    message.encode(&mut bytes).expect("the buffer grows");
    bytes.into()
}
