//! Crashes a script at each step of the disk and checks what the next start finds.
//!
//! - Power loss: right before and right after each step, with every subset of the unsynced data ([`power_loss_masks`]).
//! - Death of the process only: the next process starts on a disk that still has all unsynced data. Power is lost right
//!   before each step of its start, or after it. What the process has found must survive that, because it may already
//!   have responded to its peers on that basis.
//! - From each disk that remains, a member starts. It must find a state that the script allows
//!   ([`ExpectedStates::check`]).
//! - Each of these starts is crashed at its own steps in the same two ways, and so are the starts after those, until no
//!   disk is new ([`digest`]). All of them must find the same state. A start after a completed start must not change
//!   the disk.
//! - From each state the member continues as its leader would make it: it appends the committed entries, which replace
//!   any others in its log. Crashes during that must not bring the replaced entries back.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use detcd_node::runtime::host::Disk;
use detcd_world::{
    clock::Delay,
    disk::{DiskEvent, DiskObserver, DiskTiming, Image, Paths, SimDisk, Unsynced},
    executor::SimTime,
    seed::Seed,
};
use parking_lot::Mutex;

use super::{
    disk_bugs::{BuggyDisk, DiskBug},
    history::{batch, hard_state},
    process::Process,
    script::{Action, Bounds, ExpectedStates, MemberState, Script},
};

/// With up to this many unsynced sectors, every subset of them is tried as the outcome of a power loss. The same limit
/// applies to unsynced file names and lengths.
const EVERY_SUBSET_MAX: usize = 8;

/// Statistics of an exploration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of crash points that were tried, in the script, during starts, and after starts.
    pub crash_points: u64,
    /// The number of power-loss outcomes that were tried, summed over all crash points.
    pub power_losses: u64,
    /// The number of distinct disk images from which a member was started.
    pub disks: u64,
    pub starts: u64,
    /// The number of distinct disk images on which a member went on to perform further actions after its start.
    pub continued: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { crash_points, power_losses, disks, starts, continued } = self;
        write!(f, "{crash_points} crash points, {power_losses} power losses, {disks} disks, ")?;
        write!(f, "{starts} starts, {continued} continued")
    }
}

/// The reason why an exploration ended early.
#[derive(Debug)]
pub enum ExploreError {
    /// The script failed, or did not reach its crash point, so nothing was explored.
    Script(String),
    /// After a crash a member does not start, or finds a state that the script does not allow.
    Outcome(String),
}

impl fmt::Display for ExploreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ExploreError::Script(what) | ExploreError::Outcome(what)) = self;
        f.write_str(what)
    }
}

/// Explores all crashes of a script. Returns the first error.
pub async fn explore(script: &Script, bug: Option<DiskBug>) -> Result<Counts, ExploreError> {
    let expected = ExpectedStates::of(MemberState::bootstrapped(&script.history), &script.actions, &script.history);
    let mut explorer = Explorer::new(script, bug);
    let result = match explorer.crash_everywhere(&expected).await {
        Ok(()) => explorer.continue_everywhere().await,
        error => error,
    };
    match result {
        Ok(()) => Ok(explorer.counts),
        Err(what) if explorer.script_failed => Err(ExploreError::Script(what)),
        Err(what) => Err(ExploreError::Outcome(what)),
    }
}

