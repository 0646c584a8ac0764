//! The gateway over WebSockets: the handshake, and each frame.
use super::{Difference, Transcript, compare, head_lines, without_random_spaces};
use detcd_tests::support::{
    ReferenceEtcd,
    clients::auth::{self, KEY, call, log_in},
    net::http::Site,
    wait,
};
use serde_json::json;
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
};

const TEXT: u8 = 0x81;
const CLOSE: u8 = 0x88;
const PING: u8 = 0x89;
const HANDSHAKE: &str = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n";
const WATCH: &[u8] = br#"{"create_request":{"key":"aw=="}}"#;

const DIFFERENCES: &[Difference] = &[
    Difference { cases: "", lines: &["Date"], reason: "the handshake has a date" },
    Difference { cases: "", lines: &["name Sec-"], reason: "hyper spells these names Sec-Websocket" },
    Difference { cases: "end", lines: &["frame 88"], reason: "a call ends with a close frame; etcd drops the socket" },
    Difference { cases: "header", lines: &["frame 81"], reason: "the header Authorization counts, too" },
];

struct Socket {
    stream: BufReader<TcpStream>,
    lines: Vec<String>,
}

impl Socket {
    /// Connects, and makes the WebSocket handshake. `line` has the method and the path. Each header in `headers` must
    /// end with `\r\n`.
    fn open(site: &Site, line: &str, headers: &str) -> Socket {
        let mut stream = TcpStream::connect(site.address).expect("a connection");
        stream.set_read_timeout(Some(wait::BOUND)).expect("a timeout");
        let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n";
        let request = format!("{line} HTTP/1.1\r\nHost: {}\r\n{upgrade}{headers}\r\n", site.address);
        stream.write_all(request.as_bytes()).expect("the connection lasts");
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while stream.read_line(&mut head).expect("a line") > 2 {}
        let lines = head_lines(head.trim_end()).into_iter().flat_map(|line| match line.split_once(": ") {
            Some((name, _)) if name.starts_with("Sec-") => {
                vec![format!("name {name}"), line.replacen(name, &name.to_lowercase(), 1)]
            }
            _ => vec![line],
        });
        Socket { stream, lines: lines.collect() }
    }

    /// Sends one frame, with a masking key of zero. `first` is the frame's first byte, which has the FIN bit and the
    /// opcode.
    fn send(&mut self, first: u8, payload: &[u8]) {
        assert!(payload.len() < 126);
        let frame = [&[first, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat();
        self.stream.get_mut().write_all(&frame).expect("the connection lasts");
    }

    /// Reads one frame and adds it to the transcript. Returns false at the end of the connection.
    fn receive(&mut self) -> bool {
        let mut head = [0; 2];
        if self.stream.read(&mut head[..1]).expect("a frame or the end") == 0 {
            self.lines.push("the end".to_owned());
            return false;
        }
        self.stream.read_exact(&mut head[1..]).expect("a length");
        let mut length = [0; 8];
        let length_bytes = match head[1] {
            126 => 2,
            127 => 8,
            short => {
                length[7] = short;
                0
            }
        };
        self.stream.read_exact(&mut length[8 - length_bytes..]).expect("a length");
        let mut payload = vec![0; u64::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut payload).expect("a payload");
        let payload = without_random_spaces(&String::from_utf8_lossy(&payload));
        self.lines.push(format!("frame {:x}, with {length_bytes} more bytes of length: {payload}", head[0]));
        true
    }

    fn ask(&mut self, first: u8, payload: &[u8]) {
        self.send(first, payload);
        self.receive();
    }

    fn until_end(mut self) -> Vec<String> {
        let is_open = self.lines[0].contains(" 101 ");
        while is_open && self.receive() {}
        self.lines
    }
}

fn watch(site: &Site) -> Vec<String> {
    let mut socket = Socket::open(site, "GET /v3/watch", HANDSHAKE);
    // A request in two frames, with a ping between them.
    socket.send(TEXT & 0x0f, &WATCH[..9]);
    socket.ask(PING, b"ping");
    socket.ask(0x80, &WATCH[9..]);
    for bytes in [1, 30_000, 90_000, 1_400_000] {
        call(site, "", "kv/put", json!({ "key": KEY, "value": "eHh4".repeat(bytes / 3) })).expect("a put");
        socket.receive();
    }
    socket.send(CLOSE, b"\x03\xe8done");
    socket.until_end()
}

fn with_users(site: &Site) -> Transcript {
    auth::enable(site);
    let token = log_in(site, "ann", "apple").expect("a token");
    let cases = [
        ("no token", String::new()),
        ("protocol", format!("Sec-WebSocket-Protocol: Bearer, {token}\r\n")),
        ("protocol without a token", "Sec-WebSocket-Protocol: Bearer\r\n".to_owned()),
        ("cookie", format!("Cookie: token={token}\r\n")),
        ("cookie among others", format!("Cookie: a=\u{e9}\r\nCookie: mytoken=1; token=\"{token}\"; token=2\r\n")),
        ("cookie of another name", format!("Cookie: Token={token}\r\n")),
        ("cookie before protocol", format!("Cookie: token=wrong.1\r\nSec-WebSocket-Protocol: Bearer,{token}\r\n")),
        ("header", format!("Authorization: {token}\r\n")),
    ];
    let watches = cases.map(|(name, headers)| {
        let mut socket = Socket::open(site, "GET /v3/watch", &format!("{HANDSHAKE}{headers}"));
        socket.ask(TEXT, WATCH);
        (name.to_owned(), socket.lines)
    });
    watches.into()
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn websockets_have_the_handshakes_and_frames_of_etcd() {
    let talk = |site: &Site| {
        let open = |line: &str, headers: &str| Socket::open(site, line, headers);
        let cases = [
            ("watch", watch(site)),
            ("end of an unknown path", open("GET /v3/nothing", HANDSHAKE).until_end()),
            ("another version", open("GET /v3/watch", &HANDSHAKE.replace("13", "8")).lines),
            ("another method", open("POST /v3/watch", HANDSHAKE).lines),
        ];
        cases.into_iter().map(|(name, lines)| (name.to_owned(), lines)).chain(with_users(site)).collect()
    };
    compare(&ReferenceEtcd::find(), talk, DIFFERENCES);
}
