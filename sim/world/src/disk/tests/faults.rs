//! I/O errors: which operations fail, how many, and what they leave.
use super::*;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

const S: usize = SECTOR as usize;

fn is_eio(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

#[track_caller]
fn fails<T>(result: io::Result<T>) {
    let error = result.map(drop).expect_err("an I/O error");
    assert!(is_eio(&error), "{error}");
}

/// The first byte of each sector.
fn letters(disk: &SimDisk, name: &str) -> String {
    disk.contents(path(name)).unwrap().chunks(S).map(|sector| sector[0] as char).collect()
}

#[test]
fn later_syncs_do_not_write_data_of_a_failed_sync() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..60 {
        let left = simulate(seed, |mut test| async move {
            let file = file(&*test.disk.new_process(), "/d/a", &[b'.'; 3 * S]).await;
            test.disk.fail_sync(1, Paths::all());
            file.write_at(0, vec![b'x'; 2 * S]).await.unwrap();
            fails(file.sync().await);
            for _ in 0..3 {
                file.sync().await.expect("the pages are clean");
                assert_eq!(file.read_at(0, 2 * S).await.unwrap(), [b'x'; 2 * S]);
            }
            let stats = test.disk.stats();
            assert_eq!((stats.failed_syncs, stats.sectors_dropped, stats.syncs), (1, 2, 5));
            let failed = DiskEvent::SyncFailed { path: "/d/a".into() };
            assert_eq!(test.events.0.lock().1.iter().filter(|op| **op == failed).count(), 1);
            test.disk.power_loss(&mut test.rng);
            let left = letters(&test.disk, "/d/a");
            assert_eq!(test.disk.stats().sectors_lost, left[..2].matches('.').count() as u64);
            left
        });
        outcomes.insert(left);
    }
    assert_eq!(Vec::from_iter(outcomes).join(" "), "... .x. x.. xx.");
}

#[test]
fn rewriting_a_part_makes_the_whole_sector_dirty() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..60 {
        let left = simulate(seed, |mut test| async move {
            let file = file(&*test.disk.new_process(), "/d/a", &[b'.'; 2 * S]).await;
            test.disk.fail_sync(1, Paths::all());
            fails(file.write_sync(0, vec![b'x'; 3 * S]).await);
            assert_eq!(test.disk.stats().writes, 2, "the bytes are in the page cache");
            file.write_sync(S as u64 + 7, b"y".into()).await.unwrap();
            test.disk.power_loss(&mut test.rng);
            let bytes = test.disk.contents(path("/d/a")).unwrap();
            assert_eq!(
                (bytes[S], bytes[S + 7], bytes[2 * S - 1]),
                (b'x', b'y', b'x'),
                "the sector's clean changes are written, too"
            );
            letters(&test.disk, "/d/a")
        });
        outcomes.insert(left);
    }
    // The second sync makes the length durable. The last sector may still have none of the written bytes.
    assert_eq!(Vec::from_iter(outcomes).join(" "), ".x\0 .xx xx\0 xxx");
}

#[test]
fn bytes_cut_off_after_a_failed_sync_do_not_come_back() {
    for seed in 0..60 {
        simulate(seed, |mut test| async move {
            let file = file(&*test.disk.new_process(), "/d/a", &[b'.'; S]).await;
            test.disk.fail_sync(1, Paths::all());
            fails(file.write_sync(S as u64, vec![b'x'; 2 * S]).await);
            file.set_len(S as u64 + 10).await.unwrap();
            file.set_len(3 * S as u64).await.unwrap();
            file.sync().await.unwrap();
            test.disk.power_loss(&mut test.rng);
            let bytes = test.disk.contents(path("/d/a")).unwrap();
            assert_eq!(bytes.len(), 3 * S);
            assert!(bytes[S + 10..].iter().all(|byte| *byte == 0));
            assert!([[0; 10], [b'x'; 10]].contains(bytes[S..].first_chunk().unwrap()));
        });
    }
}