/// Runs a script once for each of its syncs, and makes that sync fail, which stops the process. The next process
/// recovers some state and begins a new term. That state and the new term must both survive a power loss. Returns the
/// number of syncs.
///
/// The bootstrap of the log is left out: if the sync of a new directory fails, its name may never become durable,
/// because no later operation changes it.
///
/// At the next start, the disk has only the free space that `room` says. If the member refuses to start for that
/// reason, it is started again with enough space.
pub async fn fail_each_sync(script: &Script, room: Room) -> Result<u64, String> {
    let mut explorer = Explorer::new(script, None);
    let bootstrapped = {
        let disk = explorer.disk(&Image::default());
        explorer.start(&disk).await?;
        disk.image()
    };
    for failing in 0.. {
        let (disk, counted) = (explorer.disk(&bootstrapped), AtomicU64::new(0));
        disk.fail_sync(1, Paths::that(move |_| counted.fetch_add(1, Relaxed) == failing));
        if explorer.run(&disk, &script.actions).await.result.is_ok() {
            return Ok(failing);
        }
        disk.remove_faults();
        let context = |error: String| format!("{}, sync {failing} failed: {error}", script.name);
        match room {
            Room::Enough => {}
            Room::ForEmptyFiles => explorer.bug = Some(DiskBug::NoSpaceForSegment),
            Room::None => _ = disk.limit_capacity(0),
        }
        let mut started = explorer.start(&disk).await;
        explorer.bug = None;
        disk.remove_faults();
        if room == Room::None && started.as_ref().is_err_and(|error| error.contains("No space left")) {
            started = explorer.start(&disk).await;
        }
        let (mut process, found) = started.map_err(context)?;
        let term = hard_state(found.hard_state.term.0 + 1, found.hard_state.commit.0);
        let appended = process.act(&Action::Append(vec![batch(Vec::new(), Some(term))])).await;
        // On a full disk the append may fail after it has written the batch, when it finds no room for the next
        // segment.
        let is_full = appended.as_ref().is_err_and(|error| error.contains("no storage space"));
        if room != Room::ForEmptyFiles || !is_full {
            appended.map_err(context)?;
        }
        // Simulate a power loss: an image of the disk has only the durable data.
        let durable = explorer.disk(&disk.image());
        let (_, left) = explorer.start(&durable).await.map_err(context)?;
        // Compare only the ends of the logs, because the second start may find an older snapshot and a longer log after
        // it.
        let ends = |member: &MemberState| member.log.last().map_or(member.start, |(index, term, _)| (*index, *term));
        if left.hard_state != term || ends(&left) != ends(&found) {
            return Err(context(format!("a start found {found:?}, and after a power loss {left:?}")));
        }
    }
    unreachable!("some sync number is beyond the last sync")
}

/// The free space of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    Enough,
    ForEmptyFiles,
    None,
}

/// Returns a digest that is equal for two disks if a starting member cannot tell them apart. The content of temporary
/// files does not count, because a start ignores it. Among disks with the same digest, only the first is explored.
fn digest(image: &Image) -> u64 {
    image.digest_where(&|name| !name.ends_with(".tmp"))
}

struct Explorer<'a> {
    script: &'a Script,
    bug: Option<DiskBug>,
    time: SimTime,
    event_log: Arc<EventLog>,
    counts: Counts,
    /// The result of each start, by the digest of its disk.
    starts: BTreeMap<u64, Start>,
    /// The results of starts that ran without a crash. A value holds the disk image after the start and the state that
    /// the member recovered. Its key is the digest of that image.
    completed_starts: BTreeMap<u64, (Image, MemberState)>,
    /// Whether the script failed, or did not reach its crash point.
    script_failed: bool,
}

#[derive(Clone)]
struct Start {
    found: MemberState,
    /// The digest of the disk after the start.
    disk_after: u64,
}

/// Records the disk's events since its content was last set, for error messages.
#[derive(Default)]
pub struct EventLog(Mutex<Vec<DiskEvent>>);

impl DiskObserver for EventLog {
    fn disk(&self, _: u64, event: DiskEvent) {
        let mut events = self.0.lock();
        if matches!(event, DiskEvent::Restored { .. }) {
            events.clear();
        }
        events.push(event);
    }
}

/// The result of running a script.
struct Run {
    /// The disk's step counter, sampled once after the member's start and again after each completed action.
    steps: Vec<u64>,
    result: Result<(), String>,
}

