//! Disk faults that lose no acknowledged data: slow operations, failing operations, and a full disk.
use detcd_history::ExitKind;
use detcd_world::disk::{FaultSpan, IoKind, Paths, SimDisk};
use tonic::async_trait;

use super::{Effect, Fault, FaultFields, Properties, context::LOG, effect::millis, programs::ProgramMachine};
use crate::{faults::context::Injection, fields::Span, monitor::trigger::matches_path};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(SlowFsync { stalled: false, ..SlowFsync::STALLED }),
        Box::new(FsyncError { files: Files::new(LOG) }),
        Box::new(IoError { io: IoKind::Write, files: Files::new(LOG) }),
        Box::new(OneIoError { io: IoKind::Write, files: Files::new(ALL_FILES), after: Span::just(0) }),
        Box::new(DiskFull { files: Files::new(LOG) }),
    ]
}

pub fn lasting() -> Vec<Box<dyn Fault>> {
    vec![Box::new(SlowFsync { stalled: true, extra_ms: Span::just(0), directory: ALL_FILES })]
}

/// The files that a fault affects.
#[derive(Debug, Clone)]
pub struct Files {
    /// The directory of the files, if the target is a member.
    pub directory: Directory,
    /// The pattern for the paths, if the target is a program.
    path: String,
    hits_program: bool,
}

pub type Directory = &'static str;

/// The directory of checkpoints and of snapshots that a leader has sent.
const SNAPSHOTS: Directory = "/data/member/snap";
pub const ALL_FILES: Directory = "/";

const FILES: [(&str, Directory); 3] = [("log", LOG), ("snapshots", SNAPSHOTS), ("all", ALL_FILES)];

const IO: [(&str, IoKind); 4] =
    [("write", IoKind::Write), ("sync", IoKind::Sync), ("entry", IoKind::Entry), ("read", IoKind::Read)];

const IO_DOC: &str = "Operations of this kind fail. `sync` means fsync, and `entry` means creating, renaming \
    and removing files. On a member it also means opening and listing them.";

/// The ways in which a process may exit because of a disk error. The last one is an error in the WAL.
const DISK_EXITS: [ExitKind; 3] = [ExitKind::DiskAtStart, ExitKind::SnapshotDisk, ExitKind::Disk];

const DISABLING: Properties = Properties { disables_target: true, ..Properties::OF_ANY_MACHINE };

pub fn visit_directory(fields: &mut FaultFields, directory: &mut Directory) {
    let doc = "On a member, the fault affects the files of the WAL (`log`), the snapshot files (`snapshots`), or all \
               files (`all`).";
    fields.choice("files", doc, &FILES, directory);
}

impl Files {
    pub fn new(directory: Directory) -> Files {
        Files { directory, path: String::new(), hits_program: false }
    }

    fn of_program(path: String) -> Files {
        Files { directory: LOG, path, hits_program: true }
    }

    pub fn visit(&mut self, fields: &mut FaultFields) {
        self.hits_program = fields.hits_program().unwrap_or(self.hits_program);
        visit_directory(fields, &mut self.directory);
        let doc = "On a program, the fault affects this file, or the files below this directory. The path is relative to \
                   `/machine`, and `*` stands for any characters other than `/`. By default the fault affects all \
                   files that the program writes.";
        fields.text("path", doc, &mut self.path);
        match self.hits_program {
            true => fields.exclude("files", "these are the files of a member; name those of a program in `path`"),
            false => fields.exclude("path", "this names the files of a program; name those of a member in `files`"),
        }
    }

    pub fn paths(&self) -> Paths {
        if !self.hits_program {
            return Paths::under(self.directory);
        }
        let patterns = [self.path.clone(), format!("{}/", self.path)];
        Paths::that(move |path| patterns.iter().any(|pattern| matches_path(path, pattern)))
    }
}

#[derive(Debug, Clone)]
pub struct SlowFsync {
    stalled: bool,
    extra_ms: Span,
    directory: Directory,
}