#[test]
fn only_the_chosen_syncs_fail() {
    simulate(1, |test| async move {
        let disk = test.disk.new_process();
        disk.create_dir_all(path("/d/wal")).await.unwrap();
        let (a, b) = (file(&*disk, "/d/wal/a", b"").await, file(&*disk, "/d/wall", b"").await);
        test.disk.fail_sync(2, Paths::under("/d/wal"));
        b.sync().await.expect("another path");
        disk.sync_dir(path("/d")).await.expect("another path");
        fails(a.sync().await);
        fails(disk.sync_dir(path("/d/wal")).await);
        a.sync().await.expect("only two syncs fail");
        test.disk.fail_sync(2, Paths::that(|path| path.ends_with('l')));
        fails(b.sync().await);
        test.disk.remove_faults();
        b.sync().await.unwrap();
        assert_eq!(test.disk.stats().failed_syncs, 3);
    });
}

#[test]
fn faults_match_the_current_path_of_a_file() {
    simulate(1, |test| async move {
        let disk = test.disk.new_process();
        drop(file(&*disk, "d/a", b"").await);
        disk.rename(path("/d/a"), path("/d/b")).await.unwrap();
        test.disk.lose_power_keeping(0);
        let disk = test.disk.new_process();
        let a = disk.open(path("d/./a"), Open::Write).await.unwrap();
        test.disk.fail_sync(1, Paths::under("/d/a"));
        fails(a.sync().await);
        disk.create_dir_all(path("e")).await.unwrap();
        disk.rename(path("/d"), path("e/f")).await.unwrap();
        test.disk.fail_sync(1, Paths::under("/e/f/a"));
        fails(a.sync().await);
        let image = test.disk.image();
        test.disk.restore(&image);
        let a = test.disk.new_process().open(path("/d/a"), Open::Write).await.unwrap();
        test.disk.fail_sync(1, Paths::under("/d"));
        fails(a.sync().await);
    });
}

#[test]
fn entries_of_a_failed_sync_become_durable_only_with_dependents() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..60 {
        let names = simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            for name in ["/d/a", "/d/b"] {
                drop(disk.open(path(name), Open::Create).await.unwrap());
            }
            test.disk.fail_sync(1, Paths::all());
            fails(disk.sync_dir(path("/d")).await);
            disk.sync_dir(path("/d")).await.unwrap();
            drop(disk.open(path("/d/c"), Open::Create).await.unwrap());
            disk.rename(path("/d/b"), path("/d/e")).await.unwrap();
            disk.sync_dir(path("/d")).await.unwrap();
            test.disk.power_loss(&mut test.rng);
            test.disk.new_process().list(path("/d")).await.unwrap().join("")
        });
        outcomes.insert(names);
    }
    // The rename depends on the create.
    assert_eq!(Vec::from_iter(outcomes).join(" "), "ace ce");
}

#[test]
fn reads_and_writes_fail_with_an_error() {
    simulate(2, |test| async move {
        let file = file(&*test.disk.new_process(), "/d/a", b"abc").await;
        test.disk.fail_io(IoKind::Read, FaultSpan::Next(1), Paths::all());
        assert_eq!(file.len().await.unwrap(), 3, "the length is known without reading");
        fails(file.read_at(0, 3).await);
        assert_eq!(file.read_at(0, 3).await.unwrap(), b"abc");
        test.disk.fail_io(IoKind::Write, FaultSpan::Next(3), Paths::all());
        fails(file.write_sync(0, b"x".into()).await);
        fails(file.set_len(1).await);
        fails(file.allocate(9).await);
        file.write_sync(2, b"z".into()).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 3);
        let until = test.time.now() + Duration::from_millis(10);
        test.disk.fail_io(IoKind::Read, FaultSpan::Until(until), Paths::all());
        while test.time.now() + Duration::from_micros(200) < until {
            fails(file.read_at(0, 1).await);
        }
        test.time.sleep_until(until).await;
        assert_eq!(file.read_at(2, 9).await.unwrap(), b"z");
        let stats = test.disk.stats();
        assert!(stats.failed_reads > 40 && stats.failed_writes == 3 && stats.failed_syncs == 0, "{stats:?}");
    });
}

