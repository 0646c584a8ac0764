//! The injector: injects every fault of a schedule at its time, and counts its effects.
//!
//! The nodes that a target stands for are chosen when the fault is injected. A fault cannot be injected if there is no
//! target, if it would leave no quorum although the scenario requires one, or if another fault is adding, removing or
//! replacing the target's member. In these cases it is retried until its time is over.
//!
//! Invariants:
//! - Every fault that was injected ends, at the latest when all faults do.
//! - Faults that overlap are independent: none ends another one, and each counts its own effects.
mod dormant;
mod targets;
mod variants;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use detcd_history::{Event, NodeNumber, Text, outcome::ExpectedOutcome};
use detcd_world::{
    cluster::Cluster,
    executor::{self, SimTime},
    seed::Seed,
};
use futures::future::{LocalBoxFuture, join_all};
use parking_lot::Mutex;

use self::targets::Chosen;
pub use self::{dormant::DormantFaults, variants::Variants};
pub use crate::faults::context::Injected;
use crate::{
    faults::{
        PlayTrial,
        context::{Context, EarlyEnds, Injection, State, change_count},
        programs::{ProgramCalls, ProgramMachines},
    },
    monitor::{recorder::Recorder, target::Order},
    scenario::schedule::{PlannedFault, Schedule, Start},
    workload::Operator,
};

/// The pause before the injector retries a fault that it could not inject.
pub const RETRY: Duration = Duration::from_millis(50);
/// The time for which the injector keeps retrying a fault that was added during the run.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// The statistics for one entry in a scenario's list of faults.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FaultStats {
    pub name: String,
    pub kind: String,
    pub planned: u64,
    pub injected: u64,
    /// The number of injected faults that had a visible effect.
    pub effective: u64,
    /// The total number of effects. Each kind of fault defines what counts as an effect: kills, bytes held back,
    /// connections reset, and so on.
    pub effects: u64,
    /// Counts the planned faults that were not injected, by the reason that prevented them.
    #[serde(default)]
    pub obstacles: BTreeMap<String, u64>,
}

/// The statistics of all fault entries, by the name of the entry. The map grows during the run.
pub type FaultStatsMap = Arc<Mutex<BTreeMap<String, FaultStats>>>;

/// The statistics so far. They are available even if the run was aborted.
pub fn fault_stats(fault_stats: &FaultStatsMap) -> Vec<FaultStats> {
    fault_stats.lock().values().cloned().collect()
}

/// Returns the statistics of one variant, from those of a simulation that had several.
pub fn stats_of_variant(schedule: &Schedule, all: &[FaultStats]) -> Vec<FaultStats> {
    let with_counts = |FaultStats { name, kind, planned, .. }| {
        let counts = all.iter().find(|stats| stats.name == name).cloned().unwrap_or_default();
        FaultStats { name, kind, planned, ..counts }
    };
    count_planned(schedule).into_values().map(with_counts).collect()
}

/// Waits for the cue of a fault, and gives its targets.
type Cued<'a> = LocalBoxFuture<'a, Option<Chosen>>;

#[derive(Clone)]
pub struct Injector {
    pub fault_stats: FaultStatsMap,
    context: Arc<Context>,
    expected_outcome: ExpectedOutcome,
    /// See [`Schedule::lasting`].
    lasting: Vec<PlannedFault>,
    /// The order in which members are asked when the original membership is restored after the faults. `None` if no
    /// fault may change the membership.
    membership_order: Option<Order>,
}

/// The inputs and settings that the injector needs for a run.
pub struct InjectorOptions {
    /// The number of members with which the cluster is bootstrapped.
    pub initial_members: usize,
    pub seed: Seed,
    pub operator: Operator,
    /// Addresses of clients.
    pub clients: Vec<IpAddr>,
    /// The machines of programs, which faults may name as targets.
    pub guests: ProgramMachines,
    /// The calls of the programs. `None` in a run that cannot have programs.
    pub calls: Option<Arc<dyn ProgramCalls>>,
    pub play_trial: PlayTrial,
    /// The cluster's election timeout.
    pub election: Duration,
    /// The time at which all faults end.
    pub end: Duration,
    pub expected_outcome: ExpectedOutcome,
}

