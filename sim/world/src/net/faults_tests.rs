//! Faults of the network, as a process sees them.
use detcd_node::runtime::host::{ConnectionKind, Io, Listener};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    tests::{PORT, Pair, TestNet, accept, assert_elapsed, exact, ip, ms, pair, simulate},
    *,
};
use crate::executor::{self, Task};

/// After this time without an acknowledgement a connection fails.
const TIMEOUT_MS: u64 = 924_600;

/// Reads from the stream, expects the read to fail, and returns the kind of error.
async fn failure(stream: &mut Io) -> io::ErrorKind {
    stream.read(&mut [0; 10]).await.unwrap_err().kind()
}

#[test]
fn restored_link_delivers_what_the_cut_held_back() {
    simulate(1, exact(), |test| async move {
        let Pair { mut near, mut far, .. } = pair(&test.net).await;
        let reader = executor::spawn(async move {
            let mut buffer = [0; 14];
            far.read_exact(&mut buffer).await.unwrap();
            (far, buffer)
        });
        test.wait(ms(10)).await;
        near.write_all(b"in flight").await.unwrap();
        let cut = test.time.now();
        test.net.cut_link(ip(2), ip(1));
        near.write_all(b"later").await.unwrap();
        test.wait(ms(1_000)).await;
        assert!(!reader.is_finished());
        assert!(test.net.is_cut(ip(2), ip(1)));
        test.net.restore_link(ip(2), ip(1));
        let (_far, buffer) = reader.await.unwrap();
        assert_eq!(&buffer, b"in flightlater");
        // The bytes are retransmitted 200, 600 and 1,400 ms after the first transmission.
        assert_elapsed(&test, cut, ms(1_401));
        assert_eq!(test.net.stats().cut_bytes_delayed, 14);
        test.wait(ms(60_000)).await;
        near.write_all(b"x").await.expect("all was acknowledged in time");
    });
}

#[test]
fn bytes_in_flight_when_a_link_is_cut_can_time_out() {
    for (from, to) in [(1, 2), (2, 1)] {
        simulate(1, exact(), |test| async move {
            let Pair { mut near, far: _far, .. } = pair(&test.net).await;
            near.write_all(b"x").await.unwrap();
            let started = test.time.now();
            test.net.cut_link(ip(from), ip(to));
            assert_eq!(failure(&mut near).await, io::ErrorKind::TimedOut);
            assert_elapsed(&test, started, ms(TIMEOUT_MS));
        });
    }
}

#[test]
fn cut_affects_only_one_direction() {
    simulate(2, exact(), |test| async move {
        let Pair { mut near, mut far, .. } = pair(&test.net).await;
        test.net.cut_link(ip(2), ip(1));
        let started = test.time.now();
        far.write_all(b"x").await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), b'x');
        assert_elapsed(&test, started, ms(1));
        // Bytes arrive, but their acknowledgement does not.
        assert_eq!(failure(&mut far).await, io::ErrorKind::TimedOut);
        assert_elapsed(&test, started, ms(TIMEOUT_MS));
        assert_eq!(far.write(b"y").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(test.net.stats().streams_timed_out, 1);
        // The other end does not notice until it writes and gets a reset.
        test.net.remove_faults();
        test.wait(ms(60_000)).await;
        let started = test.time.now();
        near.write_all(b"hello?").await.unwrap();
        assert_eq!(failure(&mut near).await, io::ErrorKind::ConnectionReset);
        assert_elapsed(&test, started, ms(2));
    });
}