#[test]
fn fault_applies_to_operations_that_take_effect_during_it() {
    simulate(3, |test| async move {
        let file = file(&*test.disk.new_process(), "/d/a", b"abc").await;
        let (early, late) = (test.time.now() + Duration::from_millis(5), test.time.now() + Duration::from_secs(1));
        test.disk.fail_io(IoKind::Read, FaultSpan::Until(early), Paths::all());
        // The first read takes effect before the fault ends, and is polled after that. The second one takes effect
        // before the fault begins, and is polled during it.
        let within = file.read_at(0, 1);
        test.time.sleep_until(early).await;
        fails(within.await);
        let before = file.read_at(0, 1);
        test.time.sleep_until(test.time.now() + Duration::from_millis(5)).await;
        test.disk.fail_io(IoKind::Read, FaultSpan::Until(late), Paths::all());
        before.await.unwrap();
        let lie = file.write_sync(0, b"x".into());
        test.time.sleep_until(test.time.now() + Duration::from_millis(5)).await;
        test.disk.ignore_syncs(1);
        lie.await.unwrap();
        assert_eq!((test.disk.stats().ignored_syncs, test.disk.stats().failed_reads), (0, 1));
    });
}

#[test]
fn failed_write_may_leave_some_first_sectors() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..60 {
        let left = simulate(seed, |test| async move {
            let file = file(&*test.disk.new_process(), "/d/a", &[b'.'; 4 * S]).await;
            test.disk.fail_io(IoKind::Write, FaultSpan::Next(1), Paths::all());
            fails(file.write_sync(S as u64 / 2, vec![b'x'; 2 * S]).await);
            let bytes = file.read_at(0, 4 * S).await.unwrap();
            let written = bytes.iter().filter(|byte| **byte == b'x').count();
            assert!(bytes[S / 2..][..written].iter().all(|byte| *byte == b'x'));
            written
        });
        outcomes.insert(left);
    }
    assert_eq!(Vec::from_iter(outcomes), [0, S / 2, 3 * S / 2, 2 * S]);
}

#[test]
fn failed_directory_operation_has_no_effect() {
    simulate(4, |test| async move {
        let disk = test.disk.new_process();
        drop(file(&*disk, "/d/a", b"abc").await);
        test.disk.fail_io(IoKind::Entry, FaultSpan::Next(7), Paths::all());
        fails(disk.list(path("/d")).await);
        fails(disk.open(path("/d/a"), Open::Read).await);
        fails(disk.open(path("/d/a"), Open::Write).await);
        fails(disk.open(path("/d/b"), Open::Create).await);
        fails(disk.rename(path("/d/a"), path("/d/b")).await);
        fails(disk.remove(path("/d/a")).await);
        fails(disk.create_dir_all(path("/d/e")).await);
        assert_eq!(disk.list(path("/d")).await.unwrap(), ["a"]);
        test.disk.fail_io(IoKind::Entry, FaultSpan::Next(1), Paths::under("/d/new"));
        fails(disk.rename(path("/d/a"), path("/d/new")).await);
        disk.open(path("/d/a"), Open::Write).await.expect("not locked by the one that failed");
        assert_eq!(test.disk.stats().failed_entry_ops, 8);
    });
}

#[test]
fn ending_process_does_not_use_up_a_fault() {
    for seed in 0..40 {
        simulate(seed, |mut test| async move {
            let file = file(&*test.disk.new_process(), "/d/a", b"abc").await;
            test.disk.fail_sync(1, Paths::all());
            test.disk.misdirect(1, Paths::all(), Paths::all(), &mut test.rng);
            let in_flight = (file.write_sync(0, b"x".into()), file.sync());
            test.disk.kill(&mut test.rng);
            assert!(in_flight.0.await.is_err() && in_flight.1.await.is_err());
            let stats = test.disk.stats();
            assert_eq!((stats.failed_syncs, stats.misdirected_writes), (0, 0));
            let again = test.disk.new_process().open(path("/d/a"), Open::Write).await.unwrap();
            fails(again.sync().await);
        });
    }
}

