//! An operator practises for the day on which the quorum is lost: a copy of one member's disk is started alone, with
//! `--force-new-cluster`.
//!
//! The first start has no trouble, and the checker `copies` compares what it serves with the model. Each round then begins with
//! the same copy, and must serve the same in the end. Only damaged files may be refused.
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use detcd_core::{
    event::NodeEvent,
    format::{bbolt::CHECKSUM_PLACE, snap},
    limits::Limits,
    state_machine::v2store,
    types::Index,
};
use detcd_node::{
    config::{ClusterState, Config, InitialMember},
    runtime::host::Memory,
};
use tonic::async_trait;

use super::{
    HARMLESS,
    damage::{self, DB, SNAPSHOTS},
    drill::{self, PATIENCE},
    exchange::{Exchange, hex},
    large_files, odd_requests,
};
use crate::{
    describe,
    faults::{Fault, FaultFields, Injection, Properties},
    fields::Span,
    history::{Body, Event, Maintenance, Request},
    world::{
        addresses::{node_ip, peer_url},
        disk::Image,
        isolated::{IsolatedMachine, IsolatedNet},
        seed::Draw,
    },
};

/// One of so many rounds is with large files.
const LARGE_ROUNDS: u64 = 30;

/// How a member may refuse damaged files.
const REFUSALS: [&str; 3] = ["refuses: …nothing was changed…", "refuses: cannot read …", "refuses: …has run before…"];

/// What is wrong with the flags, how to make it so, and what the member must say.
type Mistake = (&'static str, fn(&mut Config), &'static str);

const MISTAKES: [Mistake; 9] = [
    ("another --wal-dir", |config| config.wal_dir = Some("/other".into()), "…has run before, but /other has no log…"),
    ("one port twice", |config| config.listen_metrics_urls = config.listen_client_urls.clone(), "…free the port…"),
    (
        "the port of peers for HTTP",
        |config| config.listen_client_http_urls = config.listen_peer_urls.clone(),
        "…free the port…",
    ),
    ("a URL without a port", |config| config.listen_client_urls = vec!["http://nowhere".into()], "…give an address…"),
    ("a URL without a scheme", |config| config.listen_client_http_urls = vec!["nowhere:1".into()], "…give an address…"),
    ("no data, and another name", |config| begin_anew(config, ClusterState::New, "other"), "…has no member…"),
    ("no data, and another URL", |config| begin_anew(config, ClusterState::New, "copy"), "…has no member…"),
    ("no data, and no other member", join_nothing, "…lists no other…"),
    (
        "no data, and a silent cluster",
        |config| begin_anew(config, ClusterState::Existing, "other"),
        "…no success within…",
    ),
];

fn begin_anew(config: &mut Config, state: ClusterState, listed: &str) {
    config.data_dir = "/other".into();
    config.initial_cluster_state = state;
    config.initial_cluster =
        vec![InitialMember { name: listed.into(), peer_urls: vec!["http://10.0.0.99:2380".into()] }];
    config.limits.peer_connect_timeout_ms = 1;
}

fn join_nothing(config: &mut Config) {
    begin_anew(config, ClusterState::Existing, "copy");
    config.initial_cluster[0].peer_urls = config.advertise_peer_urls.clone();
}

#[derive(Debug, Clone)]
pub struct RecoveryDrill {
    pub rounds: Span,
}

struct Drill<'a> {
    injection: &'a Injection<'a>,
    net: IsolatedNet,
    machine: IsolatedMachine,
    config: Config,
    image: Image,
    member: u64,
    /// The last entry in the copy's `db`.
    applied: u64,
}

#[async_trait]
impl Fault for RecoveryDrill {
    fn kind(&self) -> &'static str {
        "recovery_drill"
    }

    fn description(&self) -> &'static str {
        "a copy of the disk is started as a new cluster elsewhere, again and again: with power losses, disk errors, damaged files \
         and wrong flags"
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.span("rounds", "how often at most the copy is started with trouble", 1..=10_000, &mut self.rounds);
    }

    fn properties(&self) -> Properties {
        HARMLESS
    }

    /// Returns how often the copy was started.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        if injection.context.may_have_other_data(injection.target()) {
            return 0;
        }
        let mut drill = Drill::new(injection);
        let Some(right) = drill.start_without_trouble().await else { return 0 };
        let mut rounds = 0;
        while rounds < self.rounds.number() as u64 && !injection.time_left().is_zero() {
            rounds += 1;
            let seed = injection.seed.child("round", rounds);
            match seed.child("large", 0).draws().below(LARGE_ROUNDS) {
                0 => large_files::run(injection, seed).await,
                _ => drill.round(&right, &mut seed.draws()).await,
            }
        }
        1 + rounds
    }
}