impl Explorer<'_> {
    fn new(script: &Script, bug: Option<DiskBug>) -> Explorer<'_> {
        Explorer {
            script,
            bug,
            time: SimTime::current(),
            event_log: Arc::new(EventLog::default()),
            counts: Counts::default(),
            starts: BTreeMap::new(),
            completed_starts: BTreeMap::new(),
            script_failed: false,
        }
    }

    fn disk(&self, image: &Image) -> SimDisk {
        let no_delay = Delay::new(0, 0);
        let timing =
            DiskTiming { read: no_delay, write: no_delay, sync: no_delay, entry: no_delay, bytes_per_us: u32::MAX };
        let disk = SimDisk::new(1, self.time.clone(), timing, Seed(1), self.event_log.clone());
        disk.restore(image);
        disk
    }

    async fn start(&mut self, disk: &SimDisk) -> Result<(Process, MemberState), String> {
        self.counts.starts += 1;
        let process_disk: Arc<dyn Disk> = disk.new_process();
        let process_disk = match self.bug {
            Some(bug) => Arc::new(BuggyDisk::new(process_disk, bug)),
            None => process_disk,
        };
        Process::start(self.script, process_disk).await
    }

    async fn run(&mut self, disk: &SimDisk, actions: &[Action]) -> Run {
        let mut run = Run { steps: Vec::new(), result: Ok(()) };
        let mut process = match self.start(disk).await {
            Ok((process, _)) => process,
            Err(error) => return Run { result: Err(error), ..run },
        };
        run.steps.push(disk.steps());
        for action in actions {
            run.result = process.act(action).await;
            if run.result.is_err() {
                break;
            }
            run.steps.push(disk.steps());
        }
        run
    }

    async fn crash_everywhere(&mut self, expected: &ExpectedStates) -> Result<(), String> {
        let disk = self.disk(&Image::default());
        let run = self.run(&disk, &self.script.actions).await;
        self.script_failed = run.result.is_err();
        run.result?;
        for point in 1..=disk.steps() {
            for before in [true, false] {
                self.cut_power(expected, point, before).await.map_err(|error| self.describe(point, before, &error))?;
            }
            self.kill_process(expected, point).await.map_err(|error| self.describe(point, true, &error))?;
        }
        Ok(())
    }

    fn describe(&self, point: u64, before: bool, error: &str) -> String {
        let side = if before { "before" } else { "after" };
        format!("{}, crashed {side} step {point}: {error}", self.script.name)
    }

    /// Runs the script up to a crash point. Returns the range of states that a member may recover after that crash.
    async fn run_until_crash(
        &mut self,
        disk: &SimDisk,
        expected: &ExpectedStates,
        point: u64,
        before: bool,
    ) -> Result<Bounds, String> {
        disk.crash_at(point, before, || ());
        let run = self.run(disk, &self.script.actions).await;
        self.counts.crash_points += 1;
        // The storage may ignore the error of an operation, so the action's result does not tell whether there was a
        // crash.
        self.script_failed = disk.stats().crashes != 1;
        if self.script_failed {
            return Err(format!("the script did not reach its crash point, but returned {:?}", run.result));
        }
        Ok(match run.steps.len() {
            0 => Bounds { durable: 0, requested: 0, installing: None },
            begun => expected.bounds(&self.script.actions, begun - 1),
        })
    }

    async fn cut_power(&mut self, expected: &ExpectedStates, point: u64, before: bool) -> Result<(), String> {
        let disk = self.disk(&Image::default());
        let bounds = self.run_until_crash(&disk, expected, point, before).await?;
        let what = self.last_events();
        for mask in power_loss_masks(&disk.pending()) {
            let context = |error: String| format!("{what}; {}: {error}", describe_loss(&disk, mask));
            let image = self.image_after_loss(&disk, mask);
            let found = self.recover(image).await.map_err(context)?;
            expected.check(&found, bounds).map_err(context)?;
        }
        Ok(())
    }

    /// Kills the process at this crash point, while the disk keeps its unsynced data. Then tries power losses during
    /// and after the start of the next process.
    async fn kill_process(&mut self, expected: &ExpectedStates, point: u64) -> Result<(), String> {
        let disk = self.disk(&Image::default());
        let bounds = self.run_until_crash(&disk, expected, point, true).await?;
        let what = self.last_events();
        disk.crash_process_only();
        let before = disk.steps();
        let (process, found) = self.start(&disk).await?;
        let steps = disk.steps() - before;
        expected.check(&found, bounds).map_err(|error| format!("{what}; killed: {error}"))?;
        for mask in power_loss_masks(&disk.pending()) {
            let context =
                |error: String| format!("{what}; killed, started again; {}: {error}", describe_loss(&disk, mask));
            let image = self.image_after_loss(&disk, mask);
            check_same(&self.recover(image).await.map_err(context)?, &found).map_err(context)?;
        }
        let context = |error| format!("{what}; killed, started again, continuing from {found:?}; {error}");
        self.cut_power_later(process, &disk, &found).await.map_err(context)?;
        for step in 1..=steps {
            let disk = self.disk(&Image::default());
            self.run_until_crash(&disk, expected, point, true).await?;
            disk.crash_process_only();
            self.start_until_crash(&disk, step).await?;
            for mask in power_loss_masks(&disk.pending()) {
                let context = |error: String| {
                    format!("{what}; killed, then step {step}; {}: {error}", describe_loss(&disk, mask))
                };
                let image = self.image_after_loss(&disk, mask);
                let found = self.recover(image).await.map_err(context)?;
                expected.check(&found, bounds).map_err(context)?;
            }
        }
        Ok(())
    }

    /// Lets a process that has recovered the state `found` perform further actions. After each action, checks what a
    /// restart would recover from each outcome of a power loss.
    async fn cut_power_later(
        &mut self,
        mut process: Process,
        disk: &SimDisk,
        found: &MemberState,
    ) -> Result<(), String> {
        let actions = self.next_actions(found);
        let expected = ExpectedStates::of(found.clone(), &actions, &self.script.history);
        for (number, action) in actions.iter().enumerate() {
            process.act(action).await?;
            let bounds = expected.bounds(&actions, number + 1);
            for mask in power_loss_masks(&disk.pending()) {
                let context = |error: String| format!("{}: {error}", describe_loss(disk, mask));
                self.restart(disk, mask, &expected, bounds).await.map_err(context)?;
            }
        }
        Ok(())
    }

    /// Returns the last events of the disk.
    fn last_events(&self) -> String {
        let events = self.event_log.0.lock();
        let last = events.iter().rev().take(3).rev().map(|op| format!("{op:?}"));
        last.collect::<Vec<_>>().join(", ")
    }

    fn image_after_loss(&mut self, disk: &SimDisk, mask: u64) -> Image {
        self.counts.power_losses += 1;
        disk.image_after_loss(mask)
    }

    /// Crashes a start right before one of its steps.
    async fn start_until_crash(&mut self, disk: &SimDisk, step: u64) -> Result<(), String> {
        self.counts.crash_points += 1;
        let before = disk.stats().crashes;
        disk.crash_at(disk.steps() + step, true, || ());
        let started = self.start(disk).await.map(drop);
        // Check that the crash has really happened, because the start may have failed for another reason.
        self.script_failed = disk.stats().crashes == before;
        if self.script_failed {
            Err(format!("step {step} of a start was not reached, but it returned {started:?}"))
        } else {
            Ok(())
        }
    }

    /// Starts from an image, and explores all crashes of that start. Returns the state that all starts have found.
    async fn recover(&mut self, image: Image) -> Result<MemberState, String> {
        let first = digest(&image);
        let (mut queue, mut new) = (vec![(image, None::<MemberState>)], Vec::new());
        while let Some((image, expected)) = queue.pop() {
            let digest = digest(&image);
            if !self.starts.contains_key(&digest) {
                self.counts.disks += 1;
                let (start, disks) = self.start_from(&image).await?;
                queue.extend(disks.into_iter().map(|image| (image, Some(start.found.clone()))));
                self.starts.insert(digest, start);
                new.push(digest);
            }
            if let Some(expected) = expected {
                let again = |error| format!("a start after a crashed start: {error}");
                check_same(&self.starts[&digest].found, &expected).map_err(again)?;
            }
        }
        for digest in new {
            let disk_after = self.starts[&digest].disk_after;
            if self.starts[&disk_after].disk_after != disk_after {
                return Err("a second start changed the disk again".to_owned());
            }
        }
        Ok(self.starts[&first].found.clone())
    }

    /// Starts a member from a disk image. Returns the result of that start, and every disk image that can result from a
    /// crash during the start or from a power loss after it.
    async fn start_from(&mut self, image: &Image) -> Result<(Start, Vec<Image>), String> {
        let disk = self.disk(image);
        let (process, found) = self.start(&disk).await?;
        let steps = disk.steps();
        let left = disk.image_after_loss(u64::MAX);
        let disk_after = digest(&left);
        self.completed_starts.entry(disk_after).or_insert_with(|| (left.clone(), found.clone()));
        let mut disks: BTreeMap<u64, Image> = [(disk_after, left)].into();
        self.collect(&disk, &mut disks);
        drop(process);
        for step in 1..=steps {
            let disk = self.disk(image);
            self.start_until_crash(&disk, step).await?;
            self.collect(&disk, &mut disks);
            disk.crash_process_only();
            let (_process, again) = self.start(&disk).await?;
            check_same(&again, &found)
                .map_err(|error| format!("a start that was killed before step {step}: {error}"))?;
            self.collect(&disk, &mut disks);
        }
        Ok((Start { found, disk_after }, disks.into_values().collect()))
    }

    fn collect(&mut self, disk: &SimDisk, disks: &mut BTreeMap<u64, Image>) {
        for mask in power_loss_masks(&disk.pending()) {
            let image = self.image_after_loss(disk, mask);
            disks.entry(digest(&image)).or_insert(image);
        }
    }

    async fn continue_everywhere(&mut self) -> Result<(), String> {
        for (image, found) in std::mem::take(&mut self.completed_starts).into_values() {
            self.counts.continued += 1;
            let context = |error| format!("{}, continuing from {found:?}: {error}", self.script.name);
            self.continue_from(&image, &found).await.map_err(context)?;
        }
        Ok(())
    }

    /// Returns the actions with which a member catches up from the state `found`. It appends the remaining committed
    /// entries, as if its leader had sent them, and then writes a checkpoint unless its snapshot is up to date.
    fn next_actions(&self, found: &MemberState) -> Vec<Action> {
        let history = &self.script.history;
        let (last, known) = (history.last(), found.hard_state.commit.0.max(found.snapshot));
        let hard_state = hard_state(found.hard_state.term.0 + 1, last);
        let mut actions = vec![Action::Append(vec![batch(history.entries(known + 1..=last), Some(hard_state))])];
        if found.snapshot < last {
            actions.extend([Action::WriteCheckpoint(last), Action::AdoptCheckpoint(last)]);
        }
        actions
    }

    /// Explores the crashes of a member that continues after a start.
    async fn continue_from(&mut self, image: &Image, found: &MemberState) -> Result<(), String> {
        let actions = self.next_actions(found);
        let expected = ExpectedStates::of(found.clone(), &actions, &self.script.history);
        let disk = self.disk(image);
        let run = self.run(&disk, &actions).await;
        run.result?;
        for mask in [0, u64::MAX] {
            let bounds = expected.bounds(&actions, actions.len());
            self.restart(&disk, mask, &expected, bounds)
                .await
                .map_err(|error| format!("after all actions: {error}"))?;
        }
        for point in run.steps[0] + 1..=run.steps[actions.len()] {
            let disk = self.disk(image);
            disk.crash_at(point, true, || ());
            self.counts.crash_points += 1;
            let run = self.run(&disk, &actions).await;
            self.script_failed = disk.stats().crashes != 1;
            if self.script_failed {
                return Err(format!("step {point} was not reached, but the run returned {:?}", run.result));
            }
            let (what, bounds) = (self.last_events(), expected.bounds(&actions, run.steps.len() - 1));
            for mask in power_loss_masks(&disk.pending()) {
                let context = |error: String| format!("{what}; {}: {error}", describe_loss(&disk, mask));
                self.restart(&disk, mask, &expected, bounds).await.map_err(context)?;
            }
        }
        Ok(())
    }

    async fn restart(
        &mut self,
        disk: &SimDisk,
        mask: u64,
        expected: &ExpectedStates,
        bounds: Bounds,
    ) -> Result<(), String> {
        let image = self.image_after_loss(disk, mask);
        let disk = self.disk(&image);
        let (_process, found) = self.start(&disk).await?;
        expected.check(&found, bounds)
    }
}