#[test]
fn writing_a_whole_sector_makes_it_readable_again() {
    simulate(5, |test| async move {
        let file = file(&*test.disk.new_process(), "/d/a", &[b'.'; 4 * S + 9]).await;
        let sector = |number: usize| (number * S) as u64;
        assert_eq!(test.disk.break_sectors(path("/d/a"), 1..3).unwrap(), 2);
        assert_eq!(test.disk.break_sectors(path("/d/a"), 2..99).unwrap(), 2);
        for number in 1..5 {
            fails(file.read_at(sector(number), 1).await);
        }
        fails(file.read_at(0, usize::MAX).await);
        assert_eq!(file.read_at(0, S).await.unwrap().len(), S);
        assert!(file.read_at(sector(5), 1).await.unwrap().is_empty());
        // These writes cover only a part of a sector: its first bytes, its last bytes, and bytes beyond the end of the
        // file.
        fails(file.write_at(sector(1), b"x".into()).await);
        fails(file.write_at(sector(2) - 1, b"x".into()).await);
        fails(file.write_at(sector(4) + 9, b"x".into()).await);
        file.write_at(sector(1), vec![b'x'; S]).await.unwrap();
        assert_eq!(file.read_at(0, 2 * S).await.unwrap().len(), 2 * S);
        file.write_at(sector(1) + 5, b"y".into()).await.expect("the rest of the sector is in the page cache");
        file.write_at(sector(4), b"0123456789".into()).await.expect("the write covers the whole rest of the file");
        file.set_len(sector(3)).await.unwrap();
        file.set_len(sector(4)).await.unwrap();
        assert_eq!(file.read_at(sector(3), S).await.unwrap(), [0; S]);
        fails(file.read_at(sector(2), S).await);
        let stats = test.disk.stats();
        assert_eq!((stats.broken_ops, stats.sectors_broken), (9, 4));
        assert_eq!((stats.failed_reads, stats.failed_writes), (0, 0));
    });
}

