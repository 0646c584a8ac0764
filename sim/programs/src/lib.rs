//! A user's programs, which run beside the members: their machines, their requests to the cluster, and their checks.
//!
//! A *guest* is an unchanged binary that `detcd-guest` runs. The services of `detcd-test` are closures, which share the
//! [`calls`] and the [`checks`] with guests.
//!
//! - `guest/` is a machine with a guest: it starts, ends and restarts the process. `host/` gives it clocks and
//!   sockets, and `disk.rs` lets faults hit its files. `leaders.rs` tells which machine leads, and
//!   `startup.rs` which ones are ready.
//! - `calls/` records the calls of programs and lets faults hit them. `store/` records what the calls change.
//! - `checks/` judges the programs while they run, and `oracle/` judges them by the history of the run.
//! - `search/` chooses the faults for a scenario that leaves them to the simulator.
//! - `kubernetes/` starts a control plane, and runs its pods.
//! - `log.rs` records what programs do, and why they end the run.
//!
//! `detcd-sim-core` reads the programs of a scenario, and its faults reach them through the traits of
//! [`detcd_sim_core::faults::programs`].
pub mod calls;
pub mod checks;
mod disk;
mod guest;
mod host;
mod kubernetes;
mod leaders;
mod log;
pub mod oracle;
pub mod search;
mod startup;
mod store;

