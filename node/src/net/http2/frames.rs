//! Finds the HTTP/2 frames in a connection's bytes, regardless of how the bytes are split across reads (RFC 9113,
//! sections 3.4 and 4.1).

/// The first bytes that a client sends. No HTTP/1 request begins with them.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The number of bytes of a frame before its payload.
pub const HEAD_BYTES: usize = 9;
/// The largest payload of a frame that h2 accepts by default, in bytes.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16 << 10;

// These are the kinds of frames.
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const CONTINUATION: u8 = 9;

// These are the flags of frames.
pub const END_STREAM: u8 = 0x1;
pub const END_HEADERS: u8 = 0x4;
pub const PADDED: u8 = 0x8;
pub const PRIORITY: u8 = 0x20;

/// The head of a frame, which comes before its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    pub payload_bytes: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
}

impl Head {
    pub fn read(bytes: &[u8]) -> Option<Head> {
        let &[high, middle, low, kind, flags, ref stream @ ..] = bytes.first_chunk::<HEAD_BYTES>()?;
        let payload_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(Head { payload_bytes, kind, flags, stream: u32::from_be_bytes(*stream) })
    }

    pub fn to_bytes(self) -> [u8; HEAD_BYTES] {
        let len = (self.payload_bytes as u32).to_be_bytes();
        let stream = self.stream.to_be_bytes();
        [len[1], len[2], len[3], self.kind, self.flags, stream[0], stream[1], stream[2], stream[3]]
    }
}

/// Parses one direction of a connection without copying any payload. The default parser is for the bytes that a client
/// sends.
#[derive(Default)]
pub struct Parser {
    is_http2: Option<bool>,
    /// The number of bytes of the preface or of the current frame that have arrived.
    arrived: usize,
    head: [u8; HEAD_BYTES],
}

/// A run of bytes from a single read. It lies within one frame or within the preface, unless the connection does not
/// speak HTTP/2.
#[derive(Debug, Clone, Copy)]
pub struct Piece {
    pub len: usize,
    /// The head of the piece's frame, once all of the head has arrived.
    pub head: Option<Head>,
    pub begins_frame: bool,
    /// Whether this piece ends the frame or the preface.
    pub is_last: bool,
}

impl Parser {
    /// Returns a parser for the bytes that a server sends, which begin with a frame.
    pub fn without_preface() -> Parser {
        Parser { is_http2: Some(true), ..Parser::default() }
    }

    /// Returns whether the connection speaks HTTP/2. `None` while the bytes so far could still become the preface.
    pub fn is_http2(&self) -> Option<bool> {
        self.is_http2
    }

    /// Parses the first piece of `bytes`. Returns `None` if `bytes` is empty. The next call must get the bytes that
    /// follow this piece.
    pub fn piece(&mut self, bytes: &[u8]) -> Option<Piece> {
        bytes.first()?;
        let piece = if self.is_http2 == Some(true) { self.of_frame(bytes) } else { self.before_frames(bytes) };
        self.arrived = if piece.is_last { 0 } else { self.arrived + piece.len };
        Some(piece)
    }

    fn before_frames(&mut self, bytes: &[u8]) -> Piece {
        let expected = &PREFACE[self.arrived..];
        let mut len = bytes.len().min(expected.len());
        if self.is_http2 == Some(false) || bytes[..len] != expected[..len] {
            self.is_http2 = Some(false);
            len = bytes.len();
        } else if len == expected.len() {
            self.is_http2 = Some(true);
        }
        Piece { len, head: None, begins_frame: false, is_last: self.is_http2.is_some() }
    }

    fn of_frame(&mut self, bytes: &[u8]) -> Piece {
        let known = HEAD_BYTES.min(self.arrived + bytes.len());
        if let Some(missing) = self.head.get_mut(self.arrived..known) {
            missing.copy_from_slice(&bytes[..missing.len()]);
        }
        let head = Head::read(&self.head[..known]);
        let left = head.map_or(usize::MAX, |head| HEAD_BYTES + head.payload_bytes - self.arrived);
        Piece { len: left.min(bytes.len()), head, begins_frame: self.arrived == 0, is_last: left <= bytes.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `sent` in chunks of this length. Returns the head and the bytes of each complete frame or preface.
    fn parse(parser: &mut Parser, sent: &[u8], chunk_bytes: usize) -> Vec<(Option<Head>, Vec<u8>)> {
        let mut complete = Vec::new();
        let mut current = Vec::new();
        for mut chunk in sent.chunks(chunk_bytes) {
            while let Some(piece) = parser.piece(chunk) {
                current.extend_from_slice(chunk.split_off(..piece.len).unwrap());
                if piece.is_last {
                    complete.push((piece.head, std::mem::take(&mut current)));
                }
            }
        }
        complete
    }

    #[test]
    fn frames_are_found_however_the_bytes_arrive() {
        let mut expected = vec![(None, PREFACE.to_vec())];
        for payload_bytes in [0, 1, 300, 0, 0, 9] {
            let head = Head { payload_bytes, kind: HEADERS, flags: PADDED, stream: 0x0102_0304 };
            expected.push((Some(head), [head.to_bytes().to_vec(), vec![7; payload_bytes]].concat()));
        }
        let sent: Vec<u8> = expected.iter().flat_map(|(_, bytes)| bytes.clone()).collect();
        for chunk_bytes in 1..=sent.len() {
            assert_eq!(parse(&mut Parser::default(), &sent, chunk_bytes), expected);
            assert_eq!(parse(&mut Parser::without_preface(), &sent[PREFACE.len()..], chunk_bytes), expected[1..]);
        }
    }

    #[test]
    fn damaged_bytes_give_the_same_frames_however_they_arrive() {
        let frames = Head { payload_bytes: 0, kind: DATA, flags: 0, stream: 1 }.to_bytes().repeat(8);
        for bit in 0..(PREFACE.len() + frames.len()) * 8 {
            let mut sent = [PREFACE, &frames].concat();
            sent[bit / 8] ^= 1 << (bit % 8);
            let heads = |chunk_bytes| {
                let mut parser = Parser::default();
                let complete = parse(&mut parser, &sent, chunk_bytes);
                assert_eq!(parser.is_http2(), Some(bit / 8 >= PREFACE.len()));
                Vec::from_iter(complete.into_iter().filter_map(|(head, _)| head))
            };
            assert_eq!(heads(1), heads(sent.len()), "bit {bit}");
        }
    }
}
