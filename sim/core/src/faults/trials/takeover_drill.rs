//! An operator practises the move from etcd: the directories of a real cluster are started on isolated machines.
//!
//! Power losses and disk errors must change nothing of what the cluster serves in the end. etcd's `db` has no checksum, so
//! damage there may go unnoticed by the member. Then the comparison between the members must find it.
use std::{collections::BTreeMap, path::Path, time::Duration};

use detcd_node::config::{Config, CorruptionChecks};
use tonic::async_trait;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    HARMLESS,
    damage::{self, DB},
    drill::{self, PATIENCE},
    etcd_directories::{CLUSTERS, EtcdCluster, EtcdMember},
    exchange::Exchange,
    restore,
};
use crate::{
    describe,
    faults::{Fault, FaultFields, Injection, Properties},
    fields::Span,
    history::{Body, Compact, Maintenance, NodeNumber, Request},
    world::{
        isolated::{IsolatedMachine, IsolatedNet},
        seed::{Draw, Seed},
    },
};

/// The value of the first key in each whole cluster.
const FIRST_VALUE: &[u8] = b"value 0";
/// The time between two comparisons of the members' data.
const COMPARE: Duration = Duration::from_millis(50);
/// Enough for a member to apply its log.
const APPLYING: Duration = Duration::from_millis(2);
/// Members dial each other ten times a second.
const MEETING: Duration = Duration::from_millis(250);
/// A leader looks at the versions of the members every four seconds.
const VERSION_RISES: Duration = Duration::from_secs(5);
/// How many kinds of damage are tried in one round, because each takes little time.
const DAMAGES: usize = 20;
/// One of so many rounds starts restored directories.
const RESTORE_ROUNDS: u64 = 8;

#[derive(Debug, Clone)]
pub struct TakeoverDrill {
    pub rounds: Span,
}

struct Drill<'a> {
    injection: &'a Injection<'a>,
    name: &'a str,
    cluster: &'a EtcdCluster,
    net: IsolatedNet,
    /// The voters come first.
    sites: Vec<Site<'a>>,
}

struct Site<'a> {
    member: &'a EtcdMember,
    machine: IsolatedMachine,
    config: Config,
}

#[async_trait]
impl Fault for TakeoverDrill {
    fn kind(&self) -> &'static str {
        "takeover_drill"
    }

    fn description(&self) -> &'static str {
        "nothing; elsewhere, directories that etcd 3.4 to 3.7 wrote are taken over: with power losses, disk errors and damaged files"
    }

    fn fields(&mut self, fields: &mut FaultFields) {
        fields.span("rounds", "how many clusters at most are taken over", 1..=10_000, &mut self.rounds);
    }

    fn properties(&self) -> Properties {
        HARMLESS
    }

    /// Returns how many clusters were taken over.
    async fn inject(&self, injection: &Injection<'_>) -> u64 {
        let mut rounds = 0;
        while rounds < self.rounds.number() as u64 && !injection.time_left().is_zero() {
            rounds += 1;
            let seed = injection.seed.child("round", rounds);
            let mut draw = seed.draws();
            if rounds % RESTORE_ROUNDS == 0 {
                restore::run(injection, seed).await;
                continue;
            }
            let (name, cluster) = &CLUSTERS[draw.below(CLUSTERS.len() as u64) as usize];
            let mut drill = Drill::new(injection, name, cluster, seed).await;
            match draw.below(10) {
                0..3 => drill.take_over(&mut draw).await,
                3 | 4 if drill.voters() >= 3 => drill.go_back_in_time(&mut draw).await,
                // A snapshot would heal the wrong value, or spread it.
                5..9 if drill.voters() >= 3 && cluster.has_whole_logs() => drill.find_different_data(&mut draw).await,
                _ => drill.start_damaged(&mut draw).await,
            }
        }
        rounds
    }
}

