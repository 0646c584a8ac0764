//! Streams under random faults: bytes arrive once and in order, or the stream fails, and no task waits for ever.
use detcd_node::runtime::host::Io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    tests::{Pair, TestNet, ip, ms, pair, simulate},
    *,
};
use crate::{executor, seed::Rng};

/// Runs one stream under random faults. Returns the hash of all events.
async fn survive(test: TestNet, params: NetParams, seed: u64) -> u64 {
    let Pair { near, far, server, client, listener } = pair(&test.net).await;
    let pump = |mut stream: Io, name: &'static str| {
        let (time, mut rng) = (test.time.clone(), Seed(seed).child(name, 0).rng());
        executor::spawn(async move {
            let (mut sent, mut read) = (0u64, 0u64);
            let mut buffer = vec![0; 1_000];
            loop {
                let pause = time.sleep_until(time.now() + Duration::from_micros(rng.next_u64() % 200_000));
                tokio::select! {
                    biased;
                    len = stream.read(&mut buffer) => match len {
                        Ok(0) | Err(_) => return (sent, read),
                        Ok(len) => {
                            let expected = (read..).map(|number| number as u8);
                            assert!(buffer[..len].iter().copied().eq(expected.take(len)), "bytes in order");
                            read += len as u64;
                        }
                    },
                    () = pause => {
                        let len = 1 + rng.next_u64() % 500;
                        let bytes = Vec::from_iter((sent..sent + len).map(|number| number as u8));
                        if stream.write_all(&bytes).await.is_err() {
                            return (sent + len, read);
                        }
                        sent += len;
                    }
                }
            }
        })
    };
    let (near, far) = (pump(near, "near"), pump(far, "far"));
    let mut rng = Seed(seed).child("faults", 0).rng();
    for _ in 0..40 {
        test.wait(Duration::from_micros(rng.next_u64() % 3_000_000)).await;
        let (from, to) = if rng.next_u64().is_multiple_of(2) { (ip(1), ip(2)) } else { (ip(2), ip(1)) };
        match rng.next_u64() % 40 {
            0..15 => test.net.cut_link(from, to),
            15..32 => test.net.restore_link(from, to),
            32..36 => test.net.add_latency(from, to, ms(rng.next_u64() % 300)),
            36 => drop(test.net.half_open(from, to)),
            37 => drop(test.net.reset_connections(from, to)),
            38 => test.net.kill(from),
            _ => test.net.power_off(from),
        }
    }
    // After the last fault, each end either gets its bytes or fails. Some machines stay off.
    test.net.remove_faults();
    let alive = !near.is_finished() && !far.is_finished();
    test.wait(params.retransmission.total() + params.probe.total()).await;
    assert_eq!(near.is_finished(), far.is_finished(), "both ends have failed, or neither has");
    assert!(near.is_finished() || alive);
    if near.is_finished() {
        let ((near_sent, near_read), (far_sent, far_read)) = (near.await.unwrap(), far.await.unwrap());
        assert!(near_read <= far_sent && far_read <= near_sent);
        drop((server, client, listener));
        assert_eq!(test.net.connections(), 0);
    }
    test.events.0.lock().digest()
}

#[test]
fn streams_survive_random_faults_or_fail() {
    let linux = NetParams { window: 2_000, ..NetParams::default() };
    let impatient = NetParams {
        retransmission: Backoff { longest: ms(3_200), retries: 7, ..linux.retransmission },
        probe: Backoff { first: ms(3_000), longest: ms(3_000), retries: 9 },
        ..linux
    };
    let mut stats = (0, 0, 0);
    for seed in 0..300 {
        let params = if seed % 30 == 0 { linux } else { impatient };
        let run = || {
            simulate(seed, params, |test| async move {
                let net = test.net.clone();
                (survive(test, params, seed).await, net.stats())
            })
        };
        let (hash, seen) = run();
        assert_eq!(hash, run().0, "same seed, same run");
        stats = (stats.0 + seen.streams_timed_out, stats.1 + seen.streams_reset, stats.2 + seen.cut_bytes_delayed);
    }
    assert!(stats.0 > 10 && stats.1 > 10 && stats.2 > 10_000, "{stats:?}");
}
