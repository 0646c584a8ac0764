//! Snapshots of the same index must not overwrite each other's files.
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use detcd_core::{
    state_machine::{
        backend::hex,
        command::{Command, LoggedCommand},
    },
    types::{Index, RequestId, Term},
};
use parking_lot::Mutex;

use super::{Checksum, PAUSE_MAX, Pieces, ReceiveError, SnapshotEncoder, Snapshots, receive};
use crate::{
    config::Config,
    error::Failure,
    runtime::host::{Clock, Disk, Open, Sleep},
    shared::testing::{Memory, Nowhere, snapshot, snapshot_message as message},
    storage::Storage,
};

struct Chunks(Vec<Result<Bytes, String>>);

impl Chunks {
    async fn whole(index: u64) -> Chunks {
        let mut encoder = SnapshotEncoder::of(snapshot(index)).await;
        let mut chunks = Vec::new();
        while let Some(chunk) = encoder.next().await {
            chunks.insert(0, Ok(chunk.into()));
        }
        Chunks(chunks)
    }

    fn cut() -> Chunks {
        Chunks(vec![Err("the connection broke".into())])
    }
}

impl Pieces for Chunks {
    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        self.0.pop()
    }
}

async fn open() -> (Arc<Memory>, Snapshots) {
    let disk = Arc::<Memory>::default();
    let (snapshots, _) = Snapshots::open(disk.clone(), Path::new("/snap"), 5).await.unwrap();
    (disk, snapshots)
}

#[tokio::test]
async fn a_received_snapshot_is_safe_from_another_one_of_its_index() {
    let (_, mut snapshots) = open().await;
    receive(&snapshots, &message(5), &mut Chunks::whole(5).await, false).await.unwrap();
    // The connection broke before the leader learned that the snapshot arrived, so the leader sends it again. That
    // transfer may break too.
    for mut again in [Chunks::cut(), Chunks::whole(5).await] {
        let rejected = receive(&snapshots, &message(5), &mut again, false).await;
        assert!(matches!(rejected, Err(ReceiveError::Busy(Index(5)))), "{:?}", rejected.map(drop));
    }
    // Snapshots of other indexes use other files, and one that breaks off leaves nothing.
    assert!(receive(&snapshots, &message(7), &mut Chunks::cut(), false).await.is_err());
    receive(&snapshots, &message(7), &mut Chunks::whole(7).await, false).await.unwrap();
    snapshots.install_received(Index(5)).await.unwrap();
    snapshots.drop_received(Index(7)).await.unwrap();
    assert_eq!(snapshots.load_in_use(Index(5), None).await.unwrap().state_machine.applied(), Index(5));
    snapshots.clean_up(Index(5), &snapshots.load_in_use(Index(5), None).await.unwrap()).await.unwrap();
    // Now the index can be received again.
    for index in [5, 7] {
        receive(&snapshots, &message(index), &mut Chunks::whole(index).await, false).await.unwrap();
    }
}

