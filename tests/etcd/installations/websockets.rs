//! Tests the JSON gateway over WebSockets.
use detcd_tests::support::{
    Addresses, Cluster, Kind, ReferenceEtcd,
    binaries::detcd,
    clients::auth::{self, KEY, call, log_in},
    net::http::Site,
    wait,
};
use serde_json::{Value, json};
use std::{iter::from_fn, net::TcpStream, thread::scope};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket, client::IntoClientRequest};

struct Socket(WebSocket<TcpStream>);

impl Socket {
    fn open(site: &Site, path: &str, headers: &[(&'static str, &str)]) -> Result<Socket, String> {
        let mut request = format!("ws://{}/v3/{path}", site.address).into_client_request().expect("a URL");
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().expect(value));
        }
        let stream = TcpStream::connect(site.address).expect("a connection");
        stream.set_read_timeout(Some(wait::BOUND)).expect("a timeout");
        tungstenite::client(request, stream).map(|(socket, _)| Socket(socket)).map_err(|error| error.to_string())
    }

    fn send(&mut self, request: Value) {
        self.0.send(Message::text(request.to_string())).expect("the connection lasts");
    }

    fn receive(&mut self) -> Value {
        let message = self.0.read().expect("a message");
        serde_json::from_str(message.to_text().expect("a text")).expect("one object")
    }

    fn ask(&mut self, request: Value) -> Value {
        self.send(request);
        self.receive()
    }
}

fn watch() -> Value {
    json!({ "create_request": { "key": KEY } })
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_watch_gets_the_same_messages_as_from_etcd() {
    let reference = ReferenceEtcd::find();
    let addresses = Addresses::reserve(1);
    let [etcd, detcd] = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let cluster = Cluster::start_kind(kind, &reference, &addresses);
        let site = cluster.members[0].site();
        let mut socket = Socket::open(&site, "watch", &[("origin", "https://other.test")]).expect("a WebSocket");
        let created = socket.ask(watch());
        // This value is longer than one frame of the gateway.
        call(&site, "", "kv/put", json!({ "key": KEY, "value": "eHh4".repeat(50_000) })).expect("a put");
        let event = socket.receive();
        let progress = socket.ask(json!({ "progress_request": {} }));
        [created, event, progress, socket.ask(json!({ "cancel_request": { "watch_id": 0 } }))]
    });
    assert!(etcd[1]["result"]["events"].is_array());
    detcd
        .iter()
        .zip(&etcd)
        .for_each(|(ours, theirs)| assert!(ours == theirs, "{:.500}\n{:.500}", ours.to_string(), theirs.to_string()));
}

#[test]
fn a_websocket_needs_a_token_and_a_web_site_that_is_allowed() {
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
    cluster.member(0).set("cors", "https://good.test");
    cluster.member(0).set("bcrypt-cost", "4");
    cluster.start_all();
    let site = cluster.members[0].site();
    auth::enable(&site);
    let refusal = Socket::open(&site, "watch", &[("origin", "https://other.test")]).err();
    assert!(refusal.as_ref().is_some_and(|text| text.contains("403")), "{refusal:?}");
    let protocols = format!("Bearer, {}", log_in(&site, "ann", "apple").expect("a token"));
    let read = |headers| Socket::open(&site, "kv/range", headers).expect("a WebSocket").ask(json!({ "key": KEY }));
    assert!(read(&[]).to_string().contains("user name is empty"));
    assert!(read(&[("origin", "https://good.test"), ("sec-websocket-protocol", &protocols)])["header"].is_object());
}

#[test]
fn each_request_for_the_progress_of_many_busy_watches_is_answered() {
    let cluster = Cluster::start(1);
    let site = cluster.members[0].site();
    let mut socket = Socket::open(&site, "watch", &[]).expect("a WebSocket");
    (0..61).for_each(|_| assert_eq!(socket.ask(watch())["result"]["created"], true));
    scope(|scope| {
        let asking = scope.spawn(|| {
            for _ in 0..20 {
                // Wait for one event first, so that the progress request arrives while the other watches are still
                // receiving it.
                socket.receive();
                socket.send(json!({ "progress_request": {} }));
                while socket.receive()["result"]["watch_id"] != "-1" {}
            }
        });
        while !asking.is_finished() {
            call(&site, "", "kv/put", json!({ "key": KEY })).expect("a put");
        }
    });
}

#[test]
fn pongs_do_not_pile_up_for_a_client_that_reads_nothing() {
    const PINGS: usize = 200_000;
    let cluster = Cluster::start(1);
    let mut socket = Socket::open(&cluster.members[0].site(), "watch", &[]).expect("a WebSocket");
    let ping = |byte| Message::Ping(vec![byte; 125].into());
    (1..PINGS).for_each(|_| socket.0.write(ping(0)).expect("the connection lasts"));
    socket.0.send(ping(1)).expect("the connection lasts");
    let pongs = from_fn(|| socket.0.read().ok()).take_while(|pong| pong.clone().into_data()[0] == 0).count();
    assert!(pongs < PINGS - 1, "{pongs}");
}
