//! Tests the network features that the sockets of guest programs need: datagrams, ports, socket options, and waiting
//! until a socket is writable or has failed.
use std::{future::poll_fn, io::ErrorKind, net::SocketAddrV4};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    datagrams::{OVERHEAD_BYTES, QUEUE_BYTES_MAX},
    tests::{TestNet, assert_elapsed, exact, ip, ms, simulate},
    *,
};
use crate::executor::{self, timeout};

/// Connects host 2 to host 1, and returns their ends in that order.
async fn connect(test: &TestNet) -> (SimStream, SimStream) {
    let listener = test.net.sockets(ip(1)).listen_on(80).unwrap();
    let near = test.net.sockets(ip(2)).connect_from(4_321, (ip(1), 80)).await.unwrap();
    near.close_at_death();
    (near, poll_fn(|cx| listener.poll_accept(cx)).await.unwrap())
}

/// Waits for up to an hour until the stream fails.
async fn failure(stream: &SimStream) -> Option<ErrorKind> {
    timeout(ms(3_600_000), poll_fn(|cx| stream.poll_failure(cx))).await.map(|error| error.kind())
}

#[test]
fn the_accepting_end_sees_the_source_port() {
    simulate(1, exact(), |test| async move { assert_eq!(connect(&test).await.1.source_port(), 4_321) });
}

#[test]
fn a_full_stream_becomes_writable_when_the_other_end_reads() {
    simulate(1, exact(), |test| async move {
        let (mut near, mut far) = connect(&test).await;
        near.write_all(&vec![0; exact().window]).await.unwrap();
        let started = test.time.now();
        let _reader = executor::spawn(async move { (far.read_u8().await, far) });
        poll_fn(|cx| near.poll_writable(cx)).await;
        assert_elapsed(&test, started, ms(1));
    });
}

#[test]
fn after_an_orderly_close_a_write_fails_the_stream_and_a_shutdown_does_not() {
    for writes in [true, false] {
        simulate(1, exact(), |test| async move {
            let (mut near, _) = connect(&test).await;
            assert_eq!(near.read(&mut [0]).await.unwrap(), 0);
            let started = test.time.now();
            if writes {
                near.write_u8(1).await.unwrap();
                assert_eq!(failure(&near).await, Some(ErrorKind::ConnectionReset));
                assert_elapsed(&test, started, ms(2));
            } else {
                near.shutdown().await.unwrap();
                assert_eq!(failure(&near).await, None);
            }
        });
    }
}