#[test]
fn sector_stays_unreadable_if_its_rewrite_is_lost() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..40 {
        let healed = simulate(seed, |mut test| async move {
            let old = file(&*test.disk.new_process(), "/d/a", &[b'.'; 2 * S]).await;
            test.disk.break_sectors(path("/d/a"), 0..2).unwrap();
            old.write_sync(0, vec![b'k'; S]).await.unwrap();
            old.write_at(S as u64, vec![b'x'; S]).await.unwrap();
            test.disk.power_loss(&mut test.rng);
            let new = test.disk.new_process().open(path("/d/a"), Open::Read).await.unwrap();
            assert_eq!(new.read_at(0, S).await.unwrap(), [b'k'; S]);
            new.read_at(S as u64, S).await.is_ok()
        });
        outcomes.insert(healed);
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn overlapping_faults_are_removed_and_counted_separately() {
    simulate(9, |test| async move {
        let (disk, until) = (test.disk.new_process(), Duration::MAX);
        let file = file(&*disk, "/d/a", b"abc").await;
        let writes = test.disk.fail_io(IoKind::Write, FaultSpan::Until(until), Paths::all());
        let again = test.disk.fail_io(IoKind::Write, FaultSpan::Until(until), Paths::all());
        let syncs = test.disk.fail_io(IoKind::Sync, FaultSpan::Until(until), Paths::all());
        let slow = test.disk.slow_sync(1, ms(100), Paths::all());
        let slower = test.disk.slow_sync(1, ms(1_000), Paths::under("/d"));
        let elsewhere = test.disk.slow_sync(1, ms(1_000), Paths::under("/e"));
        let (wide, narrow) = (test.disk.limit_capacity(8 * BLOCK), test.disk.limit_capacity(BLOCK));
        assert!(file.write_at(0, vec![1]).await.is_err() && file.sync().await.is_err());
        assert_eq!(test.disk.remove_fault(writes), 1);
        assert!(file.write_at(0, vec![1]).await.is_err() && file.sync().await.is_err());
        assert_eq!(test.disk.remove_fault(again), 2, "both faults count the first failure");
        file.write_at(0, vec![1]).await.unwrap();
        assert!(file.write_at(2 * BLOCK, vec![1]).await.is_err());
        assert_eq!((test.disk.remove_fault(narrow), test.disk.remove_fault(syncs)), (1, 2));
        file.write_at(2 * BLOCK, vec![1]).await.unwrap();
        assert!(file.allocate(9 * BLOCK).await.is_err());
        assert_eq!(test.disk.remove_fault(wide), 1);
        assert_eq!(test.disk.remove_fault(slower), 2);
        let started = test.time.now();
        file.sync().await.unwrap();
        let took = test.time.now() - started;
        assert!(took >= ms(100) && took < ms(900), "{took:?}");
        assert_eq!(test.disk.remove_fault(elsewhere), 0);
        assert_eq!((test.disk.remove_fault(slow), test.disk.remove_fault(slow)), (3, 0));
    });
}

#[test]
fn first_unsynced_finds_bytes_lengths_and_names() {
    simulate(10, |test| async move {
        let disk = test.disk.new_process();
        let unsynced = || test.disk.first_unsynced(|path| path.ends_with(".wal"));
        let wal = file(&*disk, "/d/a.wal", b"abc").await;
        let _other = disk.open(path("/d/b"), Open::Create).await.unwrap();
        assert_eq!(unsynced(), None);
        wal.write_at(0, vec![1]).await.unwrap();
        assert!(matches!(unsynced(), Some(Unsynced::Sector { offset: 0, .. })));
        wal.sync().await.unwrap();
        wal.allocate(BLOCK).await.unwrap();
        assert!(matches!(unsynced(), Some(Unsynced::Length { .. })));
        wal.sync().await.unwrap();
        disk.rename(path("/d/b"), path("/d/b.wal")).await.unwrap();
        assert!(matches!(unsynced(), Some(Unsynced::Entry { .. })));
        disk.sync_dir(path("/d")).await.unwrap();
        disk.remove(path("/d/b.wal")).await.unwrap();
        assert_eq!(unsynced(), None, "an undone removal does not matter");
        test.disk.ignore_syncs(2);
        wal.write_sync(0, vec![1]).await.unwrap();
        assert_eq!(unsynced(), None);
        wal.write_sync(0, vec![2]).await.unwrap();
        assert!(unsynced().is_some());
    });
}

#[test]
fn clean_pages_of_a_failed_sync_may_be_dropped() {
    let mut seen = BTreeSet::new();
    for seed in 0..20 {
        seen.insert(simulate(seed, |mut test| async move {
            let file = file(&*test.disk.new_process(), "/d/a", b"old").await;
            test.disk.fail_sync(1, Paths::all());
            assert!(file.write_sync(0, b"newer".into()).await.is_err());
            test.disk.kill(&mut test.rng);
            test.disk.evict(&mut test.rng);
            let disk = test.disk.new_process();
            let file = disk.open(path("/d/a"), Open::Write).await.unwrap();
            let bytes = file.read_at(0, 9).await.unwrap();
            // Later writes are durable. The other bytes of the sector stay as the process has read them.
            file.write_sync(4, b"!".into()).await.unwrap();
            test.disk.power_loss(&mut test.rng);
            assert_eq!(test.disk.contents(path("/d/a")).unwrap()[..4], bytes[..4]);
            (bytes, test.disk.stats().evictions)
        }));
    }
    assert_eq!(seen, [(b"newer".to_vec(), 0), (b"old\0\0".to_vec(), 1)].into());
}
