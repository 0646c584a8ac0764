//! Faults hit the gRPC calls of one program.
use std::{sync::Arc, time::Duration};

use detcd_node::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, kv_client::KvClient,
    watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_test::{Machine, Network, Test, World, sleep};
use futures::{StreamExt, future::join, stream};
use parking_lot::Mutex;

const SECOND: Duration = Duration::from_secs(1);

/// What a program has seen, in order.
type Seen = Arc<Mutex<Vec<String>>>;

fn run<F: Future<Output = ()> + 'static>(test: fn(World, Seen) -> F) {
    Test::default().seeds(1..=3).run(move |world| async move {
        sleep(3 * SECOND).await; // The members elect a leader.
        test(world, Seen::default()).await;
    });
}

async fn put(network: &Network, key: &str, value_bytes: usize) -> bool {
    let put = PutRequest { key: key.to_owned().into(), value: vec![0; value_bytes].into(), ..Default::default() };
    KvClient::new(network.channel_to(1)).put(put).await.is_ok()
}

async fn exists(world: &World, key: &'static str) -> bool {
    let range = RangeRequest { key: key.into(), ..Default::default() };
    KvClient::new(world.network().channel()).range(range).await.unwrap().get_ref().count == 1
}

/// Starts a program that watches the keys `a` and `b` on one stream.
async fn start_watcher(world: &World, seen: &Seen) {
    let seen = seen.clone();
    world.start("watcher", move |network| {
        let seen = seen.clone();
        async move {
            let create = |key: &'static str| WatchCreateRequest { key: key.into(), ..Default::default() };
            let requests =
                ["a", "b"].map(|key| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create(key))) });
            let mut client = WatchClient::new(network.channel_to(1));
            let mut responses =
                client.watch(stream::iter(requests).chain(stream::pending())).await.unwrap().into_inner();
            while let Ok(Some(response)) = responses.message().await {
                let keys = response.events.into_iter().map(|event| event.kv.unwrap().key);
                seen.lock().extend(keys.map(|key| String::from_utf8_lossy(&key).into_owned()));
            }
            seen.lock().push("broken".into());
        }
    });
    sleep(SECOND).await;
}

/// Puts these keys while the fault is active. Returns what the watcher has seen before the fault ends.
async fn put_during(world: &World, seen: &Seen, fault: &str, puts: &[(&str, usize)]) -> String {
    start_watcher(world, seen).await;
    let write = async {
        for (key, value_bytes) in puts {
            sleep(SECOND / 10).await;
            assert!(put(&world.network(), key, *value_bytes).await);
        }
        sleep(SECOND).await;
        seen.lock().join(" ")
    };
    let (_, early) =
        join(world.inject(&format!("{fault}, on = 'watcher', key = 'a', duration_ms = 4_000")), write).await;
    sleep(SECOND).await;
    early
}

#[test]
fn one_watch_of_a_stream_falls_behind_the_other() {
    run(|world, seen| async move {
        assert_eq!(put_during(&world, &seen, "kind = 'hold_watch'", &[("a", 1), ("b", 1), ("a", 1)]).await, "b");
        assert_eq!(*seen.lock(), ["b", "a", "a"]);
    });
}

#[test]
fn an_event_that_fills_several_frames_is_held_back_whole() {
    run(|world, seen| async move {
        let puts = [("b", 1), ("a", 1), ("a", 300_000), ("b", 1)];
        assert_eq!(put_during(&world, &seen, "kind = 'hold_watch'", &puts).await, "b");
        assert_eq!(*seen.lock(), ["b", "a", "a", "b"]);
    });
}

#[test]
fn a_broken_watch_loses_its_events() {
    run(|world, seen| async move {
        assert_eq!(put_during(&world, &seen, "kind = 'break_watch'", &[("a", 1), ("b", 1)]).await, "b");
        assert_eq!(*seen.lock(), ["b", "broken"]);
    });
}