#[tokio::test]
async fn a_checkpoint_is_safe_from_a_received_snapshot_of_its_index() {
    let (_, mut snapshots) = open().await;
    let written = snapshots.write_checkpoint(snapshot(5), Some(&Nowhere)).await.unwrap();
    receive(&snapshots, &message(5), &mut Chunks::whole(5).await, false).await.unwrap();
    snapshots.drop_received(Index(5)).await.unwrap();
    assert!(snapshots.install_checkpoint(&written).await.unwrap());
    assert_eq!(snapshots.load_in_use(Index(5), None).await.unwrap().state_machine.applied(), Index(5));
    snapshots.clean_up(Index(5), &snapshots.load_in_use(Index(5), None).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_snapshot_that_breaks_off_leaves_no_files() {
    let (disk, snapshots) = open().await;
    assert!(receive(&snapshots, &message(5), &mut Chunks::cut(), false).await.is_err());
    assert!(receive(&snapshots, &message(6), &mut Chunks::whole(5).await, false).await.is_err());
    let left: Vec<_> = disk.files.lock().keys().cloned().collect();
    assert_eq!(left, [] as [PathBuf; 0]);
}

/// Only the file's checksum reveals bit rot, because bbolt's pages have none.
#[tokio::test]
async fn bit_rot_in_a_received_snapshot_is_detected() {
    let (disk, mut snapshots) = open().await;
    receive(&snapshots, &message(5), &mut Chunks::whole(5).await, false).await.unwrap();
    snapshots.install_received(Index(5)).await.unwrap();
    snapshots.purge().await.unwrap();
    assert_eq!(snapshots.load_in_use(Index(5), None).await.unwrap().state_machine.applied(), Index(5));
    let db = disk.files.lock()[Path::new("/snap/db")].clone();
    let place = db.lock().windows(5).position(|bytes| bytes == b"value").expect("the file has the values");
    db.lock()[place] ^= 1;
    let read = async || snapshots.load_in_use(Index(5), None).await.map(|loaded| loaded.state_machine.applied());
    let damaged = read().await;
    assert!(matches!(damaged, Err(Failure::DamagedFile { .. })), "{damaged:?}");
    // If the newer meta page is damaged too, the older one is read. That must still be reported as damage.
    db.lock()[40] ^= 1;
    let damaged = read().await;
    assert!(matches!(damaged, Err(Failure::DamagedFile { .. })), "{damaged:?}");
}

/// The leader may not know that the snapshot arrived, and send it again.
#[tokio::test]
async fn the_snapshot_in_use_stays_whole_when_it_is_received_again() {
    let (disk, mut snapshots) = open().await;
    receive(&snapshots, &message(5), &mut Chunks::whole(5).await, false).await.unwrap();
    snapshots.install_received(Index(5)).await.unwrap();
    let db = disk.files.lock()[Path::new("/snap/db")].lock().clone();
    receive(&snapshots, &message(5), &mut Chunks::whole(5).await, false).await.unwrap();
    snapshots.drop_received(Index(5)).await.unwrap();
    assert!(receive(&snapshots, &message(5), &mut Chunks::cut(), false).await.is_err());
    assert_eq!(*disk.files.lock()[Path::new("/snap/db")].lock(), db);
    assert_eq!(snapshots.load_in_use(Index(5), None).await.unwrap().state_machine.applied(), Index(5));
}

/// etcd enlarges the file before its first transaction, and may be killed before that ends.
#[tokio::test]
async fn bytes_after_the_last_page_are_no_damage() {
    let (disk, mut snapshots) = open().await;
    let written = snapshots.write_checkpoint(snapshot(5), Some(&Nowhere)).await.unwrap();
    assert!(snapshots.install_checkpoint(&written).await.unwrap());
    disk.files.lock()[Path::new("/snap/db")].lock().extend([7; 100_000]);
    assert_eq!(snapshots.load_in_use(Index(5), None).await.unwrap().state_machine.applied(), Index(5));
}

async fn file_of(mut encoder: SnapshotEncoder) -> Vec<u8> {
    let mut file = Vec::new();
    while let Some(chunk) = encoder.next().await {
        file.extend(chunk);
    }
    file
}

/// Earlier releases kept checksums in files beside `db`. A member that stopped while it was writing a checkpoint wrote
/// two snapshots of one index, and could leave only the checksum of the one that did not become `db`.
#[tokio::test]
async fn a_file_of_an_earlier_release_needs_the_checksum_of_any_writer_of_its_data() {
    let snapshot = || {
        let mut snapshot = snapshot(4);
        let nothing = LoggedCommand { header: RequestId(5).into(), command: Ok(Command::Nothing) };
        snapshot.0.apply(Index(5), Term(2), nothing, false);
        snapshot
    };
    let of_running = file_of(SnapshotEncoder::of(snapshot()).await).await;
    let of_stopping = file_of(SnapshotEncoder::of_stopping_member(snapshot()).await).await;
    let sum = |file: &[u8]| {
        let mut checksum = Checksum::default();
        checksum.update(file);
        hex(&checksum.bytes())
    };
    let (running, stopping) = (sum(&of_running), sum(&of_stopping));
    assert_ne!(running, stopping);
    let mut damaged = of_stopping.clone();
    let value = damaged.windows(5).position(|bytes| bytes == b"value").expect("the file has the values");
    damaged[value] ^= 1;
    let table = [
        (&of_stopping, Some(stopping.clone()), true),
        (&of_stopping, Some(running.clone()), true),
        (&of_running, Some(stopping.clone()), true),
        (&of_running, Some(format!("{}\n{running}", sum(b"another file"))), true),
        (&of_running, Some(sum(b"another file")), false),
        (&damaged, Some(stopping), false),
        (&damaged, Some(running), false),
        (&damaged, None, true),
    ];
    for (file, checksums, is_valid) in table {
        for name in ["0000000000000005.db.xxh3", "0000000000000005.received.db.xxh3"] {
            let (disk, snapshots) = open().await;
            let put = |name: &str, bytes: Vec<u8>| {
                disk.files.lock().insert(Path::new("/snap").join(name), Arc::new(Mutex::new(bytes)));
            };
            put("db", file.clone());
            checksums.iter().for_each(|checksums| put(name, checksums.clone().into()));
            let loaded = snapshots.load_in_use(Index(5), None).await.map(|loaded| loaded.state_machine.applied());
            assert_eq!(loaded.is_ok(), is_valid, "{checksums:?}: {loaded:?}");
            // The next checkpoint contains its own checksum, so the separate checksum files are removed.
            snapshots.purge().await.unwrap();
            assert_eq!(disk.files.lock().len(), 1);
        }
    }
}

/// A clock that advances with each reading, and on which every sleep ends at once.
struct TickingClock {
    step: Duration,
    now: Mutex<Duration>,
    pauses: Mutex<Vec<Duration>>,
}

impl Clock for TickingClock {
    fn now(&self) -> Duration {
        let mut now = self.now.lock();
        *now += self.step;
        *now
    }

    fn wall(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, time: Duration) -> Sleep {
        self.pauses.lock().push(time);
        Box::pin(std::future::ready(()))
    }
}

#[tokio::test]
async fn a_checkpoint_pauses_after_each_chunk_for_as_long_as_it_took() {
    let pauses = async |index: u64, step: Duration| {
        let (_, snapshots) = open().await;
        let clock = TickingClock { step, now: Mutex::default(), pauses: Mutex::default() };
        snapshots.write_checkpoint(snapshot(index), Some(&clock)).await.unwrap();
        clock.pauses.into_inner()
    };
    let millisecond = Duration::from_millis(1);
    let large = pauses(20_000, millisecond).await;
    assert!(large.len() >= 2 && large.iter().all(|pause| *pause == millisecond), "{large:?}");
    // This snapshot fits in one chunk, and the writer does not pause after the last chunk.
    assert!(pauses(5, millisecond).await.is_empty());
    // If a chunk takes a minute, the disk has stalled. Pausing for just as long would not help, so the pause is capped.
    assert!(pauses(20_000, Duration::from_secs(60)).await.iter().all(|pause| *pause == PAUSE_MAX));
}

#[tokio::test]
async fn opening_leaves_temporary_files_until_the_member_may_start() {
    let disk = Arc::<Memory>::default();
    let dir = Path::new("/snap");
    let names = ["before-repair.db", "db.tmp.1", "tmp-0.db"];
    for name in names {
        disk.open(&dir.join(name), Open::Create).await.unwrap();
    }
    let (snapshots, _) = Snapshots::open(disk, dir, 5).await.unwrap();
    assert_eq!(snapshots.names().await.unwrap(), names);
    snapshots.remove_temporary_files().await.unwrap();
    assert_eq!(snapshots.names().await.unwrap(), ["before-repair.db"]);
}

#[tokio::test]
async fn a_member_that_refuses_its_log_leaves_temporary_files() {
    let config = Config::new("n1", "/data");
    let disk = Arc::<Memory>::default();
    let segment = config.wal_dir().join("0000000000000000-0000000000000000.wal");
    let temporary = config.snap_dir().join("tmp-0.db");
    for path in [&segment, &temporary] {
        disk.open(path, Open::Create).await.unwrap().write_at(0, vec![1; 4096]).await.unwrap();
    }
    let refusal = Storage::open(&config, disk.clone(), &mut Default::default()).await.err().unwrap().to_string();
    assert!(refusal.contains("nothing was changed"), "{refusal}");
    assert!(disk.files.lock().contains_key(&temporary));
}