impl Injector {
    pub fn start(cluster: &Cluster, recorder: &Recorder, schedule: &Schedule, options: InjectorOptions) -> Injector {
        let injector = Injector::new(cluster, recorder, schedule, options);
        executor::spawn(injector.clone().inject_all(schedule.faults.clone()));
        injector
    }

    /// Like [`Injector::start`], for a run with guests. There is a schedule for each variant. They must agree in their
    /// lasting faults, and in whether they change the membership.
    pub fn start_dormant(
        cluster: &Cluster,
        recorder: &Recorder,
        schedules: &[Schedule],
        options: InjectorOptions,
        variants: Variants,
    ) -> (Injector, DormantFaults) {
        let injector = Injector::new(cluster, recorder, &schedules[0], options);
        injector.fault_stats.lock().extend(schedules[1..].iter().flat_map(count_planned));
        (injector.clone(), DormantFaults::start(injector, schedules, variants))
    }

    fn new(cluster: &Cluster, recorder: &Recorder, schedule: &Schedule, options: InjectorOptions) -> Injector {
        let InjectorOptions {
            initial_members,
            seed,
            operator,
            clients,
            guests,
            calls,
            play_trial,
            election,
            end,
            expected_outcome,
        } = options;
        let context = Context {
            cluster: cluster.clone(),
            recorder: recorder.clone(),
            time: SimTime::current(),
            operator,
            seed: seed.child("faults", 0),
            initial_members,
            clients,
            guests,
            calls,
            play_trial,
            election,
            end,
            state: Mutex::default(),
        };
        let changes_membership = |planned: &&PlannedFault| planned.properties().changes_membership;
        let injector = Injector {
            fault_stats: Arc::new(Mutex::new(count_planned(schedule))),
            context: Arc::new(context),
            expected_outcome,
            lasting: schedule.lasting.clone(),
            membership_order: schedule.faults.iter().find(changes_membership).map(|planned| planned.order),
        };
        injector.context.record_healthy();
        injector
    }

    /// Allows faults to be added and ended during the run, and clients to change the membership.
    pub fn open(mut self) -> Injector {
        self.context.state.lock().early_ends = Some(EarlyEnds::default());
        self.membership_order = self.membership_order.or(Some(Order(0)));
        self
    }

    /// Returns the record of the fault with this id, or `None` if that fault was not injected.
    pub fn find(&self, id: &str) -> Option<Injected> {
        self.context.state.lock().injected.get(id).cloned()
    }

    /// Returns the records of all faults that were injected so far, by their ids.
    pub fn injected(&self) -> BTreeMap<String, Injected> {
        self.context.state.lock().injected.clone()
    }

    /// Tells the fault with this id to end. An active fault ends as soon as it has undone its changes. A fault that has
    /// not begun yet will not be injected.
    pub fn end(&self, id: &str) {
        let mut state = self.context.state.lock();
        state.early_ends.as_mut().expect("the injector is open").ids.insert(id.to_owned());
    }

    /// Tells all faults to end. No further fault begins.
    pub fn end_all(&self) {
        self.context.state.lock().early_ends.as_mut().expect("the injector is open").all = true;
    }

    /// Starts a task for each fault, but only once the fault's time has come. The faults of one entry that wait for a
    /// trigger share one task. Because no task starts early, a fault changes nothing before its time, not even the
    /// order in which other tasks run.
    async fn inject_all(self, faults: Vec<PlannedFault>) {
        let mut triggered: BTreeMap<String, Vec<PlannedFault>> = BTreeMap::new();
        for planned in faults.iter().filter(|planned| matches!(planned.start, Start::When { .. })) {
            triggered.entry(planned.id.name.clone()).or_default().push(planned.clone());
        }
        for planned in faults {
            self.context.time.sleep_until(planned.start.earliest()).await;
            let injector = self.clone();
            match planned.start {
                Start::At(start) => {
                    executor::spawn(async move { injector.inject_in_time(&planned, start).await });
                }
                Start::When { .. } => {
                    let Some(all) = triggered.remove(&planned.id.name) else { continue };
                    executor::spawn(async move { injector.inject_each_when_triggered(all, None).await });
                }
            }
        }
    }

