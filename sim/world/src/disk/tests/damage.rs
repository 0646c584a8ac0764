//! Bit rot, damaged files, misdirected writes, and images.
use super::*;

const S: usize = SECTOR as usize;

fn contents(disk: &SimDisk, name: &str) -> Vec<u8> {
    disk.contents(path(name)).unwrap()
}

/// The first byte of each sector.
fn letters(disk: &SimDisk, name: &str) -> String {
    contents(disk, name).chunks(S).map(|sector| sector[0] as char).collect()
}

fn count_events(test: &TestDisk, of: impl Fn(&DiskEvent) -> bool) -> usize {
    test.events.0.lock().1.iter().filter(|op| of(op)).count()
}

/// The offsets at which two contents differ.
fn differences(old: &[u8], new: &[u8]) -> Vec<u64> {
    assert_eq!(old.len(), new.len());
    (0..old.len()).filter(|at| old[*at] != new[*at]).map(|at| at as u64).collect()
}

#[test]
fn bits_rot_only_in_durable_data() {
    let mut places = BTreeSet::new();
    for seed in 0..80 {
        let sector = simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let a = file(&*disk, "/d/a", &[7; 2 * S + 10]).await;
            a.allocate(20 * SECTOR).await.unwrap();
            a.write_sync(12 * SECTOR, vec![1]).await.unwrap();
            a.write_at(SECTOR, vec![7; 5]).await.unwrap();
            drop(file(&*disk, "/d/b", &[7; S]).await);
            let old = contents(&test.disk, "/d/a");
            let rot = BitRot { paths: Paths::under("/d/a"), sectors: 1, bits: 3 };
            let rotted = test.disk.flip_random_bits(&rot, &mut test.rng);
            let new = contents(&test.disk, "/d/a");
            assert_eq!(old.iter().zip(&new).map(|(old, new)| (old ^ new).count_ones()).sum::<u32>(), 3);
            let places = differences(&old, &new);
            let (first, last) = (places[0], places[places.len() - 1]);
            assert_eq!(rotted, [CorruptedRange { path: "/d/a".into(), offset: first, len: last + 1 - first }]);
            assert_eq!(contents(&test.disk, "/d/b"), [7; S]);
            assert_eq!(test.disk.stats().sectors_rotted, 1);
            assert_eq!(count_events(&test, |event| matches!(event, DiskEvent::Corrupted { .. })), 1);
            test.disk.power_loss(&mut test.rng);
            assert_eq!(contents(&test.disk, "/d/a"), new, "the damage is on the medium");
            first / SECTOR
        });
        places.insert(sector);
    }
    // Rot hits neither sector 1, which has a pending write, nor sectors that are only reserved.
    assert_eq!(Vec::from_iter(places), [0, 2, 12]);
}

#[test]
fn no_sector_rots_twice() {
    simulate(1, |mut test| async move {
        let disk = test.disk.new_process();
        for name in ["/d/a", "/d/b", "/d/c"] {
            drop(file(&*disk, name, &[0; 4 * S - 30]).await);
        }
        let paths = Paths::that(|path| path != "/d/b");
        assert_eq!(
            test.disk.flip_random_bits(&BitRot { paths: paths.clone(), sectors: 0, bits: 1 }, &mut test.rng),
            []
        );
        assert_eq!(
            test.disk.flip_random_bits(&BitRot { paths: paths.clone(), sectors: 5, bits: 0 }, &mut test.rng),
            []
        );
        let some = test.disk.flip_random_bits(&BitRot { paths: paths.clone(), sectors: 5, bits: 1 }, &mut test.rng);
        let sectors: BTreeSet<_> = some.iter().map(|rotted| (&rotted.path, rotted.offset / SECTOR)).collect();
        assert_eq!((some.len(), sectors.len()), (5, 5));
        // This flips all bits of both files. Bits beyond the end of a file do not count.
        let all = test.disk.flip_random_bits(&BitRot { paths, sectors: 99, bits: 99_999 }, &mut test.rng);
        assert_eq!(all.iter().map(|rotted| rotted.len).sum::<u64>(), 2 * (4 * SECTOR - 30));
        let ones = |name: &str| contents(&test.disk, name).iter().map(|byte| byte.count_ones()).sum::<u32>();
        assert_eq!(ones("/d/a") + ones("/d/c"), 2 * (4 * S as u32 - 30) * 8 - 5);
        assert_eq!((ones("/d/b"), test.disk.stats().sectors_rotted), (0, 13));
    });
}

