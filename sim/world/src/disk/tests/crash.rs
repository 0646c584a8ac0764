//! Crash points, and every possible outcome of a power loss at them.
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use super::*;

const S: usize = SECTOR as usize;

/// Replaces `/d/a` atomically, by writing another file and renaming it. Without `synced` this has a bug: the name may
/// be durable before the bytes.
async fn replace(disk: &dyn Disk, data: Vec<u8>, synced: bool) -> io::Result<()> {
    let file = disk.open(path("/d/tmp"), Open::Create).await?;
    file.allocate(3 * SECTOR).await?;
    file.write_at(0, data).await?;
    if synced {
        file.sync().await?;
    }
    disk.rename(path("/d/tmp"), path("/d/a")).await?;
    disk.sync_dir(path("/d")).await
}

/// Crashes `replace` at every step with every outcome. Returns the possible contents of `/d/a`, and the number of
/// distinct disk images. Contents are shown as one letter per sector, or as `-` if the file is missing.
fn states(synced: bool) -> (BTreeSet<String>, usize) {
    simulate(1, |test| async move {
        drop(file(&*test.disk.new_process(), "/d/a", &[b'o'; 2 * S]).await);
        let (start, first) = (test.disk.image(), test.disk.steps());
        replace(&*test.disk.new_process(), vec![b'n'; 3 * S], synced).await.unwrap();
        let steps = test.disk.steps() - first;
        assert_eq!(steps, 5 + u64::from(synced));
        let (mut letters, mut images) = (BTreeSet::new(), BTreeMap::new());
        for step in 1..=steps {
            for before in [true, false] {
                test.disk.restore(&start);
                test.disk.crash_at(test.disk.steps() + step, before, || ());
                assert!(replace(&*test.disk.new_process(), vec![b'n'; 3 * S], synced).await.is_err());
                let pending = test.disk.pending().len();
                assert!(pending <= 8, "{:?}", test.disk.pending());
                for mask in 0..1 << pending {
                    let image = test.disk.image_after_loss(mask);
                    images.insert(image.digest(), image);
                }
            }
        }
        for image in images.values() {
            test.disk.restore(image);
            let bytes = test.disk.contents(path("/d/a"));
            letters.insert(bytes.map_or("-".into(), |bytes| {
                bytes.chunks(S).map(|sector| if sector[0] == 0 { '0' } else { sector[0] as char }).collect()
            }));
        }
        (letters, images.len())
    })
}

#[test]
fn atomic_replacement_survives_every_crash() {
    let (letters, images) = states(true);
    assert_eq!(letters, ["oo", "nnn"].map(String::from).into());
    // The terms of the sum count these images: the old file alone, the old file plus an empty temporary file, the old
    // file plus a temporary file in which any of the three sectors are written, and the new file.
    assert_eq!(images, 1 + 1 + 8 + 1);
}

#[test]
fn crashing_at_every_step_finds_a_missing_sync() {
    let (letters, _) = states(false);
    let torn = ["", "000", "00n", "0n0", "0nn", "n00", "n0n", "nn0"].map(String::from);
    assert!(torn.iter().all(|state| letters.contains(state)), "{letters:?}");
    assert_eq!(letters.len(), torn.len() + 2);
}