    /// Injects the faults of another schedule, one after another. A fault that cannot be injected at its time is tried
    /// again until [`PATIENCE`] has passed. The future ends when the last one is over.
    pub fn inject_also(&self, schedule: Schedule) -> impl Future<Output = ()> + use<> {
        let (injector, mut faults) = (self.clone(), schedule.faults);
        for planned in &mut faults {
            planned.id.number = injector.plan(planned);
        }
        async move {
            for planned in faults {
                match planned.start {
                    Start::At(at) => {
                        injector.context.time.sleep_until(at).await;
                        injector.inject_soon(&planned).await;
                    }
                    Start::When { .. } => injector.inject_when_triggered(&planned, None).await,
                }
            }
        }
    }

    /// Cuts these links, each given as (from, to), until [`Injector::reconnect`] is called. If a fault cuts the same
    /// link, the link stays cut until both that fault has ended and `reconnect` has been called.
    pub fn cut(&self, links: &[(IpAddr, IpAddr)]) {
        self.context.cut(links);
    }

    pub fn reconnect(&self, links: &[(IpAddr, IpAddr)]) {
        self.context.reconnect(links);
    }

    /// Counts this fault as planned. Returns how many faults with its name have been planned so far, including this
    /// one.
    fn plan(&self, planned: &PlannedFault) -> u64 {
        let (name, kind) = (planned.id.name.clone(), planned.fault.kind().to_owned());
        let mut all = self.fault_stats.lock();
        let stats = all.entry(name.clone()).or_insert(FaultStats { name, kind, ..FaultStats::default() });
        stats.planned += 1;
        stats.planned
    }