impl<'a> Drill<'a> {
    fn new(injection: &'a Injection<'a>) -> Drill<'a> {
        let target = injection.target();
        let net = IsolatedNet::new(injection.seed.child("isolated", 0));
        let machine = net.machine(target, node_ip(target.0));
        // The shortest time to live of a lease follows from these.
        let Config { heartbeat_ms, election_ms, .. } = injection.context.cluster.config(target);
        let config = drill::config("copy", node_ip(target.0), &peer_url(target));
        let config = Config { force_new_cluster: true, heartbeat_ms, election_ms, ..config };
        let image = injection.context.disk(target).image();
        Drill { injection, net, machine, config, image, member: injection.context.cluster.member(target), applied: 0 }
    }

    /// Returns what the copy serves. `None` if its log does not make it a member yet, or not any more.
    async fn start_without_trouble(&mut self) -> Option<String> {
        self.put_copy_back();
        if damage::list(self.machine.disk(), damage::LOG).await.is_empty() {
            return None;
        }
        let cluster = self.injection.context.recorder.members();
        let is_member = cluster.voters.contains(&self.member) || cluster.learners.contains(&self.member);
        self.machine.start(&self.without_force());
        let recovered = drill::wait_until_recovered(&self.machine).await;
        // A new member with an empty log asks its peers first.
        let got = recovered.as_ref().err().map_or("starts", String::as_str);
        self.record("without trouble", &["starts", "refuses: cannot join the cluster…"], got);
        let NodeEvent::Recovered { commit, last, entries, applied, members, .. } = recovered.ok()? else { return None };
        let knows_itself = members.voters.iter().chain(&members.learners).any(|id| id.0 == self.member);
        let is_initial = self.injection.context.cluster.has_initial_flags(self.injection.target());
        let must_serve = is_member && (knows_itself || is_initial);
        self.applied = applied.0;
        self.put_copy_back();
        let served = self.serve().await;
        let (members, backup) = match served {
            Ok(served) => served,
            Err(error) => {
                self.record(
                    "without trouble",
                    &[if must_serve { "serves" } else { "refuses: …removed member…" }],
                    &error,
                );
                return None;
            }
        };
        let alone = Body::Members { voters: vec![self.member], learners: Vec::new() };
        self.record("without trouble", &[describe::body(&alone)], &describe::body(&members));
        let right = text(&members, &backup);
        let term = entries.last().map(|(term, _)| term.0);
        let node = self.injection.target();
        self.injection.context.recorder.record(Event::Copied { node, commit: commit.0, last: last.0, term, backup });
        Some(right)
    }

    async fn round(&mut self, right: &str, draw: &mut Draw) {
        self.put_copy_back();
        let mut expected = vec![right];
        let mut trouble = if draw.chance(20) { self.go_back_to_format_1().await } else { String::new() };
        match draw.below(22) {
            0 => return self.run_short(draw).await,
            1 | 2 => return self.write(draw.one_of(&odd_requests::for_copies())).await,
            3 => return self.create_cluster(draw).await,
            4 => trouble += self.start_with_mistake(draw.one_of(&MISTAKES)).await,
            5..12 => trouble += &drill::disturb(&mut self.machine, &self.config, draw).await,
            12 | 13 => trouble += self.stop_and_look().await,
            _ => {
                trouble += &damage::anything(self.machine.disk(), draw).await;
                expected.extend(REFUSALS);
            }
        }
        let before = damage::fingerprint(self.machine.disk()).await;
        let got = text_of(self.serve().await);
        self.record(&trouble, &expected, &drill::with_changes(&self.machine, before, got).await);
    }

    fn without_force(&self) -> Config {
        // A copy with the order for a repair first tries its peers, one after the other. None of them is in this network.
        let limits = Limits { peer_connect_timeout_ms: 1, ..self.config.limits };
        Config { force_new_cluster: false, limits, ..self.config.clone() }
    }

    fn put_copy_back(&mut self) {
        self.machine.kill();
        self.machine.disk().restore(&self.image);
    }

    /// Starts the member, and returns its members and its backup.
    async fn serve(&mut self) -> Result<(Body, Body), String> {
        self.serve_with(&self.config.clone()).await
    }

    async fn serve_with(&mut self, config: &Config) -> Result<(Body, Body), String> {
        self.machine.start(config);
        drill::wait_until_serving(&self.machine).await?;
        self.served().await
    }

    async fn served(&self) -> Result<(Body, Body), String> {
        Ok((self.ask(Maintenance::Members { linearizable: true }).await?, self.ask(Maintenance::Snapshot).await?))
    }

    async fn start_with_mistake(&mut self, (name, make, error): Mistake) -> &'static str {
        let mut config = self.config.clone();
        make(&mut config);
        self.machine.start(&config);
        let got = drill::wait_until_serving(&self.machine).await.err();
        self.record(name, &[format!("refuses: {error}")], got.as_deref().unwrap_or("serves"));
        name
    }

    /// A member that stops leaves what etcd needs to go on, and nothing else. Its `db` then gets the name that a snapshot from a
    /// leader has if a crash follows the log's record of it. The next start must complete the installation.
    async fn stop_and_look(&mut self) -> &'static str {
        let old = damage::list(self.machine.disk(), SNAPSHOTS).await;
        if self.serve().await.is_err() {
            return "a second start";
        }
        drill::stop(&mut self.machine).await;
        let newest = self.newest_snap(&old).await;
        let expected = format!("voters [{0}], learners [], members [{0}]", self.member);
        self.record("the .snap file after a stop", &[expected], newest.as_ref().map_or_else(|error| error, |it| &it.1));
        let Ok((index, _)) = newest else { return "a stop" };
        let disk = self.machine.disk();
        let db = disk.contents(Path::new(DB)).unwrap_or_default();
        damage::write(disk, &Path::new(SNAPSHOTS).join(snap::db_name(index)), db).await;
        damage::write(disk, &Path::new(SNAPSHOTS).join(snap::db_name(Index(index.0 + 1))), b"unconfirmed".into()).await;
        let _ = disk.remove_file(Path::new(DB));
        let served = self.serve().await;
        let got = served.and(self.newest_snap(&old).await).err();
        self.record("a received snapshot", &["installs it"], got.as_deref().unwrap_or("installs it"));
        "a received snapshot"
    }

    /// The index of the newest `.snap` file, and what it says about the members. Fails if there are files that should be gone. The `old`
    /// ones do not count, because one may be of a snapshot that the member has received and never used.
    async fn newest_snap(&self, old: &[PathBuf]) -> Result<(Index, String), String> {
        let mut files = damage::list(self.machine.disk(), SNAPSHOTS).await;
        // Only the operator removes what an earlier repair has kept.
        files.retain(|path| !(path.ends_with("before-repair.db") && old.contains(path)));
        let position = |path: &Path| snap::parse_name(path.file_name()?.to_str()?);
        let snaps: Vec<_> = files.iter().filter_map(|path| Some((position(path)?, path))).collect();
        let has_only_db = files.len() == snaps.len() + 1 && files.iter().any(|path| path == Path::new(DB));
        let is_tidy = has_only_db && snaps.len() <= self.config.snapshots_kept + 1;
        let newest = snaps.into_iter().filter(|(_, path)| !old.contains(path)).max();
        let (named, path) = newest.filter(|_| is_tidy).ok_or_else(|| format!("leaves {files:?}"))?;
        let bytes = self.machine.disk().contents(path).unwrap_or_default();
        let file = snap::Snapshot::decode(&bytes).map_err(|error| error.to_string())?;
        if (file.term, file.index) != named {
            return Err(format!("{} has index {} of term {}", path.display(), file.index, file.term));
        }
        let described = v2store::read(&file.data).map_err(|error| error.to_string())?.membership;
        let members: Vec<_> = described.members().map(|member| member.id.0).collect();
        let (voters, learners) = (file.conf_state.voters, file.conf_state.learners);
        Ok((file.index, format!("voters {voters:?}, learners {learners:?}, members {members:?}")))
    }

    /// In format 1 the checksum of `db` is in a file beside it.
    async fn go_back_to_format_1(&self) -> String {
        let disk = self.machine.disk();
        let is_received = |path: &Path| path.extension().is_some_and(|extension| extension == "db");
        let has_received = damage::list(disk, SNAPSHOTS).await.iter().any(|path| is_received(path));
        let Some(db) = disk.contents(Path::new(DB)).ok().filter(|_| !has_received) else { return String::new() };
        let beside = format!("{SNAPSHOTS}/{:016x}.db.xxh3", self.applied);
        damage::write(disk, Path::new(&beside), (hex(&db[CHECKSUM_PLACE]) + "\n").into()).await;
        let place = CHECKSUM_PLACE.start as u64..CHECKSUM_PLACE.end as u64;
        disk.zero_range(Path::new(DB), place).expect("it has just been read");
        "files of format 1, and ".to_owned()
    }

    /// The first start of a new member may be disturbed like any other.
    async fn create_cluster(&mut self, draw: &mut Draw) {
        let own = InitialMember { name: self.config.name.clone(), peer_urls: self.config.advertise_peer_urls.clone() };
        let wal_dir = draw.chance(50).then(|| "/log/of/new".into());
        let config = Config { data_dir: "/new".into(), wal_dir, initial_cluster: vec![own], ..self.without_force() };
        let trouble = drill::disturb(&mut self.machine, &config, draw).await;
        let got = text_of(self.serve_with(&config).await);
        self.record(&format!("a new cluster beside it, and {trouble}"), &["serves …a backup of revision 1 …"], &got);
    }

    /// The member must raise the alarm NOSPACE before its disk or its memory is full.
    async fn run_short(&mut self, draw: &mut Draw) {
        if self.serve().await.is_err() {
            return; // the other rounds report that
        }
        let is_memory = draw.chance(50);
        if is_memory {
            self.machine.memory = Some(Memory { used: 90, max: 100, limit: "memory.max".into() });
            self.machine.start(&self.config);
        } else {
            self.machine.disk().set_capacity(Some(self.machine.disk().used() + self.config.segment_bytes / 2));
        }
        self.machine.wait(Duration::from_millis(1_100), |_| false).await;
        let got =
            self.ask(Maintenance::Alarms { kind: None }).await.map_or_else(|error| error, |it| describe::body(&it));
        self.record(
            if is_memory { "little memory" } else { "little space" },
            &[format!("…NOSPACE…{:x}…", self.member)],
            &got,
        );
        self.machine.memory = None;
        self.machine.disk().set_capacity(None);
    }

    /// What the member has acknowledged must be there after a power loss.
    async fn write(&mut self, (exchange, answer): (&Exchange, &str)) {
        if !matches!(self.serve().await, Ok((_, Body::Snapshot { alarms, .. })) if alarms.is_empty()) {
            return;
        }
        let told = exchange.make(&*self.net.client, &self.config.listen_client_urls[0], PATIENCE).await;
        self.record(&exchange.to_string(), &[answer], told.as_ref().map_or("no answer", |told| &told.text));
        let right = text_of(self.served().await);
        self.machine.power_off();
        let got = text_of(self.serve_with(&self.without_force()).await);
        self.record(&format!("{exchange}, and a power loss"), &[right], &got);
    }

    async fn ask(&self, request: Maintenance) -> Result<Body, String> {
        drill::ask(&*self.net.client, &self.config, Request::Maintenance(request)).await
    }

    fn record(&self, trouble: &str, expected: &[impl AsRef<str>], got: &str) {
        self.injection.record_trial(&format!("a copy of {}: {trouble}", self.injection.target()), expected, got);
    }
}

fn text(members: &Body, backup: &Body) -> String {
    format!("serves {}; {}", describe::body(members), describe::body(backup))
}

fn text_of(served: Result<(Body, Body), String>) -> String {
    served.map_or_else(|error| error, |(members, backup)| text(&members, &backup))
}