/// Starts a program that puts `a` and then `b`, a second from now.
fn start_writer(world: &World, seen: &Seen) -> Machine {
    let seen = seen.clone();
    world.start("writer", move |network| {
        let seen = seen.clone();
        async move {
            sleep(SECOND).await;
            for key in ["a", "b"] {
                let is_answered = put(&network, key, 1).await;
                seen.lock().push(format!("{key} {is_answered}"));
            }
        }
    })
}

#[test]
fn a_write_whose_answer_is_lost_is_executed() {
    run(|world, seen| async move {
        start_writer(&world, &seen);
        world.inject("kind = 'lose_answer', on = 'writer', key = 'b', duration_ms = 1_500").await;
        sleep(SECOND).await;
        assert_eq!(*seen.lock(), ["a true", "b false"]);
        assert!(exists(&world, "b").await);
    });
}

#[test]
fn a_program_is_killed_just_before_or_just_after_its_write() {
    run(|world, seen| async move {
        start_writer(&world, &seen).before_write("b", Machine::kill).await;
        sleep(SECOND).await;
        assert!(*seen.lock() == ["a true"] && !exists(&world, "b").await);
    });
    run(|world, seen| async move {
        start_writer(&world, &seen).after_write("b", Machine::kill).await;
        sleep(SECOND).await;
        assert!(*seen.lock() == ["a true"] && exists(&world, "b").await);
    });
}

/// Starts a program that puts and gets the keys `a`, `b` and `c` on one connection, a second from now.
fn start_reader_and_writer(world: &World, name: &str, seen: &Seen, value_bytes: usize) {
    let seen = seen.clone();
    world.start(name, move |network| {
        let seen = seen.clone();
        async move {
            sleep(SECOND).await;
            let mut client = KvClient::new(network.channel_to(1));
            for key in ["a", "b", "b", "b", "b", "c"] {
                let put = PutRequest { key: key.into(), value: vec![0; value_bytes].into(), ..Default::default() };
                let put = client.put(put).await.map(|_| "put".to_owned());
                let got = client.range(RangeRequest { key: key.into(), ..Default::default() }).await;
                for result in [put, got.map(|got| format!("got {}", got.get_ref().count))] {
                    seen.lock().push(result.unwrap_or_else(|error| format!("{:?} {}", error.code(), error.message())));
                }
            }
        }
    });
}

#[test]
fn a_failed_call_gets_the_error_of_etcd_and_leaves_its_connection_usable() {
    const TIMED_OUT: &str = "Unavailable etcdserver: request timed out";
    const CASES: [(&str, [&str; 2]); 5] = [
        ("calls = 'writes'", [TIMED_OUT, "got 0"]),
        ("calls = 'writes', error = 'timeout', executed = true", [TIMED_OUT, "got 1"]),
        ("calls = 'reads', executed = true", ["put", TIMED_OUT]),
        ("calls = 'reads', error = 'unavailable'", ["put", "Unavailable etcdserver: leader changed"]),
        ("calls = 'writes', error = 'overloaded'", ["ResourceExhausted etcdserver: too many requests", "got 0"]),
    ];
    run(|world, seen| async move {
        for (index, (fields, expected)) in CASES.into_iter().enumerate() {
            let range = DeleteRangeRequest { key: "b".into(), ..Default::default() };
            KvClient::new(world.network().channel()).delete_range(range).await.unwrap();
            let name = format!("client{index}");
            // The values of the failed calls are together larger than the window of a connection.
            start_reader_and_writer(&world, &name, &seen, 700_000);
            world.inject(&format!("kind = 'fail_call', on = '{name}', key = 'b', {fields}, duration_ms = 5_000")).await;
            let others = ["put", "got 1"];
            assert_eq!(
                std::mem::take(&mut *seen.lock()),
                [others, expected, expected, expected, expected, others].concat()
            );
        }
    });
}