    /// Waits until every fault has ended, and undoes whatever effects of the faults remain. From then on no process may
    /// end by itself.
    ///
    /// Returns the machines that should run a member but do not, or that run one but should not. If the scenario
    /// expects that members refuse to start for good, the membership cannot be restored, and the result is empty.
    pub fn heal(&self) -> LocalBoxFuture<'_, Vec<NodeNumber>> {
        Box::pin(self.undo_faults())
    }

    async fn undo_faults(&self) -> Vec<NodeNumber> {
        let context = &*self.context;
        let Context { cluster, state, .. } = context;
        self.wait_for_end().await;
        cluster.net.remove_faults();
        for number in cluster.numbers() {
            let machine = &cluster.node(number).machine;
            machine.disk.remove_faults();
            machine.clock.remove_faults();
        }
        context.wait_for_detection().await;
        for number in cluster.numbers() {
            let is_usable = !state.lock().unusable.contains(&number);
            if is_usable && (self.membership_order.is_none() || context.is_member(number)) {
                cluster.restart_exited(number);
                cluster.restart(number);
            }
        }
        if self.membership_order.is_some() {
            context.recorder.record(Event::OperatorLists);
        }
        if let Some(order) = self.membership_order.filter(|_| state.lock().early_ends.is_some()) {
            context.remove_strangers(order).await;
        }
        let incomplete = match self.membership_order {
            Some(order) if self.expected_outcome != ExpectedOutcome::Refuses => context.restore_membership(order).await,
            _ => Vec::new(),
        };
        cluster.numbers().for_each(|number| cluster.forbid_exits(number));
        context.record_healthy();
        self.record_links_once_disks_are_idle();
        incomplete
    }

    /// A node does not count as linked while a slow fsync outlasts the faults. This records the end of that time.
    fn record_links_once_disks_are_idle(&self) {
        let context = self.context.clone();
        let idle_at = context.cluster.numbers().map(|number| context.disk(number).idle_at()).max().unwrap_or_default();
        if idle_at > context.time.now() + context.election {
            executor::spawn(async move {
                context.time.sleep_until(idle_at).await;
                context.record_links();
            });
        }
    }

    /// Injects the permanent faults (see [`Schedule::lasting`]). They stay active until `end`, the end of the run.
    pub fn inject_lasting(&self, end: Duration) {
        let now = self.context.time.now();
        for planned in self.lasting.iter().filter(|planned| now < planned.dropped_at) {
            let targets = self.choose(planned);
            if self.obstacle(planned, &targets).is_none() {
                let (injector, planned, name) = (self.clone(), planned.clone(), self.begin(planned, &targets));
                executor::spawn(async move { injector.inject_until(&planned, &targets, &name, end).await });
            }
        }
    }

    /// Waits until every fault has ended.
    pub(crate) async fn wait_for_end(&self) {
        while !self.context.state.lock().active.is_empty() {
            self.context.sleep(Duration::from_millis(10)).await;
        }
    }

    async fn inject_in_time(&self, planned: &PlannedFault, start: Duration) {
        let end = (start + planned.lasts).min(self.context.end);
        if let Some(targets) = self.wait_for_target(planned, end).await {
            self.inject(planned, &targets, end).await;
        }
    }

    /// Injects the fault as soon as possible. Its planned duration counts from the moment at which it is injected.
    async fn inject_soon(&self, planned: &PlannedFault) {
        let time = &self.context.time;
        if let Some(targets) = self.wait_for_target(planned, time.now() + PATIENCE).await {
            self.inject(planned, &targets, time.now() + planned.lasts).await;
        }
    }

    /// Retries until the fault can be injected, and returns its targets. Returns `None` if that is not possible by
    /// `until`.
    async fn wait_for_target(&self, planned: &PlannedFault, until: Duration) -> Option<Chosen> {
        let time = &self.context.time;
        loop {
            if time.now() >= planned.dropped_at {
                return None;
            }
            let targets = self.choose(planned);
            let Some(obstacle) = self.obstacle(planned, &targets) else { return Some(targets) };
            let next = time.now() + RETRY;
            if next >= until {
                self.give_up(planned, obstacle);
                return None;
            }
            time.sleep_until(next).await;
        }
    }

    /// Injects the faults of one entry, one after another. `cued` already waits for the cue of the first one.
    async fn inject_each_when_triggered(&self, faults: Vec<PlannedFault>, mut cued: Option<Cued<'static>>) {
        for planned in faults {
            self.inject_when_triggered(&planned, cued.take()).await;
        }
    }

    /// Injects the fault at the moment of its cue. If the fault cannot be injected at that moment, it waits until the
    /// cue comes again.
    async fn inject_when_triggered(&self, planned: &PlannedFault, mut cued: Option<Cued<'static>>) {
        let Start::When { ref cue, from, until } = planned.start else { unreachable!("it has a time") };
        let time = &self.context.time;
        let mut obstacle = None;
        time.sleep_until(from).await;
        loop {
            let left = until.saturating_sub(time.now());
            let cued: Cued<'_> = cued.take().unwrap_or_else(|| Box::pin(self.wait_for_cue(planned, cue)));
            let Some(Some(targets)) = executor::timeout(left, cued).await else {
                return self.give_up(planned, obstacle.unwrap_or_else(|| self.why_never_cued(planned, cue)));
            };
            if time.now() >= planned.dropped_at {
                return;
            }
            let is_down = targets.nodes.iter().any(|target| !self.context.works(*target));
            let down = is_down.then(|| "its target was down".to_owned());
            match down.or_else(|| self.obstacle(planned, &targets)) {
                Some(found) => obstacle = Some(found),
                None => {
                    let end = (time.now() + planned.lasts).min(self.context.end);
                    return self.inject(planned, &targets, end).await;
                }
            }
        }
    }

    async fn inject(&self, planned: &PlannedFault, targets: &Chosen, end: Duration) {
        let name = self.begin(planned, targets);
        self.inject_until(planned, targets, &name, end).await;
    }

    /// Injects a fault whose start has already been recorded, keeps it active until `end`, and then records its
    /// effects.
    async fn inject_until(&self, planned: &PlannedFault, chosen: &Chosen, name: &Text, end: Duration) {
        let targets = &chosen.nodes;
        let (order, seed, dropped_at) = (planned.order, planned.seed, planned.dropped_at);
        let id = &planned.id.to_string();
        let program = chosen.calls_of.as_deref();
        let inject = async |guest| {
            let context = &self.context;
            planned
                .fault
                .inject(&Injection { context, id, targets, guest, program, end, dropped_at, order, seed })
                .await
        };
        let effects = match &chosen.guests[..] {
            [] => inject(None).await,
            guests => join_all(guests.iter().map(|guest| inject(Some(&**guest)))).await.into_iter().sum(),
        };
        self.finish(planned, targets, name, effects);
    }

    /// Records why a fault could not be injected before its time was over.
    fn give_up(&self, planned: &PlannedFault, obstacle: String) {
        self.count(planned, |stats| *stats.obstacles.entry(obstacle).or_default() += 1);
    }

    /// Counts and records the fault. Returns its name in the history.
    fn begin(&self, planned: &PlannedFault, Chosen { nodes: targets, guests, calls_of }: &Chosen) -> Text {
        let programs: Vec<_> = guests.iter().map(|guest| guest.name()).chain(calls_of.as_deref()).collect();
        let name: Text = if programs.is_empty() { name(planned, targets) } else { name(planned, &programs) }.into();
        let properties = planned.properties();
        let mut state = self.context.state.lock();
        state.active.insert(name.clone());
        let began_at = self.context.time.now();
        let injected = Injected { name: name.clone(), targets: targets.to_vec(), began_at, ended: None };
        state.injected.insert(planned.id.to_string(), injected);
        if properties.moves_members {
            state.moving.extend(targets);
        }
        if properties.disables_target {
            targets.iter().for_each(|target| change_count(&mut state.disabled, *target, 1));
        }
        self.affect(planned, targets, &mut state, 1);
        drop(state);
        self.count(planned, |stats| stats.injected += 1);
        self.context.recorder.record(Event::Fault {
            fault: name.clone(),
            on: true,
            is_harmless: properties.is_harmless,
        });
        self.context.record_healthy();
        name
    }

    /// Updates the counts in `state` that track what the active faults affect. `change` is 1 when the fault begins, and
    /// -1 when it ends.
    fn affect(&self, planned: &PlannedFault, targets: &[NodeNumber], state: &mut State, change: i32) {
        let properties = planned.properties();
        if properties.is_harmless {
            return;
        }
        if properties.reconfigures {
            state.reconfigurations = state.reconfigurations.saturating_add_signed(change);
            return;
        }
        match planned.fault.cut().filter(|cut| !cut.links.clients() && planned.fault.is_steady()) {
            Some(cut) => {
                let nodes = self.context.cluster.nodes.len();
                let links = cut.between_nodes(targets, nodes, planned.order);
                links.into_iter().for_each(|link| change_count(&mut state.divided, link, change));
            }
            None => targets.iter().for_each(|target| change_count(&mut state.affected, *target, change)),
        }
    }

    fn finish(&self, planned: &PlannedFault, targets: &[NodeNumber], name: &Text, effects: u64) {
        let properties = planned.properties();
        let mut state = self.context.state.lock();
        state.active.remove(name);
        if let Some(injected) = state.injected.get_mut(&planned.id.to_string()) {
            injected.ended = Some((self.context.time.now(), effects));
        }
        if properties.moves_members {
            state.moving.retain(|number| !targets.contains(number));
        }
        if properties.disables_target {
            targets.iter().for_each(|target| change_count(&mut state.disabled, *target, -1));
        }
        self.affect(planned, targets, &mut state, -1);
        drop(state);
        self.count(planned, |stats| {
            stats.effective += u64::from(effects > 0);
            stats.effects += effects;
        });
        // If the scenario expects members to refuse to start, destroyed data is never restored. In that scenario, a
        // fault that destroys data therefore gets no end event.
        if self.expected_outcome != ExpectedOutcome::Refuses || !properties.may_destroy_data {
            self.context.recorder.record(Event::Fault {
                fault: name.clone(),
                on: false,
                is_harmless: properties.is_harmless,
            });
        }
        self.context.record_healthy();
    }

    fn count(&self, planned: &PlannedFault, count: impl FnOnce(&mut FaultStats)) {
        count(self.fault_stats.lock().get_mut(&planned.id.name).expect("every planned fault is counted"));
    }
}

pub fn count_planned(schedule: &Schedule) -> BTreeMap<String, FaultStats> {
    let mut all = BTreeMap::new();
    for planned in schedule.faults.iter().chain(&schedule.lasting) {
        let (name, kind) = (planned.id.name.clone(), planned.fault.kind().to_owned());
        let none = FaultStats { name: name.clone(), kind, ..FaultStats::default() };
        all.entry(name).or_insert(none).planned += 1;
    }
    all
}

/// The fault's name in the history, such as `power_loss/3 on n2 (torn = true)`. If the entry's name differs from its
/// kind, both appear: `f2/3 power_loss on n2 (torn = true)`.
pub fn name(planned: &PlannedFault, targets: &[impl ToString]) -> String {
    let targets: Vec<_> = targets.iter().map(ToString::to_string).collect();
    let details = planned.fault.details();
    let details = if details.is_empty() { details } else { format!(" ({details})") };
    let kind = planned.fault.kind();
    let kind = if planned.id.name == kind { String::new() } else { format!(" {kind}") };
    format!("{}{kind} on {}{details}", planned.id, targets.join(" "))
}