#[test]
fn crash_happens_at_the_chosen_step() {
    use StepKind::*;
    let steps = [CreateDir, Create, Allocate, Write, Write, Sync, SetLen, Sync, SyncDir, Rename, Remove, SyncDir];
    for (number, step) in steps.into_iter().enumerate() {
        for before in [true, false] {
            simulate(7, |test| async move {
                let point = number as u64 + 1;
                let called = Arc::new(AtomicU64::new(0));
                let then = called.clone();
                test.disk.crash_at(point, before, move || then.store(1, Relaxed));
                let work = async {
                    let disk = test.disk.new_process();
                    disk.create_dir_all(path("/d/e")).await?;
                    let a = disk.open(path("/d/e/a"), Open::Create).await?;
                    a.allocate(9).await?;
                    a.write_at(0, vec![1]).await?;
                    a.write_sync(5, vec![2]).await?;
                    a.set_len(7).await?;
                    a.sync().await?;
                    disk.sync_dir(path("/d/e")).await?;
                    disk.rename(path("/d/e/a"), path("/d/e/b")).await?;
                    disk.remove(path("/d/e/b")).await?;
                    disk.sync_dir(path("/d/e")).await
                };
                assert!(work.await.is_err());
                assert_eq!((test.disk.steps(), called.load(Relaxed), test.disk.stats().crashes), (point, 1, 1));
                let last = test.events.0.lock().1.last().cloned();
                assert_eq!(last, Some(DiskEvent::Crashed { step: point, before, kind: step }));
                let done =
                    test.events.0.lock().1.iter().filter(|event| matches!(event, DiskEvent::Written { .. })).count();
                let writes = steps[..number + usize::from(!before)].iter().filter(|step| **step == Write).count();
                assert_eq!(done, writes);
            });
        }
    }
}

#[test]
fn power_loss_keeps_exactly_the_chosen_items() {
    let work = |test: &TestDisk| {
        let disk = test.disk.new_process();
        async move {
            let a = file(&*disk, "/d/a", &[b'.'; 2 * S]).await;
            drop(disk.open(path("/d/b"), Open::Create).await.unwrap());
            disk.rename(path("/d/b"), path("/d/c")).await.unwrap();
            a.write_at(SECTOR - 1, vec![b'x'; 2]).await.unwrap();
            a.write_at(SECTOR - 1, vec![b'y'; 1]).await.unwrap();
            a.write_at(3 * SECTOR, vec![b'z'; 5]).await.unwrap();
            // After a power loss this file has no name, so it is not listed.
            let gone = disk.open(path("/d/gone"), Open::Create).await.unwrap();
            disk.remove(path("/d/gone")).await.unwrap();
            disk.sync_dir(path("/d")).await.unwrap();
            disk.remove(path("/d/c")).await.unwrap();
            gone.write_at(0, vec![1]).await.unwrap();
            (a, gone)
        }
    };
    for mask in 0..32u64 {
        simulate(8, |test| async move {
            let open = work(&test).await;
            let path_of = |name: &str| Some(Arc::from(name));
            let sector = |offset| Unsynced::Sector { path: "/d/a".into(), offset };
            let length = Unsynced::Length { path: "/d/a".into(), from: 2 * SECTOR, to: 3 * SECTOR + 5 };
            let removed = Unsynced::Entry { from: path_of("/d/c"), to: None };
            assert_eq!(test.disk.pending(), [removed, length, sector(0), sector(SECTOR), sector(3 * SECTOR)]);
            let (image, aborted) = (test.disk.image_after_loss(mask), open.0.write_at(0, b"in flight".into()));
            test.disk.lose_power_keeping(mask);
            assert!(aborted.await.is_err());
            assert_eq!(test.disk.image().digest(), image.digest());
            let kept = |item: u32| mask >> item & 1 == 1;
            assert_eq!(test.disk.contents(path("/d/c")).is_err(), kept(0));
            let bytes = test.disk.contents(path("/d/a")).unwrap();
            assert_eq!(bytes.len(), if kept(1) { 3 * S + 5 } else { 2 * S });
            assert_eq!(bytes[S - 1], if kept(2) { b'y' } else { b'.' }, "the last version is kept");
            assert_eq!(bytes[S], if kept(3) { b'x' } else { b'.' });
            assert_eq!(bytes.get(3 * S), kept(1).then_some(if kept(4) { &b'z' } else { &0 }));
            let stats = test.disk.stats();
            let lost = [2, 3, 4].into_iter().filter(|item| !kept(*item)).count() as u64;
            assert_eq!((stats.entries_lost, stats.sectors_lost), (u64::from(!kept(0)), lost));
            assert_eq!((stats.power_losses, stats.aborted_ops), (1, 1));
            assert!(test.disk.pending().is_empty());
        });
    }
}

