//! Tests the disk in simulated time, through the interfaces that processes and fault injection use.
mod crash;
mod damage;
mod faults;
mod model;
mod space;
mod torture;

use std::{collections::BTreeSet, future::Future};

use detcd_node::runtime::host::{File, Open};
use xxhash_rust::xxh3::Xxh3;

use super::*;
use crate::{
    executor::{self, Executor, SimTime},
    seed::ChaCha8Rng,
};

/// Keeps all events and a hash of them.
#[derive(Default)]
struct EventLog(Mutex<(Xxh3, Vec<DiskEvent>)>);

impl DiskObserver for EventLog {
    fn disk(&self, node: u64, event: DiskEvent) {
        let mut log = self.0.lock();
        log.0.update(format!("{node} {event:?} {:?}", SimTime::current().now()).as_bytes());
        log.1.push(event);
    }
}

struct TestDisk {
    disk: SimDisk,
    events: Arc<EventLog>,
    rng: ChaCha8Rng,
    time: SimTime,
}

fn simulate<F: Future>(seed: u64, test: impl FnOnce(TestDisk) -> F) -> F::Output {
    Executor::new(seed).block_on(async {
        let (time, events) = (SimTime::current(), Arc::new(EventLog::default()));
        let disk = SimDisk::new(1, time.clone(), DiskTiming::default(), Seed(seed), events.clone());
        disk.prepare_dir(Path::new("/d")).unwrap();
        test(TestDisk { disk, events, rng: Seed(seed).child("faults", 0).rng(), time }).await
    })
}

fn path(path: &str) -> &Path {
    Path::new(path)
}

/// Creates a durable file and returns a handle to it.
async fn file(disk: &dyn Disk, name: &str, data: &[u8]) -> Arc<dyn File> {
    let file = disk.open(path(name), Open::Create).await.unwrap();
    file.write_sync(0, data.to_vec()).await.unwrap();
    disk.sync_dir(path("/d")).await.unwrap();
    file
}

#[test]
fn process_reads_what_it_wrote() {
    simulate(1, |test| async move {
        let disk = test.disk.new_process();
        disk.create_dir_all(path("/d/e/f")).await.unwrap();
        let file = disk.open(path("/d/e/f/a"), Open::Create).await.unwrap();
        // The operations take effect in the order of these calls, although they are awaited in another order.
        let (first, second, length) = (file.write_at(0, b"hello".into()), file.write_at(3, b"p!".into()), file.len());
        let (read, cut, after) = (file.read_at(1, 100), file.set_len(2), file.read_at(0, 100));
        assert_eq!(after.await.unwrap(), b"he");
        assert_eq!((read.await.unwrap(), length.await.unwrap()), (b"elp!".into(), 5));
        cut.await.unwrap();
        second.await.unwrap();
        first.await.unwrap();
        file.allocate(64 << 20).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 64 << 20);
        file.sync().await.unwrap();
        assert!(test.disk.memory_bytes() < 10_000, "{}", test.disk.memory_bytes());
        disk.rename(path("/d/e/f/a"), path("/d/b")).await.unwrap();
        assert_eq!(disk.list(path("/d")).await.unwrap(), ["b", "e"]);
        disk.remove(path("/d/b")).await.unwrap();
        assert_eq!(disk.open(path("/d/b"), Open::Read).await.err().unwrap().kind(), io::ErrorKind::NotFound);
        assert_eq!(file.read_at(0, 2).await.unwrap(), b"he", "an open file can be read after its removal");
        let stats = test.disk.stats();
        assert_eq!((stats.writes, stats.bytes_written, stats.reads, stats.syncs), (2, 7, 3, 1));
    });
}

#[test]
fn operations_take_exactly_their_time() {
    simulate(2, |test| async move {
        let TestDisk { disk, time, .. } = &test;
        let timing = DiskTiming { write: Delay::new(100, 100), sync: Delay::new(1_000, 1_000), ..Default::default() };
        disk.set_timing(timing);
        let file = file(&*disk.new_process(), "/d/a", b"").await;
        let started = time.now();
        file.write_sync(0, vec![1; 40_000]).await.unwrap();
        let took = time.now() - started;
        // It takes 100 us to write, 100 us to transfer at 400 bytes per microsecond, and 1 ms to sync.
        assert!(took >= Duration::from_micros(1_200) && took < Duration::from_micros(1_205), "{took:?}");
        let started = time.now();
        let (first, second) = (file.sync(), file.sync());
        second.await.unwrap();
        assert!(
            time.now() - started >= Duration::from_micros(2_000),
            "operations of one file take effect one at a time"
        );
        first.await.unwrap();
        disk.slow_sync(3, Duration::from_micros(500), Paths::all());
        let started = time.now();
        file.sync().await.unwrap();
        let took = time.now() - started;
        assert!(took >= Duration::from_micros(3_500) && took < Duration::from_micros(3_505), "{took:?}");
        assert_eq!(disk.stats().slowed_syncs, 1);
    });
}

