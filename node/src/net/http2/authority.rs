//! Lets a client send any `:authority`.
//!
//! etcd ignores this header. Some of its clients send a value that is not valid in a URL: the path of a Unix socket, or
//! `#initially=[http://127.0.0.1:2379]` in release 3.5.0 of etcd's library. h2 rejects such requests. So this byte
//! stream reads the first request of a connection before h2 does. If that request's authority is invalid, the stream
//! replaces the authority in all requests of the connection. Otherwise it only passes on bytes.
use std::{
    io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use http::uri::Authority;
use loona_hpack::{Decoder, Encoder};
use tokio::io::{AsyncRead, ReadBuf};

use super::frames::{
    CONTINUATION, END_HEADERS, END_STREAM, HEAD_BYTES, HEADERS, Head, PADDED, PAYLOAD_BYTES_MAX, PRIORITY, Parser,
};

const VALID: &[u8] = b"localhost";
/// The limit on the total size of a request's header names and values, in bytes.
const HEADERS_BYTES_MAX: usize = 64 << 10;
/// The limit on HPACK's dynamic table, in bytes. It is the default of HTTP/2, which the server does not raise.
const HEADER_TABLE_BYTES_MAX: usize = 4 << 10;

/// Wraps the bytes that a client sends, and rewrites them before h2 reads them.
pub struct AnyAuthority<T> {
    io: T,
    /// The state for rewriting requests. `None` once bytes are only passed on.
    requests: Option<Requests>,
    /// The bytes that are ready for h2 to read.
    output: BytesMut,
}

#[derive(Default)]
struct Requests {
    /// The bytes that were received but do not yet form a complete frame.
    input: BytesMut,
    parser: Parser,
    decoder: Decoder<'static>,
    /// The encoder for rewritten headers. It exists only if the first authority was invalid.
    encoder: Option<Encoder<'static>>,
    /// The header block that is being received: `(head of the first frame, raw frames, payload without framing)`.
    block: Option<(Head, BytesMut, BytesMut)>,
}

impl<T> AnyAuthority<T> {
    pub fn new(io: T) -> AnyAuthority<T> {
        let mut requests = Requests::default();
        requests.decoder.set_max_allowed_table_size(HEADER_TABLE_BYTES_MAX);
        AnyAuthority { io, requests: Some(requests), output: BytesMut::new() }
    }
}

impl Requests {
    /// Consumes bytes from `received`, and moves each complete frame or header block to `output`. Returns whether the
    /// rest of the connection can be passed on unchanged.
    fn advance(&mut self, received: &mut &[u8], output: &mut BytesMut) -> io::Result<bool> {
        while let Some(piece) = self.parser.piece(received) {
            if piece.head.is_some_and(|head| head.payload_bytes > PAYLOAD_BYTES_MAX) {
                return Err(malformed("a frame is too long"));
            }
            self.input.extend_from_slice(&received[..piece.len]);
            received.advance(piece.len);
            if !piece.is_last {
                break;
            }
            let frame = self.input.split();
            let Some(head) = piece.head.filter(|head| [HEADERS, CONTINUATION].contains(&head.kind)) else {
                output.extend_from_slice(&frame);
                continue;
            };
            if self.add_to_block(head, &frame)? && self.end_block(output)? {
                return Ok(true);
            }
        }
        Ok(self.parser.is_http2() == Some(false))
    }

    /// Adds a frame to the header block. Returns whether the block is complete.
    fn add_to_block(&mut self, head: Head, frame: &[u8]) -> io::Result<bool> {
        let (_, frames, block) = self.block.get_or_insert_with(|| (head, BytesMut::new(), BytesMut::new()));
        frames.extend_from_slice(frame);
        let mut payload = &frame[HEAD_BYTES..];
        if head.kind == HEADERS {
            let padding = if head.flags & PADDED != 0 { payload.try_get_u8().map_err(malformed)? } else { 0 };
            let priority = if head.flags & PRIORITY != 0 { 5 } else { 0 };
            let end = payload.len().checked_sub(padding.into()).filter(|end| *end >= priority);
            payload = &payload[priority..end.ok_or_else(|| malformed("padding"))?];
        }
        block.extend_from_slice(payload);
        // Limit the frames too, because empty frames and padding add nothing to the block.
        if block.len() > HEADERS_BYTES_MAX || frames.len() > 2 * HEADERS_BYTES_MAX {
            return Err(malformed("too many headers"));
        }
        Ok(head.flags & END_HEADERS != 0)
    }

    /// Decodes the complete header block, and passes it on, rewritten if needed. Returns whether the rest of the
    /// connection can be passed on as it is.
    fn end_block(&mut self, output: &mut BytesMut) -> io::Result<bool> {
        let Some((head, frames, block)) = self.block.take() else { return Ok(false) };
        let (mut headers, mut bytes) = (Vec::new(), 0);
        let decoded = self.decoder.decode_with_cb(&block, |name, value| {
            bytes += name.len() + value.len();
            if bytes <= HEADERS_BYTES_MAX {
                headers.push((name.into_owned(), value.into_owned()));
            }
        });
        if decoded.is_err() || bytes > HEADERS_BYTES_MAX {
            return Err(malformed("headers"));
        }
        let authority = headers.iter_mut().find(|(name, _)| name == b":authority");
        let is_valid = authority.as_ref().is_none_or(|(_, value)| Authority::try_from(value.as_slice()).is_ok());
        if is_valid && self.encoder.is_none() {
            output.extend_from_slice(&frames);
            return Ok(true);
        }
        if let Some((_, value)) = authority {
            *value = VALID.to_vec();
        }
        let encoder = self.encoder.get_or_insert_default();
        let block = encoder.encode(headers.iter().map(|(name, value)| (name.as_slice(), value.as_slice())));
        write_block(head, &block, output);
        Ok(false)
    }
}

fn write_block(head: Head, block: &[u8], output: &mut BytesMut) {
    // An empty block needs a frame too, because it may end the stream.
    let frames = block.len().div_ceil(PAYLOAD_BYTES_MAX).max(1);
    let mut payloads = block.chunks(PAYLOAD_BYTES_MAX);
    for number in 1..=frames {
        let payload = payloads.next().unwrap_or_default();
        let kind = if number == 1 { HEADERS } else { CONTINUATION };
        let end_stream = if number == 1 { head.flags & END_STREAM } else { 0 };
        let end_headers = if number == frames { END_HEADERS } else { 0 };
        let flags = end_stream | end_headers;
        output.extend_from_slice(&Head { payload_bytes: payload.len(), kind, flags, ..head }.to_bytes());
        output.extend_from_slice(payload);
    }
}

fn malformed(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed HTTP/2 request: {why}"))
}

impl<T: AsyncRead + Unpin> AsyncRead for AnyAuthority<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            if !this.output.is_empty() {
                let len = this.output.len().min(buf.remaining());
                buf.put_slice(&this.output.split_to(len));
                if this.output.is_empty() {
                    this.output = BytesMut::new();
                }
                return Poll::Ready(Ok(()));
            }
            let Some(requests) = &mut this.requests else { return Pin::new(&mut this.io).poll_read(cx, buf) };
            let mut space = [0; 4 << 10];
            let mut received = ReadBuf::new(&mut space);
            ready!(Pin::new(&mut this.io).poll_read(cx, &mut received))?;
            let mut received = received.filled();
            if received.is_empty() || requests.advance(&mut received, &mut this.output)? {
                this.output.unsplit(mem::take(&mut requests.input));
                this.output.extend_from_slice(received);
                this.requests = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use crate::net::http2::frames::PREFACE;

    fn headers(authority: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let headers =
            [(":method", "POST"), (":path", "/etcdserverpb.KV/Put"), (":authority", authority), ("te", "trailers")];
        headers.map(|(name, value)| (name.into(), value.into())).to_vec()
    }

    /// Returns a header block with padding and a priority, in frames of ten bytes.
    fn request(encoder: &mut Encoder, authority: &str) -> Vec<u8> {
        let headers = headers(authority);
        let block = encoder.encode(headers.iter().map(|(name, value)| (name.as_slice(), value.as_slice())));
        let mut bytes = Vec::new();
        for (number, part) in block.chunks(10).enumerate() {
            let is_last = (number + 1) * 10 >= block.len();
            let end = if is_last { END_HEADERS } else { 0 };
            match number {
                0 => {
                    bytes.extend([0, 0, part.len() as u8 + 9, HEADERS, end | PADDED | PRIORITY, 0, 0, 0, 1]);
                    bytes.extend([3, 0, 0, 0, 0, 16]);
                    bytes.extend(part);
                    bytes.extend([0; 3]);
                }
                _ => {
                    bytes.extend([0, 0, part.len() as u8, CONTINUATION, end, 0, 0, 0, 1]);
                    bytes.extend(part);
                }
            }
        }
        bytes
    }

    const DATA: &[u8] = &[0, 0, 2, 0, END_STREAM, 0, 0, 0, 1, 7, 7];

    /// Returns the bytes that h2 reads if the client sends `bytes` in pieces of this length.
    async fn pass(bytes: &[u8], piece: usize) -> io::Result<Vec<u8>> {
        let (mut client, server) = duplex(piece);
        let sending = async move {
            let _ = client.write_all(bytes).await; // This fails if the server rejects the connection.
        };
        let receiving = async move {
            let mut received = Vec::new();
            AnyAuthority::new(server).read_to_end(&mut received).await.map(|_| received)
        };
        tokio::join!(sending, receiving).1
    }

    #[tokio::test]
    async fn an_invalid_authority_is_replaced_in_every_request() {
        for authority in ["/run/etcd.sock", "#initially=[http://127.0.0.1:2379]"] {
            let mut encoder = Encoder::new();
            let requests = [request(&mut encoder, authority), DATA.into(), request(&mut encoder, authority)];
            for piece in [1, 50, 10_000] {
                let received = pass(&[PREFACE, &requests.concat()].concat(), piece).await.unwrap();
                let (mut rest, mut decoder) = (received.strip_prefix(PREFACE).unwrap(), Decoder::new());
                let mut frames = Vec::new();
                while let Some(head) = Head::read(rest) {
                    let (payload, after) = rest[HEAD_BYTES..].split_at(head.payload_bytes);
                    frames.push((head.kind, payload));
                    rest = after;
                }
                let [(HEADERS, first), (0, [7, 7]), (HEADERS, second)] = frames[..] else { panic!("{frames:?}") };
                for block in [first, second] {
                    assert_eq!(decoder.decode(block).unwrap(), headers("localhost"));
                }
            }
        }
    }

    #[tokio::test]
    async fn empty_trailers_still_end_a_rewritten_request() {
        let trailers = [0, 0, 0, HEADERS, END_HEADERS | END_STREAM, 0, 0, 0, 1];
        let sent = [PREFACE, &request(&mut Encoder::new(), "/run/etcd.sock"), &trailers].concat();
        assert!(pass(&sent, 10_000).await.unwrap().ends_with(&trailers));
    }

    #[tokio::test]
    async fn a_client_cannot_enlarge_the_table_of_headers() {
        let first = request(&mut Encoder::new(), "/run/etcd.sock");
        // The block sets the size of the dynamic table to 4,096 bytes plus `excess`, and then names the method POST.
        let resize = |excess: u8| {
            let second = [0, 0, 4, HEADERS, END_HEADERS, 0, 0, 0, 3, 0x3f, 0xe1 + excess, 0x1f, 0x83];
            [PREFACE, &first, &second].concat()
        };
        assert!(pass(&resize(0), 10_000).await.is_ok());
        assert_eq!(pass(&resize(1), 10_000).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn a_long_block_continues_in_further_frames() {
        let head = Head::read(&[0, 0, 0, HEADERS, END_STREAM, 0, 0, 0, 1]).unwrap();
        let mut output = BytesMut::new();
        write_block(head, &[7; PAYLOAD_BYTES_MAX + 1], &mut output);
        let [first, second] = [0, HEAD_BYTES + PAYLOAD_BYTES_MAX].map(|at| Head::read(&output[at..]).unwrap());
        assert_eq!((first.kind, first.flags, first.payload_bytes), (HEADERS, END_STREAM, PAYLOAD_BYTES_MAX));
        assert_eq!((second.kind, second.flags, second.payload_bytes), (CONTINUATION, END_HEADERS, 1));
    }

    #[tokio::test]
    async fn everything_else_is_passed_on_as_it_is() {
        let request = request(&mut Encoder::new(), "127.0.0.1:2379");
        let http2 = [PREFACE, &request, DATA, &request].concat();
        for bytes in [http2.as_slice(), PREFACE, b"GET / HTTP/1.1\r\n\r\n", b"P", b""] {
            for piece in [1, 50, 10_000] {
                assert_eq!(pass(bytes, piece).await.unwrap(), bytes);
            }
        }
    }

    #[tokio::test]
    async fn headers_that_are_too_long_are_rejected() {
        // Each byte 0xbe repeats the first header of the dynamic table, which has 4,000 bytes.
        let mut block = Encoder::new().encode([(b"x".as_slice(), [b'x'; 4_000].as_slice())]);
        block.extend([0xbe; 1_000]);
        let mut frame = (block.len() as u32).to_be_bytes()[1..].to_vec();
        frame.extend([HEADERS, END_HEADERS, 0, 0, 0, 1]);
        // This request never ends, and has no headers.
        let empty = [0, 0, 0, CONTINUATION, 0, 0, 0, 0, 1].repeat(20_000);
        let endless = [&[0, 0, 0, HEADERS, 0, 0, 0, 0, 1], empty.as_slice()].concat();
        for request in [[frame, block].concat(), endless] {
            let failure = pass(&[PREFACE, &request].concat(), 10_000).await.unwrap_err();
            assert_eq!(failure.kind(), io::ErrorKind::InvalidData);
        }
    }
}