#[test]
fn files_can_be_damaged_by_name() {
    simulate(2, |mut test| async move {
        let disk = test.disk.new_process();
        let a = file(&*disk, "/d/a", &[b'.'; 3 * S]).await;
        let damaged = test.disk.clone();
        damaged.flip_bit(path("/d/a"), 700, 0).unwrap();
        assert_eq!(contents(&damaged, "/d/a")[699..702], *b"./.");
        assert_eq!(damaged.flip_bit(path("/d/a"), 3 * SECTOR, 0).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        assert!(damaged.zero_range(path("/d/a"), 10..20).unwrap());
        assert!(!damaged.zero_range(path("/d/a"), 12..19).unwrap(), "these bytes are zeros already");
        assert!(!damaged.zero_range(path("/d/a"), 9_999..99_999).unwrap(), "the range is beyond the end");
        assert!(!damaged.cut_tail(path("/d/a"), 3 * SECTOR).unwrap());
        assert!(damaged.cut_tail(path("/d/a"), 1_000).unwrap());
        assert_eq!(a.len().await.unwrap(), 1_000, "a process sees it at once");
        let missing = [damaged.flip_bit(path("/d/b"), 0, 0).err(), damaged.remove_file(path("/d/b")).err()];
        assert!(missing.iter().all(|error| error.as_ref().unwrap().kind() == io::ErrorKind::NotFound));
        damaged.power_loss(&mut test.rng);
        let bytes = contents(&damaged, "/d/a");
        assert_eq!((bytes.len(), &bytes[8..22], bytes[700]), (1_000, &b"..\0\0\0\0\0\0\0\0\0\0.."[..], b'/'));
        damaged.remove_file(path("/d/a")).unwrap();
        damaged.power_loss(&mut test.rng);
        assert_eq!(damaged.contents(path("/d/a")).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(damaged.stats().damages, 4);
        assert_eq!(count_events(&test, |event| matches!(event, DiskEvent::Corrupted { .. })), 2);
        assert_eq!(count_events(&test, |event| *event == DiskEvent::Truncated { path: "/d/a".into(), len: 1_000 }), 1);
        assert_eq!(count_events(&test, |event| *event == DiskEvent::FileLost { path: "/d/a".into() }), 1);
    });
}

#[test]
fn sync_of_pending_writes_repairs_damage() {
    simulate(3, |test| async move {
        let a = file(&*test.disk.new_process(), "/d/a", &[b'.'; 2 * S]).await;
        a.write_at(0, vec![b'x'; 10]).await.unwrap();
        a.write_at(SECTOR * 2, vec![b'y'; S]).await.unwrap();
        test.disk.zero_range(path("/d/a"), 0..20).unwrap();
        test.disk.cut_tail(path("/d/a"), SECTOR).unwrap();
        assert_eq!(contents(&test.disk, "/d/a")[..21], *b"xxxxxxxxxx\0\0\0\0\0\0\0\0\0\0.");
        assert_eq!(letters(&test.disk, "/d/a"), "x\0y");
        a.sync().await.unwrap();
        assert_eq!(letters(&test.disk, "/d/a"), "x\0y");
    });
}

#[test]
fn durable_removal_includes_pending_renames() {
    for seed in 0..20 {
        simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let a = file(&*disk, "/d/a", b"old").await;
            disk.rename(path("/d/a"), path("/d/b")).await.unwrap();
            drop(disk.open(path("/d/c"), Open::Create).await.unwrap());
            test.disk.remove_file(path("/d/b")).unwrap();
            a.write_sync(0, b"new".into()).await.expect("the file is still open");
            test.disk.power_loss(&mut test.rng);
            let names = test.disk.new_process().list(path("/d")).await.unwrap().join("");
            assert!(["", "c"].contains(&&*names), "{names}");
        });
    }
}