#[test]
fn file_open_for_writing_is_locked() {
    simulate(3, |test| async move {
        let disk = test.disk.new_process();
        let blocked = |result: io::Result<_>| result.map(drop).unwrap_err().kind() == io::ErrorKind::WouldBlock;
        let first = disk.open(path("/d/a"), Open::Create).await.unwrap();
        assert!(blocked(disk.open(path("/d/a"), Open::Write).await));
        let reader = disk.open(path("/d/a"), Open::Read).await.unwrap();
        assert_eq!(reader.write_at(0, vec![1]).await.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        drop(first);
        let second = disk.open(path("/d/a"), Open::Write).await.unwrap();
        assert!(blocked(disk.open(path("/d/a"), Open::Write).await));
        let other = test.disk.new_process();
        other.open(path("/d/a"), Open::Write).await.expect("a dead process holds no locks");
        drop(second);
        // This open is dropped before its result is taken.
        drop(other.open(path("/d/a"), Open::Write));
        test.time.sleep_until(test.time.now() + Duration::from_millis(10)).await;
        other.open(path("/d/a"), Open::Write).await.expect("an abandoned open holds no lock");
    });
}

#[test]
fn power_loss_takes_any_part_of_unsynced_data() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..200 {
        let outcome = simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let a = file(&*disk, "/d/a", &[b'.'; 1024]).await;
            a.write_at(0, vec![b'x'; 1024]).await.unwrap();
            drop(disk.open(path("/d/b"), Open::Create).await.unwrap());
            test.disk.power_loss(&mut test.rng);
            assert!(a.sync().await.is_err() && disk.list(path("/d")).await.is_err());
            let disk = test.disk.new_process();
            let read = disk.open(path("/d/a"), Open::Read).await.unwrap().read_at(0, 2_000).await.unwrap();
            assert_eq!(read.len(), 1024);
            let names = disk.list(path("/d")).await.unwrap().len();
            let stats = test.disk.stats();
            let lost = u64::from(read[0] == b'.') + u64::from(read[512] == b'.');
            assert_eq!((stats.sectors_lost, stats.entries_lost, stats.power_losses), (lost, 2 - names as u64, 1));
            (read[0] as char, read[512] as char, names)
        });
        outcomes.insert(outcome);
    }
    assert_eq!(outcomes.len(), 8, "{outcomes:?}");
}

#[test]
fn synced_data_survives_and_operations_in_flight_fail() {
    let (mut torn, mut whole, mut gone) = (0, 0, 0);
    for seed in 0..300 {
        let survived = simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let file = file(&*disk, "/d/a", &[b'.'; 2048]).await;
            file.write_sync(0, vec![b'k'; 512]).await.unwrap();
            let in_flight = executor::spawn({
                let file = file.clone();
                async move { file.write_sync(512, vec![b'x'; 1024]).await }
            });
            let behind = file.write_sync(1_536, vec![b'y'; 512]);
            test.time.sleep_until(test.time.now() + Duration::from_micros(1 + test.rng.next_u64() % 140)).await;
            test.disk.power_loss(&mut test.rng);
            assert!(in_flight.await.unwrap().is_err() && behind.await.is_err());
            let bytes = test.disk.contents(path("/d/a")).unwrap();
            assert!(bytes[..512].iter().all(|byte| *byte == b'k'), "acknowledged");
            assert_eq!((bytes.len(), test.disk.stats().aborted_ops), (2_048, 2));
            (bytes[512], bytes[1024])
        });
        match survived {
            (b'x', b'x') => whole += 1,
            (b'.', b'.') => gone += 1,
            _ => torn += 1,
        }
    }
    assert!(torn > 30 && whole > 30 && gone > 30, "{torn} {whole} {gone}");
}

