//! Faults that destroy data on disk. A member that notices stops, and a new member on an empty disk replaces it.
use std::{mem, time::Duration};

use detcd_history::{Damage, Event, ExitKind, NodeNumber};
use detcd_world::disk::{self, Paths};
use tonic::async_trait;

use super::{
    Fault, FaultFields, Properties, Targets,
    context::{Context, LOG},
    disk::{ALL_FILES, Directory, Files, visit_directory},
    reconfigure::Arrival,
};
use crate::{
    faults::context::Injection,
    fields::Span,
    monitor::{recorder::cluster_view::Members, target::Order},
};

pub fn kinds() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(BitRot { sectors: Span::just(1), files: Files::new(LOG) }),
        Box::new(LatentSectorErrors { sectors: Span::just(1), files: LOG }),
        Box::new(MisdirectedWrite),
        Box::new(DiskRollback { restarts: false }),
    ]
}

pub const DESTRUCTIVE: Properties = Properties {
    targets: Targets::OneNode,
    disables_target: true,
    may_destroy_data: true,
    moves_members: true,
    changes_membership: true,
    reconfigures: true,
    ..Properties::NONE
};

/// The ways in which a member may exit after its disk was damaged.
const NOTICED: &[ExitKind] = &[
    ExitKind::Damage,
    ExitKind::Halted,
    ExitKind::DiskAtStart,
    ExitKind::Disk,
    ExitKind::SnapshotDisk,
    ExitKind::Removed,
    ExitKind::Stranded,
    ExitKind::Foreign,
];
/// The time for which a machine is off while its disk is changed.
const OFF: Duration = Duration::from_millis(300);
/// The number of election timeouts that a member has to notice the damage after it has started from the disk.
const DETECTION: u32 = 3;

#[derive(Debug, Clone)]
struct BitRot {
    sectors: Span,
    files: Files,
}

#[async_trait]
impl Fault for BitRot {
    fn kind(&self) -> &'static str {
        "bit_rot"
    }

    fn description(&self) -> &'static str {
        "The machine is switched off for a moment, and starts again with flipped bits on its disk."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.span("sectors", "This many sectors each get one flipped bit.", 1..=1_000, &mut self.sectors);
        self.files.visit(fields);
    }

    fn properties(&self) -> Properties {
        Properties { hits_programs: true, ..DESTRUCTIVE }
    }

    /// Flips bits on the target's disk while its machine is off. Returns the number of damaged sectors.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let rot = disk::BitRot { paths: self.files.paths(), sectors: self.sectors.number() as u64, bits: 1 };
        if let Some(guest) = injection.guest {
            guest.hold();
            guest.kill();
            let flipped = guest.flip_bits(&rot.paths, rot.sectors, injection.seed.child("bit_rot", 0));
            injection.sleep_until((injection.context.time.now() + OFF).min(injection.end)).await;
            guest.release();
            return flipped;
        }
        let (disk, mut rotted) = (injection.context.disk(injection.target()), 0);
        let change = || rotted = disk.flip_random_bits(&rot, &mut injection.seed.child("bit_rot", 0).rng()).len();
        injection.change_disk_while_off(Damage::Rot, change).await;
        rotted as u64
    }
}

#[derive(Debug, Clone)]
struct LatentSectorErrors {
    sectors: Span,
    files: Directory,
}

#[async_trait]
impl Fault for LatentSectorErrors {
    fn kind(&self) -> &'static str {
        "latent_sector_errors"
    }

    fn description(&self) -> &'static str {
        "Some sectors become unreadable until they are written again. The machine restarts halfway through the fault, \
         so that the member reads those sectors."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.span("sectors", "This many sectors become unreadable.", 1..=1_000, &mut self.sectors);
        visit_directory(fields, &mut self.files);
    }

    fn properties(&self) -> Properties {
        DESTRUCTIVE
    }

    /// Makes random sectors of the target's disk unreadable, and returns their number.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let mut rng = injection.seed.child("latent_sector_errors", 0).rng();
        let (disk, mut broken) = (injection.context.disk(injection.target()), 0);
        let damage =
            || broken = disk.break_random_sectors(&Paths::under(self.files), self.sectors.number() as u64, &mut rng);
        injection.damage_while_running(Damage::Rot, damage, |()| {}).await;
        broken
    }
}

#[derive(Debug, Clone)]
struct MisdirectedWrite;

#[async_trait]
impl Fault for MisdirectedWrite {
    fn kind(&self) -> &'static str {
        "misdirected_write"
    }

    fn description(&self) -> &'static str {
        "The next write to the WAL lands in the wrong place on the disk. The machine restarts halfway through the \
         fault, so that the member reads its files."
    }

    fn properties(&self) -> Properties {
        DESTRUCTIVE
    }

    /// Makes a write to the WAL land in the wrong place on the disk. Returns how many writes were misdirected.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let mut rng = injection.seed.child("misdirected_write", 0).rng();
        let (disk, mut misdirected) = (injection.context.disk(injection.target()), 0);
        let damage = || disk.misdirect(1, Paths::under(LOG), Paths::under(ALL_FILES), &mut rng);
        injection.damage_while_running(Damage::Replaced, damage, |fault| misdirected = disk.remove_fault(fault)).await;
        misdirected
    }
}

#[derive(Debug, Clone)]
struct DiskRollback {
    restarts: bool,
}