fn check_same(found: &MemberState, expected: &MemberState) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("found {found:?}\n    expected {expected:?}")) }
}

/// Returns the power losses to try, as masks for [`SimDisk::image_after_loss`]: every subset of the names and lengths,
/// combined with every subset of the sectors. If there are too many items, the subsets are only: all, none, each single
/// item, and all but one item.
fn power_loss_masks(pending: &[Unsynced]) -> BTreeSet<u64> {
    let bits = |sectors: bool| {
        let of_kind = pending.iter().enumerate();
        let of_kind = of_kind.filter(move |(_, item)| matches!(item, Unsynced::Sector { .. }) == sectors);
        of_kind.map(|(item, _)| 1 << item.min(63)).collect::<Vec<u64>>()
    };
    let (names, sectors) = (subsets(&bits(false)), subsets(&bits(true)));
    names.iter().flat_map(|names| sectors.iter().map(move |sectors| names | sectors)).collect()
}

fn subsets(bits: &[u64]) -> Vec<u64> {
    if bits.len() <= EVERY_SUBSET_MAX {
        let chosen = |mask: u64| bits.iter().enumerate().filter(move |(bit, _)| mask >> bit & 1 == 1);
        return (0..1 << bits.len()).map(|mask| chosen(mask).fold(0, |all, (_, bit)| all | bit)).collect();
    }
    let all = bits.iter().fold(0, |all, bit| all | bit);
    [0, all].into_iter().chain(bits.iter().flat_map(|bit| [*bit, all & !bit])).collect()
}

/// Describes a power loss for an error message.
fn describe_loss(disk: &SimDisk, mask: u64) -> String {
    let pending = disk.pending();
    let show = |item: &Unsynced| match item {
        Unsynced::Entry { from, to } => format!("{} -> {}", from.as_deref().unwrap_or(""), to.as_deref().unwrap_or("")),
        Unsynced::Length { path, from, to } => format!("{path} {from} -> {to} bytes"),
        Unsynced::Sector { path, offset } => format!("{path} @{offset}"),
    };
    let is_kept = |number: usize| mask >> number.min(63) & 1 == 1;
    let part = |wanted: bool| {
        let part = pending.iter().enumerate().filter(|(number, _)| is_kept(*number) == wanted);
        part.map(|(_, item)| show(item)).collect::<Vec<_>>().join(", ")
    };
    format!("kept [{}], lost [{}]", part(true), part(false))
}
