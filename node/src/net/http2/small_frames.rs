//! Joins a client's small DATA frames before h2 reads them.
//!
//! h2 closes a connection on which a few thousand small frames are waiting to be read by their calls, even if the
//! client stays within its flow-control windows. etcd's clients reach that limit: they renew all due leases at once,
//! each in its own frame, and do so again if the answers are slow. In HTTP/2 the boundaries between a stream's DATA
//! frames have no meaning, so frames that arrive together can be joined.
//!
//! A client may also make thousands of calls at once, whose frames cannot be joined. So h2 gets a limited number of
//! frames at a time, and then the calls get to consume them.
use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, ReadBuf},
    sync::oneshot,
};

use super::frames::{DATA, END_STREAM, HEAD_BYTES, Head, PAYLOAD_BYTES_MAX, Parser};
use crate::runtime::tasks;

/// h2 gets at most this many frames at a time. Then reading pauses, so that the calls can consume them. h2 itself
/// allows thousands of small frames to wait. `serve.rs` also uses this number as h2's
/// `max_pending_accept_reset_streams`.
pub const FRAMES_AT_ONCE: usize = 1_000;

/// Wraps the bytes that a client sends, and joins small frames before h2 reads them.
pub struct SmallFrames<T> {
    io: T,
    parser: Parser,
    /// The number of frames that h2 got since the last pause.
    passed: usize,
    /// The pause in reading, which ends once the other tasks have run.
    pause: Option<oneshot::Receiver<()>>,
}

impl<T> SmallFrames<T> {
    pub fn new(io: T) -> SmallFrames<T> {
        SmallFrames { io, parser: Parser::default(), passed: 0, pause: None }
    }

