//! Disk faults that lose no acknowledged data: slow operations, failing operations, and a full disk.
use detcd_history::ExitKind;
use detcd_world::disk::{FaultSpan, IoKind, Paths, SimDisk};
use tonic::async_trait;

use super::{Effect, Fault, FaultFields, Injection, Properties, effect::millis};
use crate::fields::Span;

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(SlowFsync { stalled: false, extra_ms: Span::just(50) }),
        Box::new(FsyncError { files: LOG }),
        Box::new(IoError { io: IoKind::Write, files: LOG }),
        Box::new(OneIoError { io: IoKind::Write, files: ALL_FILES, after: Span::just(0) }),
        Box::new(DiskFull { files: LOG }),
    ]
}

pub fn lasting() -> Vec<Box<dyn Fault>> {
    vec![Box::new(SlowFsync { stalled: true, extra_ms: Span::just(0) })]
}

/// The directory of the files that a fault affects.
pub type Files = &'static str;

pub const LOG: Files = "/data/member/wal";
/// The directory of checkpoints and of snapshots that a leader has sent.
const SNAPSHOTS: Files = "/data/member/snap";
pub const ALL_FILES: Files = "/";

const FILES: [(&str, Files); 3] = [("log", LOG), ("snapshots", SNAPSHOTS), ("all", ALL_FILES)];

const IO: [(&str, IoKind); 4] =
    [("write", IoKind::Write), ("sync", IoKind::Sync), ("entry", IoKind::Entry), ("read", IoKind::Read)];

const IO_DOC: &str = "Operations of this kind fail. `sync` means fsync, and `entry` means opening, listing, renaming \
    and removing files.";

/// The ways in which a process may exit because of a disk error. The last one is an error in the WAL.
const DISK_EXITS: [ExitKind; 3] = [ExitKind::DiskAtStart, ExitKind::SnapshotDisk, ExitKind::Disk];

const DISABLING: Properties = Properties { disables_target: true, ..Properties::NONE };

pub fn visit_files(fields: &mut FaultFields, files: &mut Files) {
    let doc = "The fault affects the files of the WAL (`log`), the snapshot files (`snapshots`), or all files (`all`).";
    fields.choice("files", doc, &FILES, files);
}

#[derive(Debug, Clone)]
struct SlowFsync {
    stalled: bool,
    extra_ms: Span,
}

#[async_trait]
impl Fault for SlowFsync {
    fn kind(&self) -> &'static str {
        "slow_fsync"
    }

    fn description(&self) -> &'static str {
        "Each fsync takes longer than usual. With `stalled = true`, the disk hangs completely instead."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "If true, no write and no fsync completes until the fault ends.";
        fields.flag("stalled", doc, &mut self.stalled);
        let doc = "Each fsync takes this much longer. You cannot combine this with `stalled = true`.";
        fields.span("extra_ms", doc, 1..=60_000, &mut self.extra_ms);
        if self.stalled {
            fields.exclude("extra_ms", "a stalled disk does no fsync; expected either extra_ms or stalled = true");
        }
    }

    fn properties(&self) -> Properties {
        if self.stalled { DISABLING } else { Properties::NONE }
    }

    fn effect(&self) -> Option<Effect> {
        Some(if self.stalled { Effect::Stall } else { Effect::SlowSync(millis(self.extra_ms)) })
    }

    /// Stalls the targets' disks, or slows down their fsyncs. Returns how many operations were affected.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let disks: Vec<_> = injection.targets.iter().map(|target| injection.context.disk(*target)).collect();
        if self.stalled {
            let stalled = || disks.iter().map(|disk| disk.stats().stalled_ops).sum::<u64>();
            let before = stalled();
            disks.iter().for_each(|disk| disk.stall(injection.end.min(injection.dropped_at)));
            injection.wait_for_end().await;
            if injection.is_told_to_end() {
                disks.iter().for_each(|disk| disk.end_stall());
            }
            stalled() - before
        } else {
            let extra = self.extra_ms.millis();
            let armed: Vec<_> = disks.iter().map(|disk| disk.slow_sync(1, extra)).collect();
            injection.wait_for_end().await;
            let slowed = disks.iter().zip(armed).map(|(disk, fault)| disk.remove_fault(fault)).sum();
            // The fault lasts until the last fsync that it has slowed down is complete.
            let last = disks.iter().map(|disk| disk.idle_at()).max().unwrap_or_default();
            let latest = (injection.context.time.now() + extra).min(injection.context.end);
            injection.sleep_until(last.min(latest)).await;
            slowed
        }
    }
}

