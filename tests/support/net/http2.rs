//! An HTTP/2 client that sends exactly the frames that a test chooses.
use detcd_node::net::http2::frames::{HEAD_BYTES, Head};
use std::{
    io::{self, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const ACK: u8 = 0x1;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
pub const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

/// A connection whose flow-control windows let the server send as much as it wants.
pub struct Connection {
    stream: TcpStream,
    received: BufReader<TcpStream>,
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the HEADERS frame that begins a gRPC call.
pub fn call(stream: u32, path: &str) -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    // In HPACK, these bytes are `:method: POST` and `:scheme: http`, then `:path` and `content-type` as literals that
    // are not added to the dynamic table.
    let headers = [&[0x83, 0x86, 0x04], &text(path)[..], &[0x0f, 0x10], &text("application/grpc")].concat();
    frame(HEADERS, END_HEADERS, stream, &headers)
}

/// Returns a message of a gRPC call, in a frame of its own.
pub fn message(stream: u32, message: &impl prost::Message) -> Vec<u8> {
    let message = message.encode_to_vec();
    frame(DATA, 0, stream, &[&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat())
}

impl Connection {
    pub fn open(address: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let received = BufReader::new(stream.try_clone()?);
        let window = i32::MAX.to_be_bytes();
        let settings = frame(SETTINGS, 0, 0, &[&[0, 4], &window[..]].concat());
        let window = frame(WINDOW_UPDATE, 0, 0, &(i32::MAX - 65_535).to_be_bytes());
        let mut connection = Connection { stream, received };
        connection.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..], &window].concat())?;
        // Wait for the server's SETTINGS, because its flow-control windows apply from then on.
        while connection.receive()?.kind != SETTINGS {}
        connection.send(&frame(SETTINGS, ACK, 0, &[]))?;
        Ok(connection)
    }

    pub fn send(&mut self, frames: &[u8]) -> io::Result<()> {
        self.stream.write_all(frames)
    }

    /// Sends the frames from another thread, so that the caller can receive in the meantime.
    pub fn send_meanwhile(&self, frames: Vec<u8>) -> io::Result<()> {
        let mut stream = self.stream.try_clone()?;
        // A write error is ignored, because the caller notices if the server closes the connection.
        std::thread::spawn(move || stream.write_all(&frames));
        Ok(())
    }

    /// Returns the next frame. Fails if the server ends the connection.
    pub fn receive(&mut self) -> io::Result<Frame> {
        let mut head = [0; HEAD_BYTES];
        self.received.read_exact(&mut head)?;
        let Head { payload_bytes, kind, flags, stream } = Head::read(&head).expect("it is whole");
        let mut payload = vec![0; payload_bytes];
        self.received.read_exact(&mut payload)?;
        if kind == GOAWAY {
            let reason = String::from_utf8_lossy(payload.get(8..).unwrap_or_default()).into_owned();
            return Err(io::Error::other(format!("the server ends the connection: {reason:?}")));
        }
        Ok(Frame { kind, flags, stream, payload })
    }

    /// Receives frames until `calls` calls have ended.
    pub fn receive_ends(&mut self, calls: usize) -> io::Result<()> {
        let mut ended = 0;
        while ended < calls {
            let frame = self.receive()?;
            ended += usize::from(frame.kind == HEADERS && frame.flags & END_STREAM != 0);
        }
        Ok(())
    }
}