#[test]
fn kill_keeps_written_data_and_applies_some_first_operations_in_flight() {
    let mut lengths = BTreeSet::new();
    for seed in 0..100 {
        let len = simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let file = disk.open(path("/d/a"), Open::Create).await.unwrap();
            file.write_at(0, b"kept".into()).await.unwrap();
            let queued = (file.write_at(4, vec![1]), file.write_at(5, vec![2]));
            test.disk.kill(&mut test.rng);
            assert!(queued.0.await.is_err() && queued.1.await.is_err() && file.read_at(0, 1).await.is_err());
            let bytes = test.disk.contents(path("/d/a")).unwrap();
            assert!(b"kept\x01\x02".starts_with(&bytes) && bytes.len() >= 4);
            // The writes are not durable, so the machine may still lose them.
            assert_eq!((test.disk.stats().kills, test.disk.stats().sectors_lost), (1, 0));
            test.disk.power_loss(&mut test.rng);
            (bytes.len(), test.disk.contents(path("/d/a")).is_ok())
        });
        lengths.insert(len);
    }
    assert_eq!(lengths.len(), 6, "{lengths:?}");
}

#[test]
fn kill_leaves_some_first_pages_of_a_write() {
    let mut lengths = BTreeSet::new();
    for seed in 0..100 {
        lengths.insert(simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let file = disk.open(path("/d/a"), Open::Create).await.unwrap();
            file.write_at(0, vec![1; 100]).await.unwrap();
            let torn = file.write_at(100, vec![2; 10_000]);
            test.disk.kill(&mut test.rng);
            assert!(torn.await.is_err());
            test.disk.contents(path("/d/a")).unwrap().len()
        }));
    }
    assert_eq!(lengths, [100, 4_096, 8_192, 10_100].into());
}

#[test]
fn stall_delays_writes_until_it_ends() {
    simulate(4, |test| async move {
        let TestDisk { disk, time, .. } = &test;
        let file = file(&*disk.new_process(), "/d/a", b"abc").await;
        let until = time.now() + Duration::from_secs(2);
        let in_flight = file.sync();
        disk.stall(until);
        in_flight.await.unwrap();
        assert!(time.now() >= until);
        let until = time.now() + Duration::from_secs(3_600);
        disk.stall(until);
        let waiting = executor::spawn({
            let file = file.clone();
            async move { file.write_sync(0, vec![1]).await }
        });
        time.sleep_until(time.now() + Duration::from_secs(5)).await;
        assert!(!waiting.is_finished());
        disk.stall(time.now());
        time.sleep_until(time.now() + Duration::from_secs(5)).await;
        assert!(!waiting.is_finished(), "a short stall does not end a long one");
        disk.remove_faults();
        waiting.await.unwrap().unwrap();
        assert!(time.now() < until, "remove_faults ended the stall");
        assert_eq!(disk.stats().stalled_ops, 2);
        let started = time.now();
        file.sync().await.unwrap();
        assert!(time.now() - started < Duration::from_millis(100));
    });
}

#[test]
fn callers_are_woken_in_time() {
    simulate(4, |mut test| async move {
        let TestDisk { disk, time, .. } = &test;
        let file = file(&*disk.new_process(), "/d/a", b"abc").await;
        // The sync is polled by one task, and awaited by another.
        let started = time.now();
        let moved = file.clone();
        let mut sync = Box::pin(async move { moved.sync().await });
        tokio::select! {
            biased;
            _ = &mut sync => panic!("a sync takes time"),
            () = std::future::ready(()) => {}
        }
        executor::spawn(sync).await.unwrap().unwrap();
        assert!(time.now() - started < Duration::from_millis(10));
        // The end of the process wakes callers that a stall would have delayed.
        disk.stall(time.now() + Duration::from_secs(3_600));
        let waiting = executor::spawn(async move { file.sync().await });
        time.sleep_until(time.now() + Duration::from_millis(1)).await;
        let affected = time.now();
        test.disk.power_loss(&mut test.rng);
        assert!(waiting.await.unwrap().is_err());
        assert!(test.time.now() - affected < Duration::from_millis(1));
    });
}

#[test]
fn ignored_sync_makes_nothing_durable() {
    let mut lost = 0;
    for seed in 0..50 {
        lost += simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let file = file(&*disk, "/d/a", b"old").await;
            test.disk.ignore_syncs(1);
            file.write_sync(0, b"new".into()).await.unwrap();
            disk.rename(path("/d/a"), path("/d/b")).await.unwrap();
            disk.sync_dir(path("/d")).await.unwrap();
            assert_eq!(test.disk.stats().ignored_syncs, 2);
            test.disk.ignore_syncs(0);
            test.disk.power_loss(&mut test.rng);
            let renamed = test.disk.contents(path("/d/b"));
            u64::from(renamed.or_else(|_| test.disk.contents(path("/d/a"))).unwrap() == b"old")
        });
    }
    assert!((10..40).contains(&lost), "{lost}");
}

