//! Members are replaced and killed under load. No acknowledged write is lost, every removed member stops permanently,
//! and every added one serves.
//!
//! The cluster has three members with TLS, and clients write all the time. Each round removes one member, which may be
//! the leader. There are three cases: the member is running, it has been killed beforehand, or some member is killed
//! during the removal. The removed member must exit by itself, and must exit again if it is restarted on its data
//! directory. Then the round adds a member: a new one, or one with the old name and URLs and an empty data directory.
//! While it joins, it or another member may be killed.
//!
//! `DETCD_ROUNDS` sets the number of rounds, 3 by default. `DETCD_SEED` repeats the random choices of a run, but not
//! its timing, because these are real processes.
use detcd_node::proto::etcdserverpb::RangeRequest;
use detcd_tests::support::{
    Address, Addresses, Certificates, Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::{
        calls::runtime,
        conf_changes::{add, joining_variables, kv, list, put, remove, until_done},
        load::{Choices, Load, read_all, rounds},
    },
    net::http::{self, Site},
};
use std::{
    collections::BTreeSet,
    fs, slice,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

const ROUNDS_DEFAULT: usize = 3;
const MEMBERS: usize = 3;
/// The number of filler values. Together they exceed the part of the log that a leader keeps in memory, so that a new
/// member needs a snapshot.
const BALLAST_COUNT: usize = 12;
const BALLAST_BYTES: usize = 1 << 20;
/// The minimum time after which a server fails a request whose proposal was lost.
const LOST_REQUEST_TIME: Duration = Duration::from_secs(5);
/// Before a round removes a running member, it waits until this time has passed since any member last started. The
/// cluster refuses such a removal until all members have been connected for 5 s, and a kill during a refused removal
/// would test nothing.
const CONNECTED_TIME: Duration = Duration::from_millis(5_500);
/// The time within which a removed member must exit. It keeps running until it knows that another member has stored the
/// removal.
const GONE_BOUND: Duration = Duration::from_secs(75);

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn members_are_replaced_and_killed_under_load() {
    let rounds = rounds("DETCD_ROUNDS", ROUNDS_DEFAULT);
    let mut churn = Churn::start();
    for round in 0..rounds {
        churn.round(round);
    }
    let Churn { load, figures, .. } = &churn;
    load.stop();
    let Figures { kills, during_removal, leaders, snapshots, slowest_end, slowest_join } = figures;
    println!(
        "{rounds} rounds, {kills} kills, {during_removal} of them during a removal, {leaders} leaders removed, {snapshots} \
         snapshots installed: {}; slowest end {slowest_end:?}, slowest join {slowest_join:?}",
        load.figures()
    );
    assert!(*snapshots > 0 || etcd_is_under_test(), "no new member needed a snapshot");
}

#[derive(Default)]
struct Figures {
    kills: usize,
    during_removal: usize,
    leaders: usize,
    snapshots: usize,
    slowest_end: Duration,
    slowest_join: Duration,
}

struct Churn {
    cluster: Cluster,
    /// The members of the cluster, as indices into `cluster.members`.
    present: Vec<usize>,
    removed: BTreeSet<u64>,
    runtime: Runtime,
    load: Arc<Load>,
    choices: Choices,
    /// The time of the latest start of a member.
    started: Instant,
    /// An offset that is added to the round number to select which removal case a round tests. Consecutive rounds
    /// therefore test different cases.
    first_case: usize,
    figures: Figures,
}

impl Churn {
    fn start() -> Churn {
        let mut choices = Choices::seeded();
        let addresses = Addresses::reserve_tls(MEMBERS);
        let mut cluster = Cluster::prepare_tls(&detcd(), &addresses, &Certificates::make());
        cluster.members.iter_mut().for_each(|member| member.set("snapshot-count", "5000"));
        cluster.start_all();
        let sites: Vec<_> = cluster.members.iter().map(|member| member.site()).collect();
        let runtime = runtime();
        for number in 0..BALLAST_COUNT {
            let (key, value) = (format!("ballast{number}"), vec![b'x'; BALLAST_BYTES]);
            runtime.block_on(put(&sites[0], &key, value)).expect("a put");
        }
        let load = Load::start(&runtime, sites);
        let (present, first_case) = ((0..MEMBERS).collect(), choices.below(6) as usize);
        let (removed, figures) = (BTreeSet::new(), Figures::default());
        let started = Instant::now();
        Churn { cluster, present, removed, runtime, load, choices, started, first_case, figures }
    }

    fn round(&mut self, round: usize) {
        let before = self.load.acknowledged();
        let case = self.first_case + round;
        let target = self.choose_target(case);
        self.remove(target, case);
        if self.choices.below(3) == 0 {
            let other = self.any();
            self.crash(other);
        }
        let address = match case % 2 {
            0 => self.cluster.members[target].address.clone(),
            _ => Address::reserve(&format!("m{}", self.cluster.members.len()), true),
        };
        self.add(&address, case);
        self.load.await_progress(before);
        let check = self.runtime.block_on(self.load.check());
        check.unwrap_or_else(|why| panic!("after round {round}: {why}"));
    }

    /// Chooses the member to remove. That is usually the leader, and always the leader if no member is killed during
    /// this round's removal.
    fn choose_target(&mut self, case: usize) -> usize {
        let leads = |member: &usize| http::metric(self.site(*member), "etcd_server_is_leader") == Some(1.0);
        let leader = self.present.iter().copied().find(leads);
        let target = leader.filter(|_| case % 2 == 1 || case % 3 == 2).unwrap_or_else(|| self.any());
        self.figures.leaders += usize::from(Some(target) == leader);
        target
    }

    fn remove(&mut self, target: usize, case: usize) {
        let id = self.id_of(target);
        if case.is_multiple_of(3) {
            self.kill(target);
        }
        self.present.retain(|member| *member != target);
        self.load.set_sites(self.sites());
        let (kill_during_removal, no_kill) = (case % 3 == 1, case % 3 == 2);
        if kill_during_removal || no_kill {
            thread::sleep((self.started + CONNECTED_TIME).saturating_duration_since(Instant::now()));
        }
        let (sites, begun) = (self.sites(), Instant::now());
        let removal = thread::spawn(move || runtime().block_on(remove(&sites, id)));
        if kill_during_removal {
            self.choices.pause(30);
            self.figures.during_removal += usize::from(!removal.is_finished());
            match self.choices.below(MEMBERS as u64) {
                0 => self.kill(target),
                _ => {
                    let other = self.any();
                    self.crash(other);
                }
            }
        }
        removal.join().expect("no panic").unwrap_or_else(|why| panic!("{id:x} cannot be removed: {why}"));
        assert!(
            !no_kill || begun.elapsed() < LOST_REQUEST_TIME,
            "a request to remove {id:x} was lost, although no member was killed"
        );
        assert!(self.removed.insert(id), "{id:x} was removed before");
        let removed = Instant::now();
        self.check_ends(target);
        self.figures.slowest_end = self.figures.slowest_end.max(removed.elapsed());
        // The removed member must also exit when it is restarted on its data directory.
        self.check_ends(target);
        fs::remove_dir_all(&self.cluster.members[target].data_dir).expect("the data directory can be removed");
    }

    /// Checks that a removed member ends by itself and logs the reason. Starts it first if it is down.
    fn check_ends(&mut self, target: usize) {
        let member = self.cluster.member(target);
        member.launch();
        let (name, ended) = (member.address.name.clone(), member.wait_ended(GONE_BOUND));
        let status = ended.unwrap_or_else(|| panic!("{name} was removed, and still runs after {GONE_BOUND:?}"));
        let log = member.log_text();
        assert!(status.code().is_some_and(|code| code != 0) || etcd_is_under_test(), "{name} ended with {status}");
        assert!(log.contains("removed member") || etcd_is_under_test(), "{name} does not log why it ended: {log}");
    }

    fn add(&mut self, address: &Address, case: usize) {
        let members = self.runtime.block_on(add(&self.sites(), &address.peer_url(), false));
        let members = members.unwrap_or_else(|why| panic!("{} cannot be added: {why}", address.name));
        let joining = joining_variables(address, &members);
        let index = self.cluster.members.len();
        let member = self.cluster.add(address, &joining);
        member.set("snapshot-count", "5000");
        let log_before = fs::metadata(member.log.path()).map_or(0, |log| log.len() as usize);
        member.launch();
        let launched = Instant::now();
        self.started = launched;
        self.present.push(index);
        match case % 3 {
            0 => {
                self.choices.pause(600);
                self.crash(index);
            }
            1 => {
                self.choices.pause(300);
                let other = self.any();
                self.crash(other);
            }
            _ => {}
        }
        self.cluster.member(index).wait_ready();
        self.load.set_sites(self.sites());
        self.check_serves(index);
        self.figures.slowest_join = self.figures.slowest_join.max(launched.elapsed());
        let log = fs::read(self.cluster.members[index].log.path()).expect("its log");
        let log = String::from_utf8_lossy(&log[log_before..]).into_owned();
        self.figures.snapshots += usize::from(log.contains("applied snapshot"));
    }

    /// Checks that a member serves linearizable and serializable reads, takes writes, and lists the current members.
    fn check_serves(&self, member: usize) {
        let (site, name) = (self.site(member), &self.cluster.members[member].address.name);
        self.runtime.block_on(async {
            read_all(&site).await.unwrap_or_else(|why| panic!("{name} was added: {why}"));
            let range = |serializable| RangeRequest {
                key: "ballast".into(),
                range_end: "ballasu".into(),
                count_only: true,
                serializable,
                ..Default::default()
            };
            let mut kv = kv(&site).await.expect("a connection");
            for serializable in [false, true] {
                let count = kv.range(range(serializable)).await.expect("a response").into_inner().count;
                assert_eq!(count as usize, BALLAST_COUNT, "{name} lacks writes from before it joined");
            }
            until_done(slice::from_ref(&site), async |site| put(site, &format!("by/{name}"), b"v".to_vec()).await)
                .await
                .unwrap_or_else(|why| panic!("{name} takes no write: {why}"));
            let members = until_done(slice::from_ref(&site), list).await.expect("a list");
            let expected: BTreeSet<_> = self.present.iter().map(|&m| &self.cluster.members[m].address.name).collect();
            assert_eq!(members.iter().map(|member| &member.name).collect::<BTreeSet<_>>(), expected);
            assert!(members.iter().all(|member| !self.removed.contains(&member.id)), "{members:?}");
        });
    }

    fn kill(&mut self, member: usize) {
        self.cluster.member(member).kill9();
        self.figures.kills += 1;
    }

    /// Kills the member, and starts it again a little later.
    fn crash(&mut self, member: usize) {
        self.kill(member);
        self.choices.pause(300);
        self.cluster.member(member).launch();
        self.started = Instant::now();
    }

    fn any(&mut self) -> usize {
        self.present[self.choices.below(self.present.len() as u64) as usize]
    }

    fn id_of(&self, member: usize) -> u64 {
        let members = self.runtime.block_on(until_done(&self.sites(), list)).expect("a list");
        let url = self.cluster.members[member].address.peer_url();
        members.iter().find(|member| member.peer_ur_ls.contains(&url)).expect("it is a member").id
    }

    fn site(&self, member: usize) -> Site {
        self.cluster.members[member].site()
    }

    fn sites(&self) -> Vec<Site> {
        self.present.iter().map(|member| self.site(*member)).collect()
    }
}