impl SlowFsync {
    pub const STALLED: SlowFsync =
        SlowFsync { stalled: true, extra_ms: Span { min: 50, max: 50 }, directory: ALL_FILES };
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
        let doc =
            "If true, no write and no fsync completes until the fault ends. You cannot combine this with `files`.";
        fields.flag("stalled", doc, &mut self.stalled);
        let doc = "Each fsync takes this much longer. You cannot combine this with `stalled = true`.";
        fields.span("extra_ms", doc, 1..=60_000, &mut self.extra_ms);
        // The default is not listed, because a fault on a program must not have this field.
        if self.directory != ALL_FILES || !matches!(fields, FaultFields::List(_)) {
            visit_directory(fields, &mut self.directory);
        }
        if self.stalled {
            fields.exclude("extra_ms", "a stalled disk does no fsync; expected either extra_ms or stalled = true");
            fields.exclude("files", "a disk stalls as a whole; expected either files or stalled = true");
        } else if fields.hits_program() == Some(true) {
            fields.exclude("files", "these are the files of a member; all fsyncs of a program are slowed down");
        }
    }

    fn properties(&self) -> Properties {
        if self.stalled { DISABLING } else { Properties::OF_ANY_MACHINE }
    }

    fn effect(&self) -> Option<Effect> {
        let effect = if self.stalled { Effect::Stall } else { Effect::SlowSync(millis(self.extra_ms)) };
        (self.directory != SNAPSHOTS).then_some(effect)
    }

    /// Stalls the targets' disks, or slows down their fsyncs. Returns how many operations were affected.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        if let Some(disk) = injection.guest.map(ProgramMachine::disk) {
            if self.stalled {
                let stall = disk.stall();
                injection.wait_for_end().await;
                return disk.end_stall(stall).into();
            }
            let fault = disk.faults().add_slow_sync(1, self.extra_ms.millis(), Paths::all());
            injection.wait_for_end().await;
            return disk.faults().remove_fault(fault);
        }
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
            let armed: Vec<_> =
                disks.iter().map(|disk| disk.slow_sync(1, extra, Paths::under(self.directory))).collect();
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
pub struct FsyncError {
    files: Files,
}

impl FsyncError {
    pub fn of_program(path: String) -> FsyncError {
        FsyncError { files: Files::of_program(path) }
    }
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
        self.files.visit(fields);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.fail_operations(IoKind::Sync, FaultSpan::Next(1), &self.files).await
    }
}

#[derive(Debug, Clone)]
pub struct IoError {
    io: IoKind,
    files: Files,
}

impl IoError {
    /// All writes of a program fail.
    pub fn of_program() -> IoError {
        IoError { io: IoKind::Write, files: Files::of_program(String::new()) }
    }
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
        self.files.visit(fields);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    fn effect(&self) -> Option<Effect> {
        (self.io == IoKind::Write).then_some(Effect::FailedWrites)
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.fail_operations(self.io, FaultSpan::Until(injection.end), &self.files).await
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
        "A single disk operation fails, in the middle of whatever the target is doing."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.choice("io", IO_DOC, &IO, &mut self.io);
        self.files.visit(fields);
        let doc = "This many operations of the kind named in `io` succeed before the one that fails.";
        fields.span("after", doc, 0..=1_000_000, &mut self.after);
    }

    fn properties(&self) -> Properties {
        DISABLING
    }

    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        injection.fail_operations(self.io, FaultSpan::OneAfter(self.after.number() as u64), &self.files).await
    }
}

#[derive(Debug, Clone)]
pub struct DiskFull {
    files: Files,
}

impl DiskFull {
    pub fn of_program() -> DiskFull {
        DiskFull { files: Files::of_program(String::new()) }
    }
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
        self.files.visit(fields);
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
        if let Some(disk) = injection.guest.map(ProgramMachine::disk) {
            let fullness = disk.fill(&self.files.paths());
            injection.wait_for_end().await;
            return disk.free(fullness);
        }
        let fill = |disk: &SimDisk| match self.files.directory {
            ALL_FILES => disk.limit_capacity(disk.used()),
            _ => disk.fill(FaultSpan::Until(injection.end), self.files.paths()),
        };
        injection.fail_until_end(self.files.directory, fill).await
    }
}

impl Injection<'_> {
    /// Makes operations of this kind fail with `EIO`, until the fault ends at the latest. Returns how many have failed.
    async fn fail_operations(&self, io: IoKind, span: FaultSpan, files: &Files) -> u64 {
        let Some(disk) = self.guest.map(ProgramMachine::disk) else {
            return self.fail_until_end(files.directory, |disk| disk.fail_io(io, span, files.paths())).await;
        };
        let fault = disk.faults().add_error(io, span, files.paths(), libc::EIO);
        self.wait_for_end().await;
        disk.faults().remove_fault(fault)
    }

    /// Makes the targets' disks fail until the fault ends, and then restarts the processes that have exited. `arm`
    /// installs the failure on one disk. Returns how many operations failed.
    ///
    /// A running member is not allowed to exit because it cannot write a checkpoint, since the WAL has the same data.
    async fn fail_until_end(&self, directory: Directory, arm: impl Fn(&SimDisk) -> u64) -> u64 {
        let cluster = &self.context.cluster;
        let allowed = if directory == SNAPSHOTS { &DISK_EXITS[..2] } else { &DISK_EXITS[..] };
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