#[test]
fn writer_times_out_without_acknowledgements() {
    for healed_after in [810_000, 930_000] {
        simulate(3, exact(), |test| async move {
            let Pair { near, mut far, .. } = pair(&test.net).await;
            test.net.cut_link(ip(2), ip(1));
            let started = test.time.now();
            let (mut read, mut write) = tokio::io::split(near);
            write.write_all(b"x").await.unwrap();
            let reader = executor::spawn(async move { read.read(&mut [0; 10]).await });
            test.wait(ms(healed_after)).await;
            // The last retransmission was after 804,600 ms.
            test.net.restore_link(ip(2), ip(1));
            let _ = write.write(b"y").await;
            assert_eq!(reader.await.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
            let expected = ms(TIMEOUT_MS.max(healed_after));
            assert_elapsed(&test, started, expected);
            let nothing = executor::timeout(ms(60_000), far.read(&mut [0; 10])).await;
            assert!(nothing.is_none(), "bytes of a stream that timed out are not retransmitted");
        });
    }
}

/// Opens a connection, and spawns a task that blocks by writing more than the window of 100 bytes.
async fn blocked(test: &TestNet) -> (Others, Task<io::Result<Io>>) {
    let Pair { server, client, listener, mut near, far } = pair(&test.net).await;
    let writer = executor::spawn(async move { near.write_all(&[0; 300]).await.map(|()| near) });
    test.wait(ms(5)).await;
    assert!(!writer.is_finished());
    (Others { _kept: (server, client, listener), far }, writer)
}

struct Others {
    _kept: (Arc<dyn Net>, Arc<dyn Net>, Box<dyn Listener>),
    far: Io,
}

#[test]
fn blocked_writer_fails_in_time() {
    let narrow = NetParams { window: 100, ..exact() };
    let check = |fault: fn(&TestNet, Others) -> Option<Others>, kind: io::ErrorKind, after: Duration| {
        simulate(4, narrow, |test| async move {
            let (other, writer) = blocked(&test).await;
            let started = test.time.now();
            let _other = fault(&test, other);
            assert_eq!(writer.await.unwrap().err().unwrap().kind(), kind);
            assert_elapsed(&test, started, after);
        });
    };
    let power_off = |test: &TestNet, other| {
        test.net.power_off(ip(1));
        Some(other)
    };
    check(power_off, io::ErrorKind::TimedOut, ms(TIMEOUT_MS));
    let kill = |test: &TestNet, other| {
        test.net.kill(ip(1));
        Some(other)
    };
    check(kill, io::ErrorKind::ConnectionReset, ms(2));
    let reset = |test: &TestNet, other| {
        test.net.reset_connections(ip(1), ip(2));
        Some(other)
    };
    check(reset, io::ErrorKind::ConnectionReset, ms(0));
    check(|_, _| None, io::ErrorKind::ConnectionReset, ms(1));
    simulate(4, narrow, |test| async move {
        let Pair { mut near, far: _far, .. } = pair(&test.net).await;
        test.net.cut_link(ip(2), ip(1));
        let started = test.time.now();
        assert_eq!(near.write_all(&[0; 300]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_elapsed(&test, started, ms(TIMEOUT_MS));
    });
}

#[test]
fn blocked_writer_waits_while_acknowledgements_are_held_back() {
    for heals in [true, false] {
        simulate(4, NetParams { window: 100, ..exact() }, |test| async move {
            let (mut other, writer) = blocked(&test).await;
            test.net.cut_link(ip(1), ip(2));
            let read = test.time.now();
            other.far.read_exact(&mut [0; 100]).await.unwrap();
            test.wait(ms(5_000)).await;
            assert!(!writer.is_finished());
            if heals {
                test.net.restore_link(ip(1), ip(2));
                other.far.read_exact(&mut [0; 200]).await.unwrap();
                // The writer sends its next window probe after 6,200 ms.
                assert_elapsed(&test, read, ms(6_204));
                writer.await.unwrap().unwrap();
            } else {
                assert_eq!(writer.await.unwrap().err().unwrap().kind(), io::ErrorKind::TimedOut);
                assert_elapsed(&test, read, ms(TIMEOUT_MS));
            }
        });
    }
}

#[test]
fn reader_gets_a_reset_if_the_other_end_failed_with_bytes_in_flight() {
    simulate(4, exact(), |test| async move {
        let Pair { mut near, far, .. } = pair(&test.net).await;
        let (mut read, mut write) = tokio::io::split(far);
        let reader = executor::spawn(async move { read.read(&mut [0; 10]).await });
        test.wait(ms(1)).await;
        let started = test.time.now();
        test.net.cut_link(ip(2), ip(1));
        near.write_all(b"x").await.unwrap();
        test.wait(ms(924_000)).await;
        // The link is restored too late to keep `near` from timing out. When it times out, bytes are in flight to it
        // and no task is polling it.
        test.net.restore_link(ip(2), ip(1));
        test.net.add_latency(ip(1), ip(2), ms(3_000));
        write.write_all(b"y").await.unwrap();
        test.net.remove_faults();
        assert_eq!(reader.await.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_elapsed(&test, started, ms(927_002));
    });
}

#[test]
fn connect_over_a_cut_link_times_out() {
    for (from, to) in [(1, 2), (2, 1)] {
        simulate(5, exact(), |test| async move {
            let (server, client) = (test.net.host(ip(1)), test.net.host(ip(2)));
            let mut listener = server.listen(ConnectionKind::Peer, PORT).await.unwrap();
            test.net.cut_link(ip(from), ip(to));
            let started = test.time.now();
            let failed = client.connect(ConnectionKind::Peer, PORT).await.err().unwrap();
            assert_eq!(failed.kind(), io::ErrorKind::TimedOut);
            assert_elapsed(&test, started, ms(127_000));
            // A connect that is in progress when the link is restored succeeds with its next attempt.
            let started = test.time.now();
            let connecting = executor::spawn(async move { client.connect(ConnectionKind::Peer, PORT).await });
            test.wait(ms(500)).await;
            test.net.restore_link(ip(from), ip(to));
            let _near = connecting.await.unwrap().unwrap();
            assert_elapsed(&test, started, ms(1_002));
            accept(&mut listener).await;
            let stats = test.net.stats();
            assert_eq!((stats.connects_timed_out, stats.connects_delayed, stats.connects), (1, 2, 1));
        });
    }
}

#[test]
fn machine_that_is_off_does_not_respond() {
    simulate(6, exact(), |test| async move {
        let client = test.net.host(ip(2));
        let connect = async || client.connect(ConnectionKind::Peer, PORT).await.map(drop).unwrap_err().kind();
        assert_eq!(connect().await, io::ErrorKind::TimedOut, "the machine was never started");
        let server = test.net.host(ip(1));
        assert_eq!(connect().await, io::ErrorKind::ConnectionRefused, "the machine is on, but no process listens");
        let mut listener = server.listen(ConnectionKind::Peer, PORT).await.unwrap();
        let accepting = executor::spawn(async move { listener.accept().await.is_err() });
        test.wait(ms(5)).await;
        test.net.kill(ip(1));
        assert!(accepting.await.unwrap());
        assert_eq!(connect().await, io::ErrorKind::ConnectionRefused, "the machine is on, but the process is dead");
        test.net.power_off(ip(1));
        assert_eq!(connect().await, io::ErrorKind::TimedOut, "the machine is off");
        assert!(server.listen(ConnectionKind::Peer, PORT).await.is_err(), "a dead process does nothing");
        assert!(server.connect(ConnectionKind::Peer, PORT).await.is_err());
    });
}

#[test]
fn dead_process_leaves_half_open_connections() {
    for power_off in [false, true] {
        simulate(7, exact(), |test| async move {
            let Pair { mut near, mut far, listener, .. } = pair(&test.net).await;
            far.write_all(b"last").await.unwrap();
            if power_off {
                test.net.power_off(ip(1))
            } else {
                test.net.kill(ip(1))
            }
            // Destructors run after a kill, but must have no effect.
            assert!(far.write(b"ghost").await.is_err() && far.read(&mut [0; 1]).await.is_err());
            far.shutdown().await.unwrap();
            drop((far, listener));
            let mut buffer = [0; 10];
            assert_eq!(near.read(&mut buffer).await.unwrap(), 4, "bytes that were in flight arrive");
            let silence = executor::timeout(ms(3_600_000), near.read(&mut buffer)).await;
            assert!(silence.is_none(), "half-open");
            let started = test.time.now();
            near.write_all(b"hello?").await.unwrap();
            if power_off {
                // The machine is off, so restoring a link does not help.
                test.wait(ms(1_000)).await;
                test.net.cut_link(ip(1), ip(2));
                test.net.restore_link(ip(1), ip(2));
                assert_eq!(failure(&mut near).await, io::ErrorKind::TimedOut);
                assert_elapsed(&test, started, ms(TIMEOUT_MS));
            } else {
                assert_eq!(failure(&mut near).await, io::ErrorKind::ConnectionReset);
                assert_elapsed(&test, started, ms(2));
            }
            assert_eq!(test.net.stats().ends_killed, 1);
            drop(near);
            assert_eq!(test.net.connections(), 0);
        });
    }
}

#[test]
fn bytes_in_flight_to_a_dead_process_get_a_reset() {
    simulate(7, exact(), |test| async move {
        let Pair { mut near, far: _far, .. } = pair(&test.net).await;
        near.write_all(b"x").await.unwrap();
        let started = test.time.now();
        test.net.kill(ip(1));
        assert_eq!(failure(&mut near).await, io::ErrorKind::ConnectionReset);
        assert_elapsed(&test, started, ms(2));
    });
}

#[test]
fn reset_does_not_overtake_bytes() {
    simulate(7, exact(), |test| async move {
        let Pair { mut near, mut far, .. } = pair(&test.net).await;
        test.net.add_latency(ip(1), ip(2), ms(700));
        let started = test.time.now();
        far.write_all(b"last").await.unwrap();
        test.net.remove_faults();
        test.net.kill(ip(1));
        near.write_all(b"x").await.unwrap();
        assert_eq!(near.read(&mut [0; 10]).await.unwrap(), 4);
        assert_elapsed(&test, started, ms(701));
        assert_eq!(failure(&mut near).await, io::ErrorKind::ConnectionReset);
        assert_elapsed(&test, started, ms(701));
    });
}

#[test]
fn reset_can_be_lost() {
    for heals in [true, false] {
        simulate(7, exact(), |test| async move {
            let Pair { mut near, far: _far, .. } = pair(&test.net).await;
            test.net.kill(ip(1));
            let written = test.time.now();
            near.write_all(b"x").await.unwrap();
            test.wait(Duration::from_micros(1_500)).await;
            test.net.cut_link(ip(1), ip(2));
            test.wait(ms(500)).await;
            if heals {
                test.net.restore_link(ip(1), ip(2));
                assert_eq!(failure(&mut near).await, io::ErrorKind::ConnectionReset);
                assert_elapsed(&test, written, ms(602));
            } else {
                assert_eq!(failure(&mut near).await, io::ErrorKind::TimedOut);
                assert_elapsed(&test, written, ms(TIMEOUT_MS));
            }
        });
    }
}

#[test]
fn restarted_machine_resets_old_connections() {
    simulate(8, exact(), |test| async move {
        let Pair { mut near, far, .. } = pair(&test.net).await;
        test.net.power_off(ip(1));
        drop(far);
        let started = test.time.now();
        near.write_all(b"hello?").await.unwrap();
        let reader = executor::spawn(async move { failure(&mut near).await });
        test.wait(ms(5_000)).await;
        assert!(!reader.is_finished());
        let _server = test.net.host(ip(1));
        assert_eq!(reader.await.unwrap(), io::ErrorKind::ConnectionReset);
        assert_elapsed(&test, started, ms(6_202));
        assert_eq!(test.net.stats().streams_reset, 1);
    });
}

#[test]
fn half_open_connection_fails_at_one_end_only() {
    simulate(9, exact(), |test| async move {
        let Pair { mut near, mut far, .. } = pair(&test.net).await;
        assert_eq!(test.net.half_open(ip(1), ip(2)), 1);
        assert_eq!(failure(&mut far).await, io::ErrorKind::ConnectionAborted);
        drop(far);
        let silence = executor::timeout(ms(3_600_000), near.read(&mut [0; 1])).await;
        assert!(silence.is_none());
        near.write_all(b"x").await.unwrap();
        assert_eq!(failure(&mut near).await, io::ErrorKind::ConnectionReset);
        assert_eq!(test.net.half_open(ip(1), ip(2)), 0);
        assert_eq!(test.net.stats().half_opened, 1);
    });
}

#[test]
fn reset_connections_fails_both_ends() {
    simulate(10, exact(), |test| async move {
        let Pair { mut near, mut far, .. } = pair(&test.net).await;
        near.write_all(b"lost").await.unwrap();
        let reader = executor::spawn(async move { failure(&mut near).await });
        test.wait(ms(5)).await;
        assert_eq!(test.net.reset_connections(ip(2), ip(1)), 1);
        assert_eq!(reader.await.unwrap(), io::ErrorKind::ConnectionReset);
        assert_eq!(failure(&mut far).await, io::ErrorKind::ConnectionReset);
        assert_eq!(far.write(b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!((test.net.reset_connections(ip(1), ip(2)), test.net.stats().resets), (0, 1));
    });
}

#[test]
fn closing_with_unread_bytes_resets_the_connection() {
    simulate(11, exact(), |test| async move {
        let Pair { mut near, mut far, .. } = pair(&test.net).await;
        near.write_all(b"unread").await.unwrap();
        far.write_all(b"read this first").await.unwrap();
        test.wait(ms(5)).await;
        drop(far);
        let mut buffer = [0; 100];
        assert_eq!(near.read(&mut buffer).await.unwrap(), 15);
        assert_eq!(failure(&mut near).await, io::ErrorKind::ConnectionReset);
    });
}

#[test]
fn bytes_for_a_closed_end_get_a_reset() {
    simulate(11, exact(), |test| async move {
        let Pair { mut near, far, .. } = pair(&test.net).await;
        near.write_all(b"on its way").await.unwrap();
        drop(far);
        assert_eq!(near.read(&mut [0; 10]).await.unwrap(), 0, "the end of the stream comes first");
        test.wait(ms(5)).await;
        assert_eq!(near.write(b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    });
}

#[test]
fn machine_delivers_bytes_of_a_closed_stream() {
    for power_off in [false, true] {
        simulate(11, exact(), |test| async move {
            let Pair { mut near, mut far, .. } = pair(&test.net).await;
            test.net.cut_link(ip(1), ip(2));
            far.write_all(b"last").await.unwrap();
            drop(far);
            if power_off {
                test.net.power_off(ip(1))
            } else {
                test.net.kill(ip(1))
            }
            test.net.restore_link(ip(1), ip(2));
            let mut rest = Vec::new();
            let read = executor::timeout(ms(60_000), near.read_to_end(&mut rest)).await;
            assert_eq!((read.is_none(), rest.len()), if power_off { (true, 0) } else { (false, 4) });
        });
    }
}

#[test]
fn added_latency_delays_segments_and_connects() {
    simulate(12, exact(), |test| async move {
        let Pair { mut near, mut far, client, listener: _listener, .. } = pair(&test.net).await;
        test.net.add_latency(ip(2), ip(1), ms(700));
        let started = test.time.now();
        near.write_all(b"x").await.unwrap();
        far.read_u8().await.unwrap();
        assert_elapsed(&test, started, ms(701));
        test.net.add_latency(ip(2), ip(1), ms(4_300));
        let started = test.time.now();
        let _connected = client.connect(ConnectionKind::Peer, PORT).await.unwrap();
        assert_elapsed(&test, started, ms(5_002));
        test.net.remove_faults();
        let started = test.time.now();
        near.write_all(b"x").await.unwrap();
        far.read_u8().await.unwrap();
        assert_elapsed(&test, started, ms(1));
        assert_eq!(test.net.stats().segments_delayed, 1);
    });
}

#[test]
fn a_slow_client_does_not_delay_the_connections_of_others() {
    simulate(16, exact(), |test| async move {
        let server = test.net.host(ip(1));
        let mut listener = server.listen(ConnectionKind::Peer, PORT).await.unwrap();
        test.net.add_latency(ip(2), ip(1), ms(700));
        let mut clients = Vec::new();
        for (client, name) in [(2, b"slow"), (3, b"fast")] {
            let mut stream = test.net.host(ip(client)).connect(ConnectionKind::Peer, PORT).await.unwrap();
            stream.write_all(name).await.unwrap();
            clients.push(stream);
        }
        for name in [b"fast", b"slow"] {
            let mut received = [0; 4];
            accept(&mut listener).await.read_exact(&mut received).await.unwrap();
            assert_eq!(&received, name);
        }
    });
}

#[test]
fn full_backlog_drops_connects() {
    simulate(13, NetParams { backlog: 2, ..exact() }, |test| async move {
        let (server, client) = (test.net.host(ip(1)), test.net.host(ip(2)));
        let mut listener = server.listen(ConnectionKind::Peer, PORT).await.unwrap();
        let mut waiting = Vec::new();
        for _ in 0..2 {
            waiting.push(client.connect(ConnectionKind::Peer, PORT).await.unwrap());
        }
        assert_eq!(client.connect(ConnectionKind::Peer, PORT).await.err().unwrap().kind(), io::ErrorKind::TimedOut);
        accept(&mut listener).await;
        waiting.push(client.connect(ConnectionKind::Peer, PORT).await.unwrap());
        drop(listener);
        // Connections that were never accepted end without notice.
        let mut last = waiting.pop().unwrap();
        last.write_all(b"x").await.unwrap();
        assert_eq!(failure(&mut last).await, io::ErrorKind::ConnectionReset);
        drop((waiting, last));
        assert_eq!(test.net.connections(), 0);
    });
}

#[test]
fn overlapping_link_faults_are_removed_and_counted_separately() {
    simulate(14, exact(), |test| async move {
        let Pair { mut near, mut far, client, .. } = pair(&test.net).await;
        let stats = |from, to| test.net.link_stats(ip(from), ip(to));
        test.net.add_latency(ip(2), ip(1), ms(300));
        test.net.add_latency(ip(2), ip(1), ms(50));
        test.net.remove_latency(ip(2), ip(1), ms(300));
        let started = test.time.now();
        near.write_all(b"x").await.unwrap();
        far.read_u8().await.unwrap();
        assert_elapsed(&test, started, ms(51));
        assert_eq!((stats(2, 1).delayed, stats(1, 2).delayed), (1, 0));
        test.net.remove_latency(ip(2), ip(1), ms(50));
        test.net.add_loss(ip(2), ip(1), 1_000_000);
        test.net.add_loss(ip(2), ip(1), 10);
        test.net.remove_loss(ip(2), ip(1), 10);
        near.write_all(b"x").await.unwrap();
        far.read_u8().await.unwrap();
        assert!(stats(2, 1).lost > 0);
        test.net.remove_faults();
        let LinkStats { lost, .. } = stats(2, 1);
        // The counter `lost` does not include the link's normal losses (`loss_ppm`). The counter `held_back` does not
        // include delays that are caused by a machine that is off.
        test.net.set_link(ip(2), ip(1), Some(LinkParams { loss_ppm: 1_000_000, ..exact().link }));
        near.write_all(b"x").await.unwrap();
        test.net.set_link(ip(2), ip(1), None);
        test.net.power_off(ip(1));
        assert!(client.connect(ConnectionKind::Peer, PORT).await.is_err());
        assert_eq!((stats(2, 1).lost, stats(2, 1).held_back, stats(1, 2).held_back), (lost, 0, 0));
        test.net.cut_link(ip(2), ip(1));
        assert!(client.connect(ConnectionKind::Peer, PORT).await.is_err());
        assert!(stats(2, 1).held_back > 0 && stats(1, 2).held_back == 0);
    });
}