#[test]
fn misdirected_write_overwrites_other_data_and_keeps_the_old() {
    simulate(3, |mut test| async move {
        let disk = test.disk.new_process();
        let a = file(&*disk, "/d/a", &[b'a'; 3 * S]).await;
        drop(file(&*disk, "/d/b", &[b'b'; 2 * S]).await);
        test.disk.misdirect(1, Paths::under("/d/a"), Paths::all(), &mut test.rng);
        a.write_sync(SECTOR + 7, vec![b'x'; S]).await.unwrap();
        let stats = test.disk.stats();
        assert_eq!((stats.misdirected_writes, stats.writes), (1, 3));
        // Both sectors that the write touches are misdirected with their complete content. Only one possible
        // destination has two sectors in a row.
        let moved = [&[b'a'; 7][..], &[b'x'; S], &[b'a'; S - 7]].concat();
        let stands = || contents(&test.disk, "/d/a") == [b'a'; 3 * S] && contents(&test.disk, "/d/b") == moved;
        assert!(stands());
        test.disk.power_loss(&mut test.rng);
        assert!(stands(), "the write is durable at the wrong place");
        let (path_of, len) = (|name: &str| Arc::from(name), 2 * SECTOR);
        let (offset, to_offset, hash) = (SECTOR, 0, xxhash_rust::xxh3::xxh3_64(&moved));
        let op = DiskEvent::Misdirected { path: path_of("/d/a"), offset, to: path_of("/d/b"), to_offset, len, hash };
        assert_eq!(count_events(&test, |event| *event == op), 1);
        let again = test.disk.new_process().open(path("/d/a"), Open::Write).await.unwrap();
        again.write_sync(0, b"y".into()).await.unwrap();
        assert_eq!(contents(&test.disk, "/d/a")[0], b'y', "only one write is misdirected");
    });
}

#[test]
fn misdirected_write_can_hit_any_sectors_with_data() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..120 {
        let outcome = simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let a = file(&*disk, "/d/a", &[b'a'; 3 * S]).await;
            let b = file(&*disk, "/d/b", &[b'b'; 2 * S - 10]).await;
            b.write_at(0, vec![b'p'; 1]).await.unwrap();
            a.allocate(64 * SECTOR).await.unwrap();
            a.sync().await.unwrap();
            test.disk.misdirect(1, Paths::all(), Paths::all(), &mut test.rng);
            a.write_sync(SECTOR, vec![b'x'; S]).await.unwrap();
            assert_eq!(
                contents(&test.disk, "/d/b").len(),
                2 * S - 10,
                "a misdirected write does not change the length there"
            );
            format!("{} {}", &letters(&test.disk, "/d/a")[..4], letters(&test.disk, "/d/b"))
        });
        outcomes.insert(outcome);
    }
    let expected = ["aaa\0 px", "aax\0 pb", "xaa\0 pb"];
    assert_eq!(Vec::from_iter(outcomes), expected);
}

#[test]
fn misdirected_append_leaves_a_hole() {
    simulate(4, |mut test| async move {
        let disk = test.disk.new_process();
        let a = file(&*disk, "/d/a", &[b'a'; S]).await;
        test.disk.misdirect(1, Paths::all(), Paths::under("/d/b"), &mut test.rng);
        a.write_sync(0, vec![b'A'; S]).await.unwrap();
        assert_eq!(letters(&test.disk, "/d/a"), "A", "there is no wrong place yet");
        let b = file(&*disk, "/d/b", b"").await;
        b.allocate(3 * SECTOR).await.unwrap();
        b.sync().await.unwrap();
        a.write_sync(SECTOR, vec![b'x'; 10]).await.unwrap();
        test.disk.power_loss(&mut test.rng);
        assert_eq!(contents(&test.disk, "/d/a")[S..], [0; 10]);
        assert_eq!(letters(&test.disk, "/d/b").replace('\0', ""), "x", "reserved space is a possible place");
        assert_eq!(test.disk.used(), 2 * BLOCK);
        assert_eq!(test.disk.stats().misdirected_writes, 1);
    });
}

