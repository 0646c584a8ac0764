//! Tests starts on a full disk, after the last process has failed.
use std::{path::Path, sync::Arc};

use detcd_node::{
    runtime::host::{Disk, Open},
    storage::directory_id::{Beginning, DirectoryId},
};
use detcd_world::{
    disk::{DiskTiming, FaultSpan, Paths, SimDisk},
    executor::{Executor, SimTime},
    seed::Seed,
};

use super::{explore::EventLog, process::Process, scripts};

fn empty_disk() -> SimDisk {
    SimDisk::new(1, SimTime::current(), DiskTiming::default(), Seed(1), Arc::<EventLog>::default())
}

/// A data directory records an id for each run of its member, and peers remember that id. If a power loss erased the
/// id, the peers would mistake the directory for an outdated copy.
#[test]
fn a_run_that_a_member_continues_is_durable() {
    Executor::new(1).block_on(async {
        let disk = empty_disk();
        disk.prepare_dir(Path::new("/data/member")).unwrap();
        let open = |seed| DirectoryId::open(disk.new_process(), Path::new("/data"), seed, Beginning::Joined);
        let first = open(1).await.unwrap().own().run;
        disk.fail_sync(1, Paths::that(|path| path.ends_with("member")));
        assert!(open(2).await.is_err());
        disk.fill(FaultSpan::OneAfter(0), Paths::all());
        let continued = open(3).await.unwrap().own().run;
        assert_ne!(continued, first);
        // Simulate a power loss: an image of the disk has only the durable data.
        disk.restore(&disk.image());
        assert!(open(4).await.unwrap().knows_run(continued));
    });
}

#[test]
fn a_member_starts_although_its_unfinished_segment_has_filled_the_disk() {
    Executor::new(1).block_on(async {
        let disk = empty_disk();
        let script = &scripts::append()[0];
        let (_, before) = Process::start(script, disk.new_process()).await.unwrap();
        let process: Arc<dyn Disk> = disk.new_process();
        let next = process.open(Path::new("/var/data/member/wal/1.tmp"), Open::Create).await.unwrap();
        next.allocate(64 << 10).await.unwrap();
        drop(next);
        disk.limit_capacity(disk.used());
        let (_, after) = Process::start(script, disk.new_process()).await.unwrap();
        assert_eq!(after, before);
    });
}