#[async_trait]
impl Fault for DiskRollback {
    fn kind(&self) -> &'static str {
        "disk_rollback"
    }

    fn description(&self) -> &'static str {
        "The machine restarts with its disk as it was when the fault began, as if the disk had been restored from a \
         disk snapshot."
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        let doc = "If true, the member also restarts right after the fault begins. Its peers can then tell that the \
                   old disk is out of date, so the member must refuse to run on that disk.";
        fields.flag("restarts", doc, &mut self.restarts);
    }

    fn properties(&self) -> Properties {
        DESTRUCTIVE
    }

    /// Rolls the disk back to an earlier copy. Returns 1 if that copy differs from the disk that it replaces.
    ///
    /// If the member has not restarted since the copy was made, it cannot tell the copy from its current disk. The
    /// rollback therefore waits until the other members hold everything that was acknowledged, and a forgotten vote can
    /// no longer decide an election. If the member has restarted, the rollback happens once all other members have
    /// connected to the new process, even if the rollback loses data.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let Context { cluster, recorder, time, .. } = injection.context;
        let (target, disk) = (injection.target(), injection.context.disk(injection.target()));
        // A copy from before the member has joined would be an empty disk, which is the fault `reprovision`.
        if !injection.wait_for_data().await {
            return 0;
        }
        let image = disk.image();
        if self.restarts {
            cluster.kill(target, injection.seed);
            cluster.restart(target);
        }
        let is_due =
            || if self.restarts { injection.context.is_known_to_all(target) } else { recorder.is_dispensable(target) };
        let third = injection.time_left() / 3;
        injection.context.sleep(third).await;
        let latest = injection.end.saturating_sub(third);
        while !is_due() || !cluster.is_running(target) {
            if time.now() >= latest {
                return 0;
            }
            injection.context.sleep(Duration::from_millis(10)).await;
        }
        if self.restarts {
            injection.context.record_wrong_directory(target);
        }
        let mut differs = false;
        let restore = || {
            differs = disk.image().digest() != image.digest();
            disk.restore(&image);
        };
        injection.change_disk_while_off(Damage::Replaced, restore).await;
        u64::from(differs)
    }
}

impl Injection<'_> {
    /// Damages the disk while the process runs, so the process may notice the damage at any time. Halfway through the
    /// fault the machine is restarted. `before_start` is called while the machine is off.
    async fn damage_while_running<T>(&self, kind: Damage, damage: impl FnOnce() -> T, before_start: impl FnOnce(T)) {
        let (Context { cluster, recorder, .. }, target) = (self.context, self.target());
        cluster.allow_exit(target, NOTICED);
        recorder.record(Event::Tampered { node: target, damage: kind });
        let damage = damage();
        self.sleep_until(self.context.time.now() + self.time_left() / 2).await;
        self.change_disk_while_off(kind, || before_start(damage)).await;
        cluster.forbid_exit(target, NOTICED);
    }

    /// Switches the machine off, calls `change` to alter its disk, and starts it again. If the member notices the
    /// damage and exits, a new member replaces it. If it does not notice in time, it remains allowed to exit until all
    /// faults are over.
    pub async fn change_disk_while_off(&self, damage: Damage, change: impl FnOnce()) {
        let (Context { cluster, recorder, time, state, .. }, target) = (self.context, self.target());
        self.context.forget_damage(target);
        cluster.allow_exit(target, NOTICED);
        cluster.kill(target, self.seed.child("off", 0));
        change();
        recorder.record(Event::Tampered { node: target, damage });
        time.sleep_until((time.now() + OFF).min(self.end)).await;
        cluster.restart_exited(target);
        cluster.restart(target);
        let until = (time.now() + DETECTION * self.context.election).min(self.end);
        if !self.context.wait_for_exit(target, until).await {
            // The member may still notice the damage later, because other faults may have cut it off from the peers
            // from which it would learn of the damage.
            state.lock().undetected.insert(target);
            return;
        }
        state.lock().unusable.insert(target);
        self.context.replace_unusable(target, self.order, self.end).await;
        cluster.forbid_exit(target, NOTICED);
    }
}

impl Context {
    /// Whether this machine runs a member, and all other members are connected to that member's current process.
    fn is_known_to_all(&self, number: NodeNumber) -> bool {
        let Members { voters, learners } = self.recorder.members();
        let own = self.cluster.member(number);
        let have_met = self.recorder.have_met(number);
        self.is_member(number) && voters.iter().chain(&learners).all(|id| *id == own || have_met.contains(id))
    }

    /// Records that the machine's data directory is replaced with one that its current process has not written to. Also
    /// records which members are connected to that process. Must be called right before the directory is replaced.
    pub fn record_wrong_directory(&self, node: NodeNumber) {
        self.recorder.record(Event::WrongDirectory { node, known_to: self.recorder.have_met(node).into() });
    }

    /// Forgets earlier damage to this machine's disk, because the disk has been replaced or is about to be damaged
    /// again.
    pub fn forget_damage(&self, number: NodeNumber) {
        if self.state.lock().undetected.remove(&number) {
            self.cluster.forbid_exit(number, NOTICED);
        }
    }

    /// Once all faults are over, gives members a last chance to detect disk damage that they have not noticed so far.
    /// Afterwards the member may no longer stop because of the damage.
    pub async fn wait_for_detection(&self) {
        let undetected = mem::take(&mut self.state.lock().undetected);
        if undetected.is_empty() {
            return;
        }
        undetected.iter().for_each(|number| self.cluster.restart(*number));
        self.sleep(DETECTION * self.election).await;
        let detected = undetected.into_iter().filter(|number| self.cluster.exit(*number).is_some());
        self.state.lock().unusable.extend(detected);
    }

    /// Removes the member whose disk is unusable, and adds a new one on an empty disk. Returns whether that was done.
    pub async fn replace_unusable(&self, number: NodeNumber, order: Order, until: Duration) -> bool {
        if !self.remove(self.cluster.member(number), None, order, until).await {
            return false;
        }
        self.state.lock().unusable.remove(&number);
        self.ensure_member(number, Arrival::Promoted, order, self.end_of_repair(until)).await
    }
}
