//! Damaged input does not make the parsers panic, and the HTTP/1 parser forwards it unchanged.
use detcd_node::net::http2::frames::{DATA, END_HEADERS, HEADERS, Head, PREFACE};
use detcd_oracle::checkers::Checkers;
use detcd_sim_core::monitor::recorder::Recorder;
use detcd_world::{executor::Executor, seed::Seed};

use super::{grpc::Grpc, http1::Http1, *};

fn with_calls(test: impl FnOnce(Calls)) {
    Executor::new(1).block_on(async {
        let log = Log::new(Recorder::new(SimTime::current(), Checkers::new(Vec::new()), None));
        let caller = Caller { program: "a".into(), machine: "a".into(), retries_per_second_max: None };
        test(Calls::new(caller, log.clone(), StoreLog::new(log, &[]), Interceptor::default()));
    });
}

/// Returns the bytes with a few of them changed, cut into pieces.
fn damaged(bytes: &[u8], seed: u64) -> Vec<Vec<u8>> {
    let mut draws = Seed(seed).draws();
    let mut bytes = bytes.to_vec();
    for _ in 0..draws.below(3) {
        let at = draws.below(bytes.len() as u64) as usize;
        bytes[at] = draws.below(256) as u8;
    }
    bytes.chunks(draws.between(1, 200) as usize).map(Vec::from).collect()
}

#[test]
fn damaged_http_1_passes_unchanged() {
    let requests = [
        "POST /v3/kv/txn HTTP/1.1\r\ncontent-length: 43\r\n\r\n{\"success\":[{\"requestPut\":{\"key\":\"YQ==\"}}]}",
        "POST /v3/watch HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n21\r\n{\"create_request\":{\"key\":\"YQ==\"}}\r\n",
        "POST /api/v1/namespaces/a/pods HTTP/1.1\r\ncontent-length: 11\r\n\r\nk8s\0\x12\x05\x0a\x03\x0a\x01b",
    ];
    let answer = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    with_calls(|calls| {
        let mut understood = 0;
        for (seed, request) in (0..3_000).zip(requests.iter().cycle()) {
            let api = if request.contains("/v3/") { Api::Etcd } else { Api::Kubernetes };
            let mut http = Http1::new(calls.clone(), "n1".into(), api);
            for piece in damaged(request.as_bytes(), seed) {
                let item = http.sends(&piece);
                assert_eq!(item.bytes, piece);
                let has_key = |it: &&ProgramEvent| matches!(it, ProgramEvent::Call { access, .. } if *access != detcd_history::Access::Other);
                understood += item.events.iter().filter(has_key).count();
            }
            let pieces = damaged(answer, seed);
            let items = pieces.iter().chain([&Vec::new()]).flat_map(|piece| http.receives(piece)).collect::<Vec<_>>();
            assert_eq!(Vec::from_iter(items.into_iter().flat_map(|item| item.bytes)), pieces.concat());
        }
        assert!(understood > 1_000, "{understood}");
    });
}

#[test]
fn an_answer_is_recorded_wherever_the_network_cuts_it() {
    let answer = b"HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\n{}";
    with_calls(|calls| {
        for at in 1..answer.len() {
            let mut http = Http1::new(calls.clone(), "apiserver".into(), Api::Kubernetes);
            http.sends(b"DELETE /api/v1/nodes/a HTTP/1.1\r\n\r\n");
            let items: Vec<_> = [&answer[..at], &answer[at..]].iter().flat_map(|piece| http.receives(piece)).collect();
            assert_eq!(items[0].events, [ProgramEvent::Answer { number: at as u64, answer: "201 Created".into() }]);
            assert_eq!(Vec::from_iter(items.into_iter().flat_map(|item| item.bytes)), answer);
        }
    });
}

#[test]
fn damaged_grpc_does_not_cause_a_panic() {
    let frame = |kind, flags, payload: &[u8]| {
        [&Head { payload_bytes: payload.len(), kind, flags, stream: 1 }.to_bytes(), payload].concat()
    };
    let path = b"\x04\x19/etcdserverpb.Watch/Watch";
    let request =
        [PREFACE, &frame(HEADERS, END_HEADERS, path), &frame(DATA, 0, b"\0\0\0\0\x05\x0a\x03\x0a\x01a")].concat();
    let answer = [frame(HEADERS, END_HEADERS, b"\x88"), frame(DATA, 0, b"\0\0\0\0\x02\x18\x01\0\0\0\0\0")].concat();
    with_calls(|calls| {
        let mut watches = 0;
        for seed in 0..3_000 {
            let mut grpc = Grpc::new(calls.clone(), "n1".into());
            damaged(&request, seed).iter().for_each(|piece| drop(grpc.sends(piece)));
            let items = damaged(&answer, !seed).into_iter().flat_map(|piece| grpc.receives(&piece));
            let events = items.flat_map(|(item, _)| item.events);
            watches += events.filter(|event| *event == ProgramEvent::Watching { key: "a".into() }).count();
        }
        assert!(watches > 300, "{watches}");
    });
}
