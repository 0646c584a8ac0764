//! Answers a call with an error in place of the server, without breaking the protocol for either end.
//!
//! With HTTP/1, the error closes the connection. The server may have got the start of the request, and drops it then.
//!
//! With HTTP/2, the connection goes on. The server's stream is reset, and all its further frames are dropped. That has
//! two consequences (RFC 9113, sections 6.9 and 4.3):
//! - The sender of dropped data gets its share of the connection's window back.
//! - Dropped headers may have changed the table of the compression, so all later headers are passed on uncompressed.
use std::{collections::BTreeSet, mem, time::Duration};

use bytes::Bytes;
use detcd_history::ProgramEvent;
use detcd_node::{
    GRPC_CODES,
    net::http2::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, Head, RST_STREAM},
};
use detcd_sim_core::faults::programs::Failure;

use super::{
    errors,
    http1::Api,
    valve::{Cargo, Item, KeyCall, Lane, Way},
};

/// An error takes this long to arrive, so that a program which retries at once does not stop the clock.
const LATENCY: Duration = Duration::from_millis(1);
const WINDOW_UPDATE: u8 = 8;
/// The error code of a stream that is no longer needed.
const CANCEL: u32 = 8;

/// The protocol of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    Grpc,
    Http1(Api),
}

/// The state of one connection.
#[derive(Default)]
pub struct Forger {
    /// Whether an error has closed the connection.
    has_closed: bool,
    /// The streams that have got an error.
    failed: BTreeSet<u32>,
    /// Whether the server has sent anything. Its first frame must be the first one that the program gets.
    has_server_spoken: bool,
    for_program: Vec<Item>,
    for_server: Vec<u8>,
}

impl Forger {
    /// Answers a call with an error. `item` is its request or, if it is executed, its answer, and is emptied.
    pub fn fail(&mut self, wire: Wire, call: &KeyCall, failure: Failure, item: &mut Item, now: Duration) {
        let way = if failure.is_executed { Way::Received } else { Way::Sent };
        // The program has made the call, so that event stays.
        let events = if way == Way::Sent { mem::take(&mut item.events) } else { Vec::new() };
        let (bytes, lane, why) = match wire {
            Wire::Http1(api) => {
                let respond = if api == Api::Etcd { errors::of_gateway } else { errors::of_kubernetes };
                let response = respond(failure.error, call.is_read());
                self.has_closed = true;
                (response.to_bytes().into(), Lane::Connection, response.status.to_owned())
            }
            Wire::Grpc => {
                let stream = Head::read(&item.bytes).expect("the item of a call is a frame").stream;
                let (code, message) = errors::of_etcd(failure.error, call.is_read());
                let status = code.to_string();
                let kind = ("content-type", "application/grpc");
                let headers = [(":status", "200"), kind, ("grpc-status", &status), ("grpc-message", message)];
                self.failed.insert(stream);
                self.for_server.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
                let why = format!("{}: {message}", GRPC_CODES[code]);
                (headers_frame(stream, END_STREAM, headers), Lane::Stream(stream), why)
            }
        };
        self.censor(way, item);
        item.events = events;
        let failed = ProgramEvent::CallFailed { number: call.number, why: format!("fails with {why}").into() };
        let error = Item::new(bytes, lane, Cargo::Other, vec![failed]);
        self.for_program.push(Item { stands_until: now + LATENCY, is_forged: true, ..error });
    }

    /// Empties an item that an earlier error has made pointless, and expands the headers that follow such an item.
    pub fn censor(&mut self, way: Way, item: &mut Item) {
        self.has_server_spoken |= way == Way::Received;
        if item.is_forged || (!self.has_closed && self.failed.is_empty()) {
            return;
        }
        let head = Head::read(&item.bytes).filter(|head| self.failed.contains(&head.stream));
        if let Some(Head { kind: DATA, payload_bytes: len @ 1.., .. }) = head {
            let update = frame(WINDOW_UPDATE, 0, 0, &(len as u32).to_be_bytes());
            match way {
                Way::Received => self.for_server.extend(update),
                Way::Sent => self.for_program.push(Item::new(update, Lane::Stream(0), Cargo::Other, Vec::new())),
            }
        }
        if self.has_closed || head.is_some() {
            *item = Item::new(Bytes::new(), item.lane, Cargo::Other, Vec::new());
        } else if let Some(uncompressed) = item.uncompressed.take_if(|_| way == Way::Received) {
            item.bytes = uncompressed;
        }
    }

    pub fn has_closed(&self) -> bool {
        self.has_closed
    }

    pub fn take_for_server(&mut self) -> Vec<u8> {
        mem::take(&mut self.for_server)
    }

    pub fn take_for_program(&mut self) -> Vec<Item> {
        if self.has_closed || self.has_server_spoken { mem::take(&mut self.for_program) } else { Vec::new() }
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Bytes {
    [&Head { payload_bytes: payload.len(), kind, flags, stream }.to_bytes(), payload].concat().into()
}

/// Returns a frame whose headers neither use nor change the table of the compression (RFC 7541, section 6.2.2). Of the
/// `flags`, only the end of the stream is kept.
pub fn headers_frame<T: AsRef<[u8]>>(stream: u32, flags: u8, headers: impl IntoIterator<Item = (T, T)>) -> Bytes {
    const LENGTH_BITS: u8 = 7;
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name.as_ref(), value.as_ref()] {
            block.extend(loona_hpack::encoder::encode_integer(text.len(), LENGTH_BITS));
            block.extend(text);
        }
    }
    frame(HEADERS, END_HEADERS | flags & END_STREAM, stream, &block)
}