#[test]
fn image_has_exactly_the_durable_data() {
    simulate(5, |mut test| async move {
        let disk = test.disk.new_process();
        let a = file(&*disk, "/d/a", b"last week").await;
        disk.create_dir_all(path("/d/sub")).await.unwrap();
        disk.sync_dir(path("/d")).await.unwrap();
        a.write_at(0, b"LAST".into()).await.unwrap();
        drop(disk.open(path("/d/sub/pending"), Open::Create).await.unwrap());
        let image = test.disk.image();
        assert_eq!(test.disk.image().digest(), image.digest());
        a.write_sync(0, b"this week".into()).await.unwrap();
        drop(file(&*disk, "/d/b", b"new").await);
        disk.rename(path("/d/a"), path("/d/c")).await.unwrap();
        assert_ne!(test.disk.image().digest(), image.digest());
        test.disk.restore(&image);
        assert!(a.len().await.is_err() && disk.list(path("/d")).await.is_err(), "restoring ends the process");
        assert_eq!(test.disk.image().digest(), image.digest());
        test.disk.power_loss(&mut test.rng);
        let disk = test.disk.new_process();
        assert_eq!(disk.list(path("/d")).await.unwrap(), ["a", "sub"]);
        assert!(disk.list(path("/d/sub")).await.unwrap().is_empty());
        let a = disk.open(path("/d/a"), Open::Write).await.unwrap();
        assert_eq!(a.read_at(0, 99).await.unwrap(), b"last week");
        // Writes to the disk do not change the image.
        a.write_sync(0, b"next".into()).await.unwrap();
        drop(file(&*disk, "/d/d", b"").await);
        test.disk.restore(&image);
        assert_eq!(test.disk.image().digest(), image.digest());
        assert_eq!(test.disk.stats().restores, 2);
        assert_eq!(count_events(&test, |event| *event == DiskEvent::Restored { digest: image.digest() }), 2);
    });
}

#[test]
fn image_can_be_restored_on_another_disk() {
    simulate(6, |test| async move {
        let disk = test.disk.new_process();
        for name in ["/d/a", "/d/b"] {
            let file = file(&*disk, name, &[1; 3 * BLOCK as usize]).await;
            file.allocate(5 * BLOCK).await.unwrap();
            file.sync().await.unwrap();
        }
        test.disk.break_sectors(path("/d/a"), 0..1).unwrap();
        let image = test.disk.image();
        let other = SimDisk::new(2, test.time.clone(), DiskTiming::default(), Seed(1), Arc::new(()));
        drop(other.new_process().open(path("/x"), Open::Create).await.unwrap());
        other.restore(&image);
        assert_eq!((other.image().digest(), other.used()), (image.digest(), 10 * BLOCK));
        let process = other.new_process();
        assert!(process.open(path("/x"), Open::Read).await.is_err());
        let a = process.open(path("/d/a"), Open::Write).await.unwrap();
        assert!(a.read_at(0, 1).await.is_err(), "an image includes unreadable sectors");
        drop(file(&*process, "/d/c", b"a new file beside the old ones").await);
        assert_eq!(contents(&other, "/d/b").len(), 5 * BLOCK as usize);
        other.wipe();
        let process = other.new_process();
        assert!(process.list(path("/")).await.unwrap().is_empty());
        assert_eq!((other.used(), other.memory_bytes(), other.stats().restores), (0, 0, 2));
        process.create_dir_all(path("/d")).await.unwrap();
        drop(file(&*process, "/d/a", b"new").await);
        assert_eq!(contents(&other, "/d/a"), b"new");
        assert_eq!(contents(&test.disk, "/d/a").len(), 5 * BLOCK as usize, "the first disk is not affected");
    });
}