impl<'a> Drill<'a> {
    async fn new(injection: &'a Injection<'a>, name: &'a str, cluster: &'a EtcdCluster, seed: Seed) -> Drill<'a> {
        let net = IsolatedNet::new(seed.child("isolated", 0));
        let mut sites = Vec::new();
        for member in &cluster.members {
            let machine = net.machine(NodeNumber(sites.len() + 1), member.ip());
            for (path, bytes) in Vec::from_iter(cluster.files_of(member)) {
                damage::write(machine.disk(), &Path::new("/data").join(path), bytes.to_vec()).await;
            }
            let config = drill::config(&member.name, member.ip(), &member.peer_url);
            sites.push(Site { member, machine, config: Config { force_new_cluster: cluster.is_part, ..config } });
        }
        sites.sort_by_key(|site| site.member.is_learner);
        Drill { injection, name, cluster, net, sites }
    }

    fn voters(&self) -> usize {
        self.sites.iter().filter(|site| !site.member.is_learner).count()
    }

    /// Each voter must serve every key and the right members. The cluster version must become that of detcd.
    async fn take_over(&mut self, draw: &mut Draw) {
        let mut troubles = Vec::new();
        for Site { member, machine, config } in &mut self.sites {
            troubles.push(format!("{} has {}", member.name, drill::disturb(machine, config, draw).await));
        }
        self.start_all();
        let ids = |learners| {
            let members = self.cluster.members.iter().filter(|member| member.is_learner == learners);
            let mut ids: Vec<_> = members.map(|member| member.id).collect();
            ids.sort();
            ids
        };
        let right = text(&Body::Members { voters: ids(false), learners: ids(true) }, &self.cluster.keys);
        for site in &self.sites[..self.voters()] {
            let got = self.served_by(site).await.unwrap_or_else(|error| error);
            self.record(&format!("{}; then {}", troubles.join(", "), site.member.name), &[&right], &got);
        }
        if draw.chance(15) {
            let Site { machine, config, .. } = &self.sites[0];
            machine.wait(VERSION_RISES, |_| false).await;
            let told = Exchange::get("/version").make(&*self.net.client, &config.listen_client_urls[0], PATIENCE).await;
            self.record(
                "/version",
                &[r#"200 …"etcdcluster":"3.6.0"…"#],
                &told.map_or_else(String::new, |told| told.text),
            );
        }
    }

    /// A member must start or refuse, and never panic. If it says that nothing was changed, that must be true.
    async fn start_damaged(&mut self, draw: &mut Draw) {
        let at = draw.below(self.sites.len() as u64) as usize;
        let image = self.sites[at].machine.disk().image();
        for _ in 0..DAMAGES {
            let Site { member, machine, config } = &mut self.sites[at];
            machine.kill();
            machine.disk().restore(&image);
            let trouble = format!("{}: {}", member.name, damage::anything(machine.disk(), draw).await);
            let before = damage::fingerprint(machine.disk()).await;
            machine.start(config);
            let got = drill::wait_until_recovered(machine).await.err().unwrap_or_else(|| "starts".to_owned());
            machine.wait(APPLYING, |_| false).await;
            let got = drill::with_changes(machine, before, got).await;
            self.record(&trouble, &["starts", "refuses: …"], &got);
        }
    }

    /// A member gets an older copy of its directory back: the one of etcd, or one from before its last start. It may have
    /// forgotten votes, so it must stop.
    async fn go_back_in_time(&mut self, draw: &mut Draw) {
        let at = draw.below(self.voters() as u64) as usize;
        let of_etcd = self.sites[at].machine.disk().image();
        let got = async {
            self.start_all_and_wait().await?;
            let of_first_start = self.sites[at].machine.disk().image();
            self.start_all_and_wait().await?;
            let Site { machine, config, .. } = &mut self.sites[at];
            machine.kill();
            machine.disk().restore(&draw.one_of(&[of_etcd, of_first_start]));
            machine.start(config);
            wait_for_end(machine).await
        };
        let got = got.await.unwrap_or_else(|error| error);
        let name = &self.sites[at].member.name;
        // Either a peer refuses the member's connection, or the leader's heartbeat comes first and shows what the copy lacks.
        let refusals = ["refuses: …is not that of its cluster…", "refuses: the leader … the disk lost data…"];
        self.record(&format!("{name} has an old copy"), &refusals, &got);
    }

    /// One voter has another value in its `db`. Each of the three comparisons must find that.
    async fn find_different_data(&mut self, draw: &mut Draw) {
        let at = draw.below(self.voters() as u64) as usize;
        let disk = self.sites[at].machine.disk();
        let db = disk.contents(Path::new(DB)).expect("each member has one");
        let places = db.windows(FIRST_VALUE.len()).enumerate().filter(|(_, bytes)| *bytes == FIRST_VALUE);
        let places: Vec<_> = places.map(|(offset, _)| offset as u64).collect();
        assert!(!places.is_empty(), "{}: a member lacks the first key", self.name);
        places.into_iter().for_each(|offset| disk.flip_bit(Path::new(DB), offset, 0).expect("it is durable"));
        let EtcdMember { id, name, .. } = self.sites[at].member;
        let (checks, expected, got) = match draw.below(3) {
            0 => {
                let expected = format!("refuses: the data of member {id:x} differs…");
                ("at the start", expected, self.restart_with_check(at).await)
            }
            1 => {
                let checks = CorruptionChecks { interval: Some(COMPARE), ..CorruptionChecks::default() };
                ("from time to time", "…CORRUPT…".to_owned(), self.alarms_with(checks).await)
            }
            _ => {
                let checks = CorruptionChecks { compactions_interval: Some(COMPARE), ..CorruptionChecks::default() };
                ("after a compaction", format!("…CORRUPT…{id:x}…"), self.alarms_with(checks).await)
            }
        };
        let subject = format!("{name} has another value, and members compare their data {checks}");
        self.record(&subject, &[expected], &got.unwrap_or_else(|error| error));
    }

    async fn restart_with_check(&mut self, at: usize) -> Result<String, String> {
        self.start_all_and_wait().await?;
        let Site { machine, config, .. } = &mut self.sites[at];
        config.corruption_checks.at_start = true;
        machine.start(config);
        wait_for_end(machine).await
    }

    async fn alarms_with(&mut self, checks: CorruptionChecks) -> Result<String, String> {
        self.sites.iter_mut().for_each(|site| site.config.corruption_checks = checks);
        self.start_all_and_wait().await?;
        let site = &self.sites[0];
        if checks.compactions_interval.is_some() {
            let revision = self.cluster.keys.len() as i64;
            self.ask(site, Request::Compact(Compact { revision, physical: true })).await?;
        }
        site.machine.wait(6 * COMPARE, |_| false).await;
        Ok(describe::body(&self.ask(site, Request::Maintenance(Maintenance::Alarms { kind: None })).await?))
    }

    fn start_all(&mut self) {
        self.sites.iter_mut().for_each(|site| site.machine.start(&site.config));
    }

    /// Waits until all voters serve, and have had the time to meet each other.
    async fn start_all_and_wait(&mut self) -> Result<(), String> {
        self.start_all();
        for site in &self.sites[..self.voters()] {
            drill::wait_until_serving(&site.machine).await?;
        }
        self.injection.context.sleep(MEETING).await;
        Ok(())
    }

    async fn served_by(&self, site: &Site<'_>) -> Result<String, String> {
        drill::wait_until_serving(&site.machine).await?;
        let members = self.ask(site, Request::Maintenance(Maintenance::Members { linearizable: true })).await?;
        Ok(text(&members, &drill::served_keys(&site.machine, &*self.net.client, &site.config).await?))
    }

    async fn ask(&self, site: &Site<'_>, request: Request) -> Result<Body, String> {
        drill::ask(&*self.net.client, &site.config, request).await
    }

    fn record(&self, trouble: &str, expected: &[impl AsRef<str>], got: &str) {
        self.injection.record_trial(&format!("directories of etcd {}: {trouble}", self.name), expected, got);
    }
}

async fn wait_for_end(machine: &IsolatedMachine) -> Result<String, String> {
    match machine.wait(PATIENCE, |_| false).await.end {
        Some(Err(error)) => Err(format!("refuses: {error}")),
        _ => Ok("goes on".to_owned()),
    }
}

fn text(members: &Body, keys: &BTreeMap<String, String>) -> String {
    let hash = xxh3_64(format!("{keys:?}").as_bytes());
    format!("serves {}; {} keys (hash {hash:x})", describe::body(members), keys.len())
}