    /// Joins adjacent DATA frames of the same stream in place. `bytes` must continue where the bytes of the previous
    /// call ended. Returns the length of `bytes` after joining.
    fn join(&mut self, bytes: &mut [u8]) -> usize {
        let mut from = 0;
        let mut to = 0;
        // `open` is the offset and the head of the previous frame, if the next DATA frame may be joined to it.
        let mut open: Option<(usize, Head)> = None;
        while let Some(piece) = self.parser.piece(&bytes[from..]) {
            let end = from + piece.len;
            let whole = piece.head.filter(|_| piece.begins_frame && piece.is_last);
            let data = whole.filter(|head| head.kind == DATA && [0, END_STREAM].contains(&head.flags));
            match (open, data) {
                (Some((start, before)), Some(head))
                    if before.stream == head.stream
                        && before.payload_bytes + head.payload_bytes <= PAYLOAD_BYTES_MAX =>
                {
                    bytes.copy_within(from + HEAD_BYTES..end, to);
                    to += head.payload_bytes;
                    let joined = Head { payload_bytes: before.payload_bytes + head.payload_bytes, ..head };
                    bytes[start..start + HEAD_BYTES].copy_from_slice(&joined.to_bytes());
                    open = (head.flags == 0).then_some((start, joined));
                }
                (_, Some(Head { payload_bytes: 0, flags: 0, .. })) => {}
                _ => {
                    if from != to {
                        bytes.copy_within(from..end, to);
                    }
                    open = data.filter(|head| head.flags == 0).map(|head| (to, head));
                    to += piece.len;
                    self.passed += usize::from(piece.begins_frame);
                }
            }
            from = end;
        }
        to
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for SmallFrames<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buf.filled().len();
        loop {
            if let Some(pause) = &mut this.pause {
                // An error means that the runtime stops.
                let _ = ready!(Pin::new(pause).poll(cx));
                this.pause = None;
            }
            ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
            let received = &mut buf.filled_mut()[before..];
            if received.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let len = this.join(received);
            buf.set_filled(before + len);
            if this.passed >= FRAMES_AT_ONCE {
                this.passed = 0;
                this.pause = Some(tasks::spawn_for(tasks::yield_now()));
            }
            // Read again if joining left nothing, because returning no bytes would mean that the client has left.
            if len > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use crate::net::http2::frames::{HEADERS, PADDED, PREFACE};

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let len = (payload.len() as u32).to_be_bytes();
        [&len[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    }

    /// Returns the bytes that h2 reads if the client sends `bytes` in pieces of this length.
    async fn pass(bytes: &[u8], piece: usize) -> Vec<u8> {
        let (mut client, server) = duplex(piece);
        let sending = async move { client.write_all(bytes).await.unwrap() };
        let receiving = async move {
            let mut received = Vec::new();
            SmallFrames::new(server).read_to_end(&mut received).await.unwrap();
            received
        };
        tokio::join!(sending, receiving).1
    }

    /// Groups the frames by stream. Returns each stream's id, the flags of its last frame, and its concatenated
    /// payloads.
    fn streams(bytes: &[u8]) -> Vec<(u8, u8, Vec<u8>)> {
        let (mut rest, mut streams) = (bytes.strip_prefix(PREFACE).unwrap(), Vec::<(u8, u8, Vec<u8>)>::new());
        while let Some(head) = Head::read(rest) {
            let (payload, after) = rest[HEAD_BYTES..].split_at(head.payload_bytes);
            match streams.iter_mut().find(|(stream, ..)| *stream == head.stream as u8) {
                Some((_, flags, data)) => {
                    *flags = head.flags;
                    data.extend_from_slice(payload);
                }
                None => streams.push((head.stream as u8, head.flags, payload.to_vec())),
            }
            rest = after;
        }
        assert!(rest.is_empty());
        streams
    }

    #[tokio::test]
    async fn data_frames_of_a_stream_that_arrive_together_become_one() {
        let sent = [
            frame(HEADERS, 0x4, 1, b"head"),
            frame(DATA, 0, 1, b"a"),
            frame(DATA, 0, 1, b"bc"),
            frame(DATA, 0, 3, b"other"),
            frame(DATA, 0, 1, b""),
            frame(DATA, 0, 1, b"d"),
            frame(DATA, END_STREAM, 1, b""),
            frame(DATA, PADDED, 3, b"\x01x\0"),
            frame(DATA, END_STREAM, 3, b"end"),
        ];
        let expected = [
            frame(HEADERS, 0x4, 1, b"head"),
            frame(DATA, 0, 1, b"abc"),
            frame(DATA, 0, 3, b"other"),
            frame(DATA, END_STREAM, 1, b"d"),
            frame(DATA, PADDED, 3, b"\x01x\0"),
            frame(DATA, END_STREAM, 3, b"end"),
        ];
        let received = pass(&[PREFACE, &sent.concat()].concat(), 1_000).await;
        assert_eq!(received, [PREFACE, &expected.concat()].concat());
    }

    #[tokio::test]
    async fn nothing_is_lost_however_the_bytes_arrive() {
        let long = vec![7; PAYLOAD_BYTES_MAX];
        let mut sent = PREFACE.to_vec();
        for number in 0..200 {
            let stream = 1 + number / 3 % 2;
            sent.extend(frame(DATA, 0, stream, &long[..usize::from(number) % 60]));
        }
        sent.extend([frame(DATA, 0, 1, &long), frame(DATA, 0, 1, &long), frame(DATA, END_STREAM, 2, b"end")].concat());
        for piece in [1, 8, 50, 1_000, 100_000] {
            let received = pass(&sent, piece).await;
            assert_eq!(streams(&received), streams(&sent), "in pieces of {piece} bytes");
        }
    }

    #[tokio::test]
    async fn other_protocols_are_passed_on_as_they_are() {
        for bytes in [&b"GET / HTTP/1.1\r\n\r\n\0\0\0\0\0\0\0\0\0"[..], b"PRI", b""] {
            for piece in [1, 1_000] {
                assert_eq!(pass(bytes, piece).await, bytes);
            }
        }
    }

    #[tokio::test]
    async fn after_many_frames_the_calls_take_theirs() {
        let frames: Vec<_> =
            (0..3 * FRAMES_AT_ONCE).flat_map(|number| frame(DATA, 0, (number % 2) as u8, b"x")).collect();
        let (mut client, server) = duplex(1 << 20);
        client.write_all(&[PREFACE, &frames].concat()).await.unwrap();
        let (mut server, mut cx, mut received) =
            (SmallFrames::new(server), Context::from_waker(std::task::Waker::noop()), 0);
        let mut buffer = [0; 1 << 10];
        let mut polls = 0;
        while received < PREFACE.len() + frames.len() {
            let before = received;
            loop {
                let mut buffer = ReadBuf::new(&mut buffer);
                if Pin::new(&mut server).poll_read(&mut cx, &mut buffer).is_pending() {
                    break;
                }
                received += buffer.filled().len();
            }
            assert!(received - before < (FRAMES_AT_ONCE + 200) * (HEAD_BYTES + 1));
            polls += 1;
            tokio::task::yield_now().await;
        }
        assert!(polls >= 3);
    }
}