#[test]
fn an_end_can_reset_when_it_is_dropped_or_killed() {
    for is_killed in [true, false] {
        simulate(1, exact(), |test| async move {
            let (mut near, mut far) = connect(&test).await;
            let started = test.time.now();
            far.set_resets_at_close(true);
            far.write_u8(7).await.unwrap();
            if is_killed {
                test.net.kill(ip(1))
            } else {
                drop(far)
            }
            assert_eq!(near.read_u8().await.unwrap(), 7);
            assert_eq!(near.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
            assert_elapsed(&test, started, ms(1));
        });
    }
}

#[test]
fn a_user_timeout_ends_a_stream_unless_a_retransmission_gets_through_before() {
    // The retransmissions come after 1.4 and 3 seconds. Without `TCP_USER_TIMEOUT`, the stream would end after 925
    // seconds.
    for (timeout_ms, cut_ms, fails) in [(2_000, 1_000, false), (2_000, 1_500, true), (2_000_000, 1_000_000, false)] {
        simulate(1, exact(), |test| async move {
            let (mut near, _far) = connect(&test).await;
            let started = test.time.now();
            test.net.cut_link(ip(2), ip(1));
            near.write_u8(1).await.unwrap();
            near.set_user_timeout(Some(ms(timeout_ms)));
            test.wait(ms(cut_ms)).await;
            test.net.restore_link(ip(2), ip(1));
            assert_eq!(failure(&near).await, fails.then_some(ErrorKind::TimedOut));
            if fails {
                assert_elapsed(&test, started, ms(timeout_ms));
            }
        });
    }
}

#[test]
fn a_user_timeout_replaces_the_number_of_keepalive_probes() {
    for (timeout_ms, expected_s) in [(1_000, 15), (17_000, 20)] {
        simulate(1, exact(), |test| async move {
            let (near, _far) = connect(&test).await;
            near.set_probe(Backoff { first: ms(10_000), longest: ms(5_000), retries: 9 });
            near.set_user_timeout(Some(ms(timeout_ms)));
            test.net.power_off(ip(1));
            assert_eq!(failure(&near).await, Some(ErrorKind::TimedOut));
            assert_eq!(test.time.now().as_secs(), expected_s);
        });
    }
}

fn host(test: &TestNet, number: u8) -> ProcessNet {
    let host = test.net.sockets(ip(number));
    host.accept_datagrams();
    host
}

/// Returns a datagram from host 2 to host 1.
fn datagram(data: &[u8]) -> Datagram {
    let address = |host, port| SocketAddrV4::new([10, 0, 0, host].into(), port);
    Datagram { from: address(2, 4_321), to: address(1, 53), data: Some(data.to_vec()) }
}

/// Receives until nothing has arrived for a second.
async fn receive_all(host: &ProcessNet) -> Vec<Datagram> {
    let mut all = Vec::new();
    while let Some(datagram) = timeout(ms(1_000), poll_fn(|cx| host.poll_datagram(cx))).await {
        all.push(datagram);
    }
    all
}

#[test]
fn a_datagram_arrives_after_the_latency_although_its_sender_has_died() {
    simulate(1, exact(), |test| async move {
        let server = host(&test, 1);
        let client = host(&test, 2);
        let started = test.time.now();
        test.net.add_latency(ip(2), ip(1), ms(40));
        client.send_datagram(datagram(b"x")).unwrap();
        test.net.power_off(ip(2));
        assert!(client.send_datagram(datagram(b"y")).is_err());
        assert_eq!(poll_fn(|cx| server.poll_datagram(cx)).await, datagram(b"x"));
        assert_elapsed(&test, started, ms(41));
        assert_eq!(test.net.link_stats(ip(2), ip(1)).delayed, 1);
    });
}

#[test]
fn datagrams_are_lost_and_overtaken() {
    simulate(1, NetParams::default(), |test| async move {
        let server = host(&test, 1);
        let client = host(&test, 2);
        test.net.add_loss(ip(2), ip(1), 500_000);
        (0..100).for_each(|number| client.send_datagram(datagram(&[number])).unwrap());
        let all = receive_all(&server).await;
        assert!((30..70).contains(&all.len()) && !all.is_sorted_by_key(|it| &it.data));
        assert_eq!(test.net.link_stats(ip(2), ip(1)).lost, 100 - all.len() as u64);
    });
}

#[test]
fn a_cut_drops_datagrams_for_good() {
    simulate(1, exact(), |test| async move {
        let server = host(&test, 1);
        let client = host(&test, 2);
        client.send_datagram(datagram(b"in flight")).unwrap();
        test.net.cut_link(ip(2), ip(1));
        client.send_datagram(datagram(b"cut")).unwrap();
        test.wait(ms(5)).await;
        test.net.restore_link(ip(2), ip(1));
        client.send_datagram(datagram(b"after")).unwrap();
        assert_eq!(receive_all(&server).await, [datagram(b"after")]);
        assert_eq!(test.net.link_stats(ip(2), ip(1)).held_back, 2);
    });
}

#[test]
fn a_machine_without_a_process_refuses_datagrams_while_it_has_power() {
    simulate(1, exact(), |test| async move {
        host(&test, 1);
        let client = host(&test, 2);
        let sent = datagram(b"x");
        client.send_datagram(sent.clone()).unwrap();
        test.net.kill(ip(1));
        assert_eq!(receive_all(&client).await, [Datagram { from: sent.to, to: sent.from, data: None }]);
        test.net.power_off(ip(1));
        client.send_datagram(sent).unwrap();
        assert_eq!(receive_all(&client).await, []);
    });
}

#[test]
fn a_process_that_does_not_receive_keeps_only_a_bounded_queue() {
    simulate(1, exact(), |test| async move {
        let server = host(&test, 1);
        let client = host(&test, 2);
        for _ in 0..100 {
            client.send_datagram(datagram(&vec![0; QUEUE_BYTES_MAX / 64 - OVERHEAD_BYTES])).unwrap();
            test.wait(ms(2)).await;
        }
        assert_eq!(receive_all(&server).await.len(), 64);
        client.send_datagram(datagram(b"x")).unwrap();
        assert_eq!(receive_all(&server).await.len(), 1);
    });
}
