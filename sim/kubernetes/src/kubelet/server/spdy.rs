//! The frames of SPDY/3.1 that `exec` needs. Like Kubernetes's own library, this has no flow control.
//!
//! ```text
//! control: | 0x80 0x03 | type: u16 | flags: u8 | length: u24 | payload |
//! data:    | stream: u32           | flags: u8 | length: u24 | payload |
//! ```
use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

const CONTROL: u32 = 0x8003_0000;
const SYN_STREAM: u32 = CONTROL | 1;
const SYN_REPLY: u32 = CONTROL | 2;
const PING: u32 = CONTROL | 6;
const FIN: u8 = 1;
/// All headers of a connection are one stream of zlib (RFC 1950), which begins with these bytes.
const ZLIB_HEAD: [u8; 2] = [0x78, 0x01];
/// A list of no headers as a stored block of deflate, followed by the empty block that flushes it (RFC 1951).
const NO_HEADERS: [u8; 14] = [0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];

#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// The client opens this stream. Its headers are not read.
    Open(u32),
    Data {
        stream: u32,
        bytes: Vec<u8>,
        is_last: bool,
    },
    /// The client expects these bytes in return.
    Ping(Vec<u8>),
    Other,
}

pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    let kind = from.read_u32().await?;
    let flags_and_length = from.read_u32().await?;
    let mut bytes = vec![0; flags_and_length as usize & 0xff_ffff];
    from.read_exact(&mut bytes).await?;
    Ok(match (kind, bytes.first_chunk()) {
        (SYN_STREAM, Some(stream)) => Frame::Open(u32::from_be_bytes(*stream)),
        (PING, _) => Frame::Ping(frame(PING, 0, &bytes)),
        (..0x8000_0000, _) => Frame::Data { stream: kind, bytes, is_last: (flags_and_length >> 24) as u8 & FIN != 0 },
        _ => Frame::Other,
    })
}

/// Accepts a stream. `is_first` says whether it is the first of its connection.
pub fn reply(stream: u32, is_first: bool) -> Vec<u8> {
    frame(SYN_REPLY, 0, &[&stream.to_be_bytes()[..], if is_first { &ZLIB_HEAD } else { &[] }, &NO_HEADERS].concat())
}

pub fn data(stream: u32, bytes: &[u8]) -> Vec<u8> {
    bytes.chunks(1 << 16).flat_map(|chunk| frame(stream, 0, chunk)).collect()
}

pub fn end(stream: u32) -> Vec<u8> {
    frame(stream, FIN, &[])
}

fn frame(kind: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
    [&kind.to_be_bytes(), &(u32::from(flags) << 24 | payload.len() as u32).to_be_bytes(), payload].concat()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_frame_is_read_only_if_it_is_whole() {
        let read = |mut bytes: &[u8]| read(&mut bytes).now_or_never().unwrap().ok();
        let bytes = data(3, b"input");
        assert_eq!(read(&bytes), Some(Frame::Data { stream: 3, bytes: b"input".into(), is_last: false }));
        assert!((0..bytes.len()).all(|len| read(&bytes[..len]).is_none()));
        assert_eq!(read(&frame(SYN_STREAM, 0, &[1])), Some(Frame::Other));
    }
}