#[derive(Debug, Clone)]
struct FsyncError {
    files: Files,
}

#[async_trait]
impl Fault for FsyncError {
    fn kind(&self) -> &'static str {
        "fsync_error"
    }

    fn description(&self) -> &'static str {
        "The next fsync fails, and the data that it should have made durable is lost."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        visit_files(fields, &mut self.files);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.fail_until_end(self.files, |disk| disk.fail_sync(1, Paths::under(self.files))).await
    }
}

#[derive(Debug, Clone)]
struct IoError {
    io: IoKind,
    files: Files,
}

#[async_trait]
impl Fault for IoError {
    fn kind(&self) -> &'static str {
        "io_error"
    }

    fn description(&self) -> &'static str {
        "All disk operations of one kind fail until the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.choice("io", IO_DOC, &IO, &mut self.io);
        visit_files(fields, &mut self.files);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    fn effect(&self) -> Option<Effect> {
        (self.io == IoKind::Write).then_some(Effect::FailedWrites)
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let lasting = FaultSpan::Until(injection.end);
        injection.fail_until_end(self.files, |disk| disk.fail_io(self.io, lasting, Paths::under(self.files))).await
    }
}

#[derive(Debug, Clone)]
struct OneIoError {
    io: IoKind,
    files: Files,
    after: Span,
}

#[async_trait]
impl Fault for OneIoError {
    fn kind(&self) -> &'static str {
        "one_io_error"
    }

    fn description(&self) -> &'static str {
        "A single disk operation fails, in the middle of whatever the member is doing."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.choice("io", IO_DOC, &IO, &mut self.io);
        visit_files(fields, &mut self.files);
        let doc = "This many operations of the kind named in `io` succeed before the one that fails.";
        fields.span("after", doc, 0..=1_000_000, &mut self.after);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let one = FaultSpan::OneAfter(self.after.number() as u64);
        injection.fail_until_end(self.files, |disk| disk.fail_io(self.io, one, Paths::under(self.files))).await
    }
}

#[derive(Debug, Clone)]
struct DiskFull {
    files: Files,
}

#[async_trait]
impl Fault for DiskFull {
    fn kind(&self) -> &'static str {
        "disk_full"
    }

    fn description(&self) -> &'static str {
        "The disk has no free space (ENOSPC) until the fault ends."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        visit_files(fields, &mut self.files);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    fn effect(&self) -> Option<Effect> {
        Some(Effect::FailedWrites)
    }

    /// Fills the disk. If the fault applies to only some files, writes to them fail as if they had a disk quota of
    /// their own.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let fill = |disk: &SimDisk| match self.files {
            ALL_FILES => disk.limit_capacity(disk.used()),
            files => disk.fill(FaultSpan::Until(injection.end), Paths::under(files)),
        };
        injection.fail_until_end(self.files, fill).await
    }
}

impl Injection<'_> {
    /// Makes the targets' disks fail until the fault ends, and then restarts the processes that have exited. `arm`
    /// installs the failure on one disk. Returns how many operations failed.
    ///
    /// A running member is not allowed to exit because it cannot write a checkpoint, since the WAL has the same data.
    async fn fail_until_end(&self, files: Files, arm: impl Fn(&SimDisk) -> u64) -> u64 {
        let cluster = &self.context.cluster;
        let allowed = if files == SNAPSHOTS { &DISK_EXITS[..2] } else { &DISK_EXITS[..] };
        let arm = |target| {
            cluster.allow_exit(target, allowed);
            arm(self.context.disk(target))
        };
        let armed: Vec<_> = self.targets.iter().map(|target| arm(*target)).collect();
        self.wait_for_end().await;
        let mut failed = 0;
        for (target, fault) in self.targets.iter().zip(armed) {
            let errors = self.context.disk(*target).remove_fault(fault);
            if errors > 0 {
                self.context.wait_for_reaction(*target).await;
            }
            failed += errors;
            cluster.restart_exited(*target);
            cluster.forbid_exit(*target, allowed);
        }
        failed
    }
}
