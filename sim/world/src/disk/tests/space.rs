//! A disk that is full or nearly full.
use super::*;

const B: u64 = BLOCK;

#[track_caller]
fn is_full<T>(result: io::Result<T>) {
    let error = result.map(drop).expect_err("no space");
    assert_eq!((error.kind(), error.raw_os_error()), (io::ErrorKind::StorageFull, Some(libc::ENOSPC)));
}

#[test]
fn writes_fail_without_space_and_succeed_after_it_is_freed() {
    simulate(1, |test| async move {
        let disk = test.disk.new_process();
        let a = file(&*disk, "/d/a", &[1; 2 * BLOCK as usize]).await;
        test.disk.set_capacity(Some(3 * B + 100));
        assert_eq!(test.disk.used(), 2 * B);
        is_full(a.write_at(2 * B, vec![2; B as usize + 1]).await);
        a.write_at(2 * B, vec![2; B as usize]).await.expect("the last block is free");
        is_full(a.write_at(3 * B, vec![3]).await);
        is_full(disk.open(path("/d/b"), Open::Create).await);
        is_full(disk.create_dir_all(path("/d/e")).await);
        disk.create_dir_all(path("/d")).await.expect("the directory exists");
        a.write_at(100, vec![4; B as usize]).await.expect("these blocks are allocated already");
        a.set_len(9 * B).await.expect("holes occupy no blocks");
        is_full(a.write_at(5 * B, vec![3]).await);
        assert_eq!(disk.list(path("/d")).await.unwrap(), ["a"]);
        a.set_len(B + 1).await.unwrap();
        assert_eq!(test.disk.used(), 2 * B);
        let b = disk.open(path("/d/b"), Open::Create).await.unwrap();
        b.write_sync(7 * B, vec![5]).await.expect("one block is free");
        disk.remove(path("/d/a")).await.unwrap();
        assert_eq!(test.disk.used(), 3 * B, "an open file occupies its blocks");
        drop(a);
        assert_eq!(test.disk.used(), B);
        b.write_at(0, vec![6; 2 * B as usize]).await.unwrap();
        is_full(b.write_at(0, vec![6; 3 * B as usize]).await);
        test.disk.set_capacity(None);
        b.write_at(0, vec![6; 99 * B as usize]).await.unwrap();
        assert_eq!(test.disk.stats().full_ops, 6);
    });
}

#[test]
fn writes_into_reserved_space_never_fail() {
    simulate(2, |test| async move {
        let disk = test.disk.new_process();
        let (a, b) = (file(&*disk, "/d/a", b"a").await, file(&*disk, "/d/b", b"").await);
        test.disk.set_capacity(Some(10 * B));
        is_full(a.allocate(10 * B + 1).await);
        assert_eq!((a.len().await.unwrap(), test.disk.used()), (1, B), "a failed allocation reserves nothing");
        a.allocate(8 * B - 5).await.unwrap();
        assert_eq!((a.len().await.unwrap(), test.disk.used()), (8 * B - 5, 8 * B));
        b.write_at(0, vec![1; 2 * B as usize]).await.unwrap();
        is_full(b.write_at(2 * B, vec![1]).await);
        for offset in [0, 5 * B - 3, 7 * B - 5] {
            a.write_sync(offset, vec![2; B as usize]).await.unwrap();
        }
        is_full(a.write_at(8 * B - 5, vec![2; 6]).await);
        a.allocate(8 * B).await.expect("the space is reserved already");
        a.set_len(B).await.unwrap();
        b.allocate(9 * B).await.unwrap();
        assert_eq!(test.disk.used(), 10 * B);
        assert_eq!(a.len().await.unwrap(), B);
    });
}

#[test]
fn synced_reservation_survives_a_power_loss() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..40 {
        let used = simulate(seed, |mut test| async move {
            let disk = test.disk.new_process();
            let a = file(&*disk, "/d/a", b"").await;
            a.allocate(4 * B).await.unwrap();
            a.sync().await.unwrap();
            a.allocate(9 * B).await.unwrap();
            test.disk.power_loss(&mut test.rng);
            let used = test.disk.used();
            assert_eq!(test.disk.contents(path("/d/a")).unwrap().len() as u64, used);
            test.disk.set_capacity(Some(used));
            let again = test.disk.new_process().open(path("/d/a"), Open::Write).await.unwrap();
            again.write_sync(0, vec![1; used as usize]).await.unwrap();
            is_full(again.write_sync(used, vec![1]).await);
            used / B
        });
        outcomes.insert(used);
    }
    assert_eq!(Vec::from_iter(outcomes), [4, 9]);
}

#[test]
fn write_without_enough_space_may_be_partial() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..60 {
        let written = simulate(seed, |test| async move {
            let a = file(&*test.disk.new_process(), "/d/a", &[1; BLOCK as usize - 600]).await;
            test.disk.set_capacity(Some(B));
            is_full(a.write_sync(B - 600, vec![2; 2_000]).await);
            let bytes = a.read_at(0, usize::MAX).await.unwrap();
            assert!(bytes[B as usize - 600..].iter().all(|byte| *byte == 2));
            assert_eq!(test.disk.used(), B);
            bytes.len() as u64 + 600 - B
        });
        outcomes.insert(written);
    }
    assert_eq!(Vec::from_iter(outcomes), [0, 88, 600]);
}

#[test]
fn operations_in_flight_at_a_power_loss_respect_the_capacity() {
    for seed in 0..40 {
        simulate(seed, |mut test| async move {
            let a = file(&*test.disk.new_process(), "/d/a", &[1; BLOCK as usize]).await;
            test.disk.set_capacity(Some(2 * B));
            let in_flight = (a.write_at(B / 2, vec![2; 4 * B as usize]), a.allocate(9 * B));
            test.disk.power_loss(&mut test.rng);
            assert!(in_flight.0.await.is_err() && in_flight.1.await.is_err());
            assert!(test.disk.used() <= 2 * B);
            assert!(test.disk.contents(path("/d/a")).unwrap().len() as u64 <= 2 * B);
        });
    }
}