#[test]
fn dead_process_changes_nothing() {
    simulate(5, |mut test| async move {
        let disk = test.disk.new_process();
        let old = file(&*disk, "/d/a", b"abc").await;
        for power in [false, true] {
            if power {
                test.disk.power_loss(&mut test.rng)
            } else {
                test.disk.kill(&mut test.rng)
            }
            let count = test.events.0.lock().1.len();
            assert!(old.write_sync(0, b"xyz".into()).await.is_err());
            assert!(old.set_len(0).await.is_err() && old.len().await.is_err());
            assert!(disk.remove(path("/d/a")).await.is_err());
            assert!(disk.open(path("/d/b"), Open::Create).await.is_err());
            assert!(disk.create_dir_all(path("/e")).await.is_err());
            assert_eq!(test.events.0.lock().1.len(), count);
        }
        let fresh = test.disk.new_process();
        let new = fresh.open(path("/d/a"), Open::Write).await.unwrap();
        drop(old);
        assert!(fresh.open(path("/d/a"), Open::Write).await.is_err(), "dropping a dead handle must not release a lock");
        assert_eq!(new.read_at(0, 10).await.unwrap(), b"abc");
    });
}

/// Cuts the power when it observes the call of a sync.
struct PowerCutOnSync(Mutex<Option<SimDisk>>);

impl DiskObserver for PowerCutOnSync {
    fn disk(&self, _: u64, event: DiskEvent) {
        if let DiskEvent::SyncCalled { .. } = event
            && let Some(disk) = self.0.lock().take()
        {
            disk.power_loss(&mut Seed(1).rng());
        }
    }
}

#[test]
fn observer_may_call_the_disk() {
    Executor::new(6).block_on(async {
        let observer = Arc::new(PowerCutOnSync(Mutex::new(None)));
        let disk = SimDisk::new(1, SimTime::current(), DiskTiming::default(), Seed(6), observer.clone());
        let process = disk.new_process();
        let file = process.open(path("/a"), Open::Create).await.unwrap();
        *observer.0.lock() = Some(disk.clone());
        assert!(file.write_sync(0, vec![1]).await.is_err());
        assert_eq!(disk.stats().power_losses, 1);
    });
}

/// Appends to a log under random faults. Returns the hash of all events.
fn torture(seed: u64) -> u64 {
    simulate(seed, |mut test| async move {
        let mut rng = Seed(seed).child("work", 0).rng();
        let (mut synced, mut slow) = (Vec::new(), 0);
        for _ in 0..20 {
            let disk = test.disk.new_process();
            let how = if synced.is_empty() { Open::Create } else { Open::Write };
            let Ok(file) = disk.open(path("/d/log"), how).await else { continue };
            disk.sync_dir(path("/d")).await.unwrap();
            assert!(file.read_at(0, usize::MAX).await.unwrap().starts_with(&synced));
            for _ in 0..rng.next_u64() % 30 {
                let record = vec![rng.next_u64() as u8; 1 + (rng.next_u64() % 900) as usize];
                match rng.next_u64() % 8 {
                    0 => test.disk.stall(test.time.now() + Duration::from_micros(rng.next_u64() % 9_000)),
                    1 => {
                        test.disk.remove_fault(slow);
                        slow = test.disk.slow_sync(1 + (rng.next_u64() % 3) as u32, Duration::ZERO, Paths::all());
                    }
                    _ => {}
                }
                file.write_sync(synced.len() as u64, record.clone()).await.unwrap();
                synced.extend(record);
            }
            let torn = file.write_sync(synced.len() as u64, vec![0xff; 3_000]);
            test.time.sleep_until(test.time.now() + Duration::from_micros(rng.next_u64() % 800)).await;
            if rng.next_u64().is_multiple_of(2) {
                test.disk.kill(&mut test.rng);
            } else {
                test.disk.power_loss(&mut test.rng);
            }
            if torn.await.is_ok() {
                synced.extend([0xff; 3_000]);
            }
        }
        assert!(test.disk.contents(path("/d/log")).unwrap().starts_with(&synced));
        test.events.0.lock().0.digest()
    })
}

#[test]
fn same_seed_gives_the_same_run() {
    let hashes: Vec<u64> = (0..20).map(torture).collect();
    assert_eq!(hashes, (0..20).map(torture).collect::<Vec<_>>());
    assert_eq!(BTreeSet::from_iter(hashes).len(), 20);
}