use std::{
    net::{IpAddr, Ipv4Addr},
    path::Path,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use detcd_guest::{Disk, FileSystem, HostFiles, Installation};
use detcd_history::NodeNumber;
use detcd_kubernetes::{Balancer, Cache, Services, domains_of, launch};
use detcd_oracle::checkers::Verdict;
use detcd_sim_core::{
    faults::programs::{ProgramCalls, ProgramMachine, ProgramMachines},
    monitor::watchdog::Abort,
    scenario::programs::{PROGRAMS_MAX, Pattern, ProgramList, ProgramOptions, is_host_name},
};
use detcd_world::{
    addresses::{client_ip, client_url, node_ip},
    clock::{SimClock, drift},
    executor::{self, SimTime},
    net::SimNet,
    seed::Seed,
};
use futures::future::select;
use parking_lot::Mutex;

use self::{
    calls::{Caller, Calls, Interceptor},
    checks::{Checks, output::Reader},
    disk::GuestDisk,
    guest::{Launch, Setup},
    host::{Hosts, Naming},
    kubernetes::Images,
    leaders::Leaders,
    startup::Startup,
};
pub use self::{
    checks::{
        comparison::{Comparison, INPUT_LOST},
        output::is_panic,
    },
    guest::{Cores, Debugging, Guest, cache},
    log::{Log, Stop},
    oracle::MARK,
    store::StoreLog,
};
use crate::oracle::{HISTORY, check_printed_history};

/// The name of the report row that says whether the programs could be run, and whether they exited only in allowed
/// ways.
pub const PROGRAMS: &str = "programs";
/// The name of the row of a run in which nothing was checked.
const NO_CHECKS: &str = "checks";

/// The programs of one run. Clones share their state.
#[derive(Clone)]
pub struct Programs(Arc<Shared>);

struct Shared {
    net: SimNet,
    seed: Seed,
    settings: Settings,
    log: Log,
    checks: Checks,
    reader: Arc<Reader>,
    hosts: Hosts,
    leaders: Leaders,
    startup: Startup,
    store: StoreLog,
    interceptor: Interceptor,
    balancer: Balancer,
    /// The objects of Kubernetes.
    objects: Cache,
    images: Images,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    guests: Vec<Guest>,
    /// The same machines, as faults see them.
    targets: ProgramMachines,
    /// The number of machine addresses that have been allocated.
    machines: u64,
    /// The report row of the comparison, once the run is over.
    compared: Option<(&'static str, Verdict)>,
}

pub struct Settings {
    /// The number of members at the start.
    pub members: usize,
    /// The wall-clock time of guests at the start of the run, as the time since the Unix epoch.
    pub wall: Duration,
    pub drift_ppm_max: u32,
    pub patterns: Vec<Pattern>,
    pub claims: detcd_linearizability::Claims,
    pub comparison: Option<Comparison>,
    pub file_system: FileSystem,
    /// Whether a search makes this run to learn its places.
    pub is_survey: bool,
    pub debugging: Debugging,
    pub has_kubernetes: bool,
    /// The programs that run in pods.
    pub pod_programs: Vec<ProgramOptions>,
}

/// Ends all guests and frees their disks when it is dropped, even during a panic.
pub struct Cleanup(Programs);

impl Programs {
    pub fn new(net: SimNet, store: StoreLog, seed: Seed, settings: Settings) -> (Programs, Cleanup) {
        let log = store.log().clone();
        let checks = Checks::new(log.clone());
        let member = |number| (NodeNumber(number).to_string(), version_4(node_ip(number)));
        let hosts: Hosts = Arc::new(Mutex::new((1..=settings.members).map(member).collect()));
        let leaders = Leaders::new(hosts.clone(), log.clone());
        let reader = Arc::new(Reader::new(settings.patterns.clone(), checks.clone(), leaders.clone(), log.clone()));
        let programs = Programs(Arc::new(Shared {
            net,
            seed,
            images: Images::new(settings.pod_programs.clone()),
            objects: Cache::default(),
            settings,
            startup: Startup::new(log.clone()),
            log,
            checks,
            reader,
            hosts,
            leaders,
            store,
            interceptor: Interceptor::default(),
            balancer: Balancer::default(),
            state: Mutex::default(),
        }));
        (programs.clone(), Cleanup(programs))
    }

    pub fn log(&self) -> &Log {
        &self.0.log
    }

    pub fn checks(&self) -> &Checks {
        &self.0.checks
    }

    /// The calls of all programs, for faults to hit.
    pub fn interceptor(&self) -> Arc<dyn ProgramCalls> {
        Arc::new(self.0.interceptor.clone())
    }

    /// The machines that run guests, for faults to hit.
    pub fn machines(&self) -> ProgramMachines {
        self.0.state.lock().targets.clone()
    }

    /// Returns the recorder for the calls of a machine.
    pub fn calls(&self, caller: Caller) -> Calls {
        Calls::new(caller, self.0.log.clone(), self.0.store.clone(), self.0.interceptor.clone())
    }

    fn guests(&self) -> Vec<Guest> {
        self.0.state.lock().guests.clone()
    }

    /// Allocates the address of another machine. `None` if there are too many.
    pub fn next_address(&self) -> Option<IpAddr> {
        let mut state = self.0.state.lock();
        state.machines += 1;
        (state.machines <= PROGRAMS_MAX).then(|| client_ip(state.machines - 1))
    }

    /// Gives each program its machines, and starts it at its time. Relative paths are resolved against `folder`.
    pub fn start_all(&self, programs: &[ProgramOptions], folder: &Path) {
        for options in programs {
            self.0.leaders.add(options);
            if options.for_image.is_some() {
                continue; // The kubelet starts this program when a pod has its image.
            }
            for number in 1..=options.count {
                let address = self.next_address().expect("a scenario has no more programs than there are addresses");
                let guest = self.add(options, number, address, folder);
                let start_ms = options.start_ms.draw(self.0.seed.child("start of guest", guest.number()));
                guest.start_at(Duration::from_millis(start_ms as u64));
            }
        }
    }

    /// Waits until the programs are ready for the faults. If that takes too long, the run ends.
    pub async fn set_up(&self, list: &ProgramList) {
        let Shared { startup, log, .. } = &*self.0;
        let ready = pin!(startup.end());
        let stopped = pin!(log.stopped());
        select(select(ready, stopped), pin!(executor::sleep(Duration::from_millis(list.setup_ms)))).await;
        if let Some(obstacle) = startup.obstacle() {
            let why = format!("the programs were not ready within setup_ms = {}: {obstacle}", list.setup_ms);
            log.give_up(why + &self.last_note_of_kubelet() + &self.hint_at_pods());
        }
    }

    /// Makes other programs and the faults wait for these programs. Call this before any program starts.
    pub fn expect_ready(&self, list: &ProgramList) {
        list.awaited().for_each(|program| self.0.startup.expect(program));
        if list.has_setup_steps() {
            self.0.startup.expect_steps();
        }
    }

    /// Makes the machine for this instance of a program. If that fails, the run ends.
    pub fn add(&self, options: &ProgramOptions, instance: u64, address: IpAddr, folder: &Path) -> Guest {
        let Shared { seed, settings, hosts, .. } = &*self.0;
        let mut options = options.clone();
        if settings.has_kubernetes && !options.is_infrastructure {
            options.texts.extend(launch::client_files());
            options.env.entry("KUBECONFIG".into()).or_insert(launch::KUBECONFIG.into());
        }
        let name = options.instance(instance);
        let urls: Vec<_> = (1..=settings.members).map(|number| client_url(NodeNumber(number))).collect();
        let command = options.command(instance, address, &urls.join(","), folder);
        let seed = seed.child(&format!("guest {name}"), 0);
        let disk = options.installation(instance, folder).and_then(|installation| {
            Disk::new(&self.with_run_settings(installation, seed), self.record_host_files(&options, folder))
                .map_err(|error| format!("its files cannot be copied: {error}"))
        });
        let host = (name.clone(), version_4(address));
        // A cluster member that runs as a guest is already in `hosts`.
        if is_host_name(&name) && !hosts.lock().contains(&host) {
            hosts.lock().push(host);
        }
        let aliases = options.aliases.iter().filter(|_| instance == 1);
        hosts.lock().extend(aliases.map(|alias| (alias.clone(), version_4(address))));
        let setup = self.describe_next_machine(&options, &name, version_4(address), seed);
        self.register(setup, command.and_then(|command| Ok((Some(command), disk?))))
    }

    /// Gives an installation the settings of the run. `seed` is that of its machine.
    fn with_run_settings(&self, installation: Installation, seed: Seed) -> Installation {
        let Settings { wall, file_system, .. } = self.0.settings;
        Installation { wall, file_system, seed: seed.child("disk", 0).0, ..installation }
    }

    /// Records the host files that decide which program runs. Returns all host files on which the run depends.
    fn record_host_files(&self, options: &ProgramOptions, folder: &Path) -> HostFiles {
        let host_files = self.0.log.recorder().with(|record| record.host_files.clone());
        options.candidates(folder).iter().for_each(|path| host_files.add(path));
        host_files
    }

    /// Returns the Services of Kubernetes. They route only to pods, so a run without pods has none.
    fn services(&self) -> Option<Services> {
        (!self.0.images.is_empty()).then(|| Services(self.0.objects.clone()))
    }

    /// Describes the machine that is registered next.
    fn describe_next_machine(&self, options: &ProgramOptions, name: &str, address: Ipv4Addr, seed: Seed) -> Setup {
        let Shared { net, settings, log, reader, hosts, store, balancer, state, .. } = &*self.0;
        let caller = Caller {
            program: options.name.as_str().into(),
            machine: name.into(),
            retries_per_second_max: options.retries_per_second_max,
        };
        let services = self.services();
        let domains = services.as_ref().map(|_| domains_of("default")).unwrap_or_default();
        Setup {
            calls: self.calls(caller),
            store: store.clone(),
            balancer: balancer.clone(),
            disk: GuestDisk::new(name.into(), log.clone(), settings.is_survey && options.for_image.is_none()),
            leaders: self.0.leaders.clone(),
            startup: self.0.startup.clone(),
            debugging: settings.debugging.clone(),
            clock: SimClock::new(SimTime::current(), settings.wall, drift(seed, settings.drift_ppm_max)),
            name: name.into(),
            number: state.lock().guests.len() as u64,
            address,
            hosts: hosts.clone(),
            naming: Naming { hostname: name.into(), domains, aliases: Vec::new(), services },
            options: options.clone(),
            seed,
            net: net.clone(),
            log: log.clone(),
            reader: reader.clone(),
        }
    }

    fn register(&self, setup: Setup, launch: Launch) -> Guest {
        let guest = Guest::new(setup, launch);
        let mut state = self.0.state.lock();
        state.guests.push(guest.clone());
        state.targets.add(Arc::new(guest.clone()));
        guest
    }

    /// Whether the programs have done their work, and every check has been evaluated and holds. This changes nothing in
    /// the run.
    pub fn have_nothing_pending(&self) -> bool {
        let Shared { settings, reader, log, .. } = &*self.0;
        let holds = |(name, verdict): &(_, Verdict)| {
            matches!(verdict, Verdict::Holds { .. }) || (*name == NO_CHECKS && settings.comparison.is_some())
        };
        if self.guests().iter().any(Guest::is_pending) || !reader.has_all_lines() {
            return false;
        }
        let verdicts = self.verdicts();
        // Only a comparison or a history shows that the programs have looked at their data since the faults.
        let has_evidence = match &settings.comparison {
            Some(comparison) => comparison.has_same_keys(log),
            None => verdicts.iter().any(|(name, _)| *name == HISTORY),
        };
        has_evidence && verdicts.iter().all(holds)
    }

    /// Whether the programs work as they do without faults. `has_had_its_time` says that the recovery phase has lasted
    /// as long as the scenario says. Before that, only a comparison can tell.
    pub fn have_recovered(&self, has_had_its_time: bool) -> bool {
        let comparison = self.0.settings.comparison.as_ref();
        comparison.map_or(has_had_its_time, |comparison| comparison.has_recovered(&self.0.log, has_had_its_time))
    }

    /// Called when the run is over. Evaluates the checks that are about its end, and then kills the guests. This must
    /// happen before the members stop, so that no guest complains that the members are gone.
    pub fn finish(&self) {
        self.guests().iter().for_each(Guest::expect_done);
        self.0.reader.expect_printed();
        self.0.store.finish();
        let comparison = self.0.settings.comparison.as_ref().filter(|_| self.0.log.stop().is_none());
        self.0.state.lock().compared = comparison.map(|comparison| comparison.finish(&self.0.log));
        self.guests().iter().for_each(Guest::abandon);
    }

    /// Returns the failure that has ended the run, if there is one.
    pub fn failure(&self) -> Option<Abort> {
        let Stop::Failed(mut failure) = self.0.log.stop()? else { return None };
        let comparison = self.0.settings.comparison.as_ref();
        failure.text.extend(comparison.and_then(|comparison| comparison.first_difference(&self.0.log, &failure.text)));
        failure.text.extend(comparison.and_then(|comparison| comparison.new_errors(&self.0.log)));
        failure.text += &self.hint_at_pods();
        Some(failure)
    }

    /// Returns the verdicts of the checks, as rows of a report. If the run has ended early as undecided, the only row
    /// gives the reason. If it has ended early with a failure, there are no rows.
    pub fn verdicts(&self) -> Vec<(&'static str, Verdict)> {
        match self.0.log.stop() {
            Some(Stop::Undecided(why)) => return vec![(PROGRAMS, Verdict::Undecided { why })],
            Some(Stop::Failed(_)) => return Vec::new(),
            None => {}
        }
        let mut rows = self.0.checks.verdicts(|kind, name| self.0.reader.why_idle(kind, name));
        rows.extend(self.0.reader.verdicts().chain(self.0.store.verdict()).chain(self.0.state.lock().compared.clone()));
        // A store may refuse files with flipped bits.
        let is_damaged = self.guests().iter().any(Guest::is_damaged);
        let printed = self.0.log.recorder().with(|record| {
            let excuse = |why: &str| if is_damaged { Some(why.to_owned()) } else { record.guest_calls.excuse(why) };
            check_printed_history(&record.history, self.0.settings.claims, excuse)
        });
        rows.extend(printed.map(|verdict| (HISTORY, verdict)));
        let exits = self.guests().iter().map(Guest::checked_exits).sum();
        rows.extend((exits > 0).then_some(("exits", Verdict::Holds { checked: exits, undecided: 0 })));
        if let Some(why) = self.0.images.untested() {
            rows.push((PROGRAMS, Verdict::Undecided { why }));
        } else if rows.is_empty() {
            let why = "no check ran. Let a program print a line such as `@detcd enter NAME` or `@detcd {\"call\":...}`, \
                       give the scenario `[[checks]]` or `[compare]`, or let a program end with on_exit = 'done'";
            rows.push((NO_CHECKS, Verdict::Undecided { why: why.into() }));
        } else if let Some(guest) = self.guests().into_iter().find(Guest::is_in_crash_loop) {
            let why =
                format!("{} has failed within a second of each of its starts, so it was not tested", guest.name());
            rows.push((PROGRAMS, Verdict::Undecided { why }));
        }
        rows
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        let State { guests, .. } = std::mem::take(&mut *self.0.0.state.lock());
        guests.iter().for_each(Guest::abandon);
    }
}

fn version_4(address: IpAddr) -> Ipv4Addr {
    let IpAddr::V4(address) = address else { unreachable!("all addresses are of version 4") };
    address
}