#[test]
fn entry_is_kept_only_with_those_it_depends_on() {
    for (mask, names) in [(0, ""), (0b01, "a"), (0b10, ""), (0b11, "b")] {
        simulate(9, |test| async move {
            let disk = test.disk.new_process();
            drop(disk.open(path("/d/a"), Open::Create).await.unwrap());
            disk.rename(path("/d/a"), path("/d/b")).await.unwrap();
            assert_eq!(test.disk.pending().len(), 2);
            test.disk.lose_power_keeping(mask);
            assert_eq!(test.disk.new_process().list(path("/d")).await.unwrap().join(""), names);
        });
    }
}

#[test]
fn last_bit_of_the_mask_is_for_all_further_items() {
    for (mask, kept) in [(0, 0), (u64::MAX, 100), (1 << 63, 37), (u64::MAX >> 1, 63)] {
        simulate(10, |test| async move {
            let a = file(&*test.disk.new_process(), "/d/a", &[b'.'; 100 * S]).await;
            a.write_at(0, vec![b'x'; 100 * S]).await.unwrap();
            test.disk.lose_power_keeping(mask);
            let bytes = test.disk.contents(path("/d/a")).unwrap();
            assert_eq!(bytes.chunks(S).filter(|sector| sector[0] == b'x').count(), kept);
        });
    }
}

#[test]
fn crash_without_a_chosen_outcome_loses_everything_unsynced() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..40 {
        for decided in [false, true] {
            let left = simulate(seed, |mut test| async move {
                let a = file(&*test.disk.new_process(), "/d/a", &[b'.'; S]).await;
                test.disk.crash_at(test.disk.steps() + 2, true, || ());
                assert!(a.write_sync(0, vec![b'x'; S]).await.is_err());
                assert!(a.read_at(0, 1).await.is_err(), "the process is dead");
                if decided {
                    test.disk.power_loss(&mut test.rng);
                }
                drop(test.disk.new_process());
                let stats = test.disk.stats();
                assert_eq!((stats.crashes, stats.power_losses), (1, 1));
                test.disk.contents(path("/d/a")).unwrap()[0] as char
            });
            outcomes.insert((decided, left));
        }
    }
    assert_eq!(Vec::from_iter(outcomes), [(false, '.'), (true, '.'), (true, 'x')]);
}

#[test]
fn crash_callback_may_call_the_disk() {
    simulate(11, |test| async move {
        let a = file(&*test.disk.new_process(), "/d/a", b"old").await;
        let disk = test.disk.clone();
        test.disk.crash_at(test.disk.steps() + 1, false, move || disk.lose_power_keeping(u64::MAX));
        assert!(a.write_at(0, b"new".into()).await.is_err());
        assert_eq!(test.disk.contents(path("/d/a")).unwrap(), b"new");
        assert_eq!(test.disk.stats().power_losses, 1);
    });
}

#[test]
fn crash_of_the_process_only_loses_nothing() {
    simulate(12, |test| async move {
        let a = file(&*test.disk.new_process(), "/d/a", b"old").await;
        test.disk.crash_at(test.disk.steps() + 1, false, || ());
        assert!(a.write_at(0, b"new".into()).await.is_err());
        test.disk.crash_process_only();
        let b = test.disk.new_process().open(path("/d/a"), Open::Write).await.unwrap();
        assert_eq!((b.read_at(0, 3).await.unwrap(), test.disk.pending().len()), (b"new".into(), 1));
        let stats = test.disk.stats();
        assert_eq!((stats.crashes, stats.kills, stats.power_losses), (1, 1, 0));
        test.disk.lose_power_keeping(0);
        assert_eq!(test.disk.contents(path("/d/a")).unwrap(), b"old");
    });
}
