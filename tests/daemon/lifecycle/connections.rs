//! Any client that works with etcd keeps its connection, however many small frames it sends.
use detcd_node::proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest};
use detcd_tests::support::{
    Cluster,
    net::http2::{Connection, DATA, END_STREAM, Frame, HEADERS, RESET, call, frame, message},
};

/// The number of renewals to send at once. etcd's Go client renews all due leases on one stream, each in its own
/// message.
const RENEWALS: usize = 10_000;
const CALLS: u32 = 5_000;
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const PUT: &str = "/etcdserverpb.KV/Put";

fn streams() -> impl Iterator<Item = u32> {
    (0..CALLS).map(|number| 2 * number + 1)
}

#[test]
fn a_client_may_renew_many_leases_at_once() {
    let cluster = Cluster::start(3);
    // One member is the leader, and the others forward the renewals to it.
    for member in &cluster.members {
        let mut client = Connection::open(member.address.client).unwrap();
        let renewals = (1..=RENEWALS).flat_map(|id| message(1, &LeaseKeepAliveRequest { id: (id as i64) << 40 }));
        let end = frame(DATA, END_STREAM, 1, &[]);
        client.send_meanwhile(call(1, KEEP_ALIVE).into_iter().chain(renewals).chain(end).collect()).unwrap();
        let (mut answers, mut has_ended) = (Vec::new(), false);
        while !has_ended {
            let frame = client.receive().unwrap_or_else(|error| panic!("{}: {error}", member.address.name));
            has_ended = frame.stream == 1 && frame.flags & END_STREAM != 0;
            if frame.kind == DATA {
                answers.extend(frame.payload);
            }
        }
        assert_eq!(count_messages(&answers), RENEWALS);
    }
}

fn count_messages(mut bytes: &[u8]) -> usize {
    let mut count = 0;
    while let Some((&[_, a, b, c, d], rest)) = bytes.split_first_chunk() {
        bytes = &rest[u32::from_be_bytes([a, b, c, d]) as usize..];
        count += 1;
    }
    count
}

/// Rust clients end each request with a separate frame, which comes after the frames of the other calls. With so many
/// concurrent puts, a member may refuse some, but it must answer each one and keep the connection.
#[test]
fn a_client_may_make_many_calls_at_once() {
    let cluster = Cluster::start(1);
    let mut client = Connection::open(cluster.members[0].address.client).unwrap();
    let put = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let calls = streams().flat_map(|stream| call(stream, PUT));
    let messages = streams().flat_map(|stream| message(stream, &put));
    let ends = streams().flat_map(|stream| frame(DATA, END_STREAM, stream, &[]));
    client.send_meanwhile(calls.chain(messages).chain(ends).collect()).unwrap();
    client.receive_ends(CALLS as usize).unwrap();
}

#[test]
fn a_client_may_cancel_many_calls_at_once() {
    let cluster = Cluster::start(1);
    let mut client = Connection::open(cluster.members[0].address.client).unwrap();
    let cancelled =
        streams().flat_map(|stream| [call(stream, PUT), frame(RESET, 0, stream, &8u32.to_be_bytes())].concat());
    let last = 2 * CALLS + 1;
    client.send_meanwhile(cancelled.chain(call(last, "/unknown")).collect()).unwrap();
    client.receive_ends(1).unwrap();
}

/// A member answers some calls before it has received the whole request. The request's remaining frames must not count
/// as protocol errors, because such errors would add up on a connection that lasts for months.
#[test]
fn a_client_may_send_requests_that_are_answered_already() {
    let cluster = Cluster::start(1);
    let mut client = Connection::open(cluster.members[0].address.client).unwrap();
    for stream in streams() {
        client.send(&call(stream, "/unknown")).unwrap();
        client.receive_ends(1).unwrap_or_else(|error| panic!("stream {stream}: {error}"));
        client.send(&[frame(DATA, 0, stream, b"late"), frame(DATA, END_STREAM, stream, b"")].concat()).unwrap();
    }
}

/// The member must not reset the stream after an early response, because curl would then discard the response.
#[test]
fn an_answer_before_the_end_of_its_request_does_not_reset_the_stream() {
    const END_HEADERS: u8 = 0x4;
    const PING: u8 = 6;
    let cluster = Cluster::start(1);
    let mut connection = Connection::open(cluster.members[0].address.client).expect("a connection");
    let path = b"/v3alpha/kv/range";
    // These bytes are the HPACK encoding of `:method: POST`, `:scheme: http` and `:path`.
    let head = [&[0x83, 0x86, 0x04, path.len() as u8][..], path].concat();
    connection.send(&frame(HEADERS, END_HEADERS, 1, &head)).expect("it is sent");
    let mut until = |is_last: fn(&Frame) -> bool, then: &[u8]| loop {
        let frame = connection.receive().expect("a frame");
        assert_ne!(frame.kind, RESET);
        if is_last(&frame) {
            return connection.send(then).expect("it is sent");
        }
    };
    let rest = [frame(DATA, END_STREAM, 1, b"{}"), frame(PING, 0, 0, &[0; 8])].concat();
    until(|frame| frame.stream == 1 && frame.flags & END_STREAM != 0, &rest);
    until(|frame| frame.kind == PING, &[]);
}
