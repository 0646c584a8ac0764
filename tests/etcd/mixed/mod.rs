//! A cluster moves from etcd to detcd and back, one member at a time, while it serves clients.
//!
//! `DETCD_FROM` selects an etcd binary other than the reference one. `cargo xtask takeover` uses this.
mod check_move;
mod harmless;
mod leases;
mod relay;
mod watcher;

use self::watcher::Watcher;
use detcd_node::proto::etcdserverpb::HashKvRequest;
use detcd_tests::support::{
    Address, Addresses, Certificates, Cluster, ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test},
    clients::{
        calls::{maintenance_of, make_leader, member_id, runtime},
        conf_changes::{self, joining_variables, until_done},
        load::Load,
    },
    cluster::Member,
    net::http::Site,
    wait,
};
use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
    sync::Arc,
    thread::sleep,
    time::Duration,
};
use tokio::runtime::Runtime;

const MEMBERS: usize = 3;
/// The pause of each client after a write.
const PAUSE: Duration = Duration::from_millis(20);
/// Writing this many bytes makes a detcd leader discard its earlier log entries, given the size of this test's store.
const LOG_TAIL_BYTES: usize = 3 << 20;
/// After two election timeouts, a detcd leader no longer keeps entries for a follower that does not respond.
const FOLLOWER_FORGOTTEN: Duration = Duration::from_millis(2_500);

fn etcd() -> Option<PathBuf> {
    let reference = (!etcd_is_under_test()).then(ReferenceEtcd::find)?;
    Some(env::var_os("DETCD_FROM").map_or_else(|| reference.etcd(), PathBuf::from))
}

/// Makes etcd keep so little of its log that a member which was down needs a snapshot.
fn keep_little(member: &mut Member) {
    member.set("snapshot-count", "100");
    member.set("snapshot-catchup-entries", "10");
}

/// A cluster with clients that write and watch all the time.
struct Move {
    runtime: Runtime,
    cluster: Cluster,
    load: Arc<Load>,
    watchers: Vec<Watcher>,
}

impl Move {
    fn begin(mut cluster: Cluster) -> Move {
        cluster.members.iter_mut().for_each(keep_little);
        cluster.start_all();
        let runtime = runtime();
        let load = Load::with_pauses(&runtime, cluster.members.iter().map(Member::site).collect(), PAUSE);
        let watchers = (0..MEMBERS).map(|first| Watcher::start(&runtime, load.clone(), first)).collect();
        Move { runtime, cluster, load, watchers }
    }

    fn sites(&self) -> Vec<Site> {
        self.cluster.members.iter().filter(|member| member.runs()).map(Member::site).collect()
    }

    /// Writes so much that the leader drops the beginning of its log.
    fn outrun_the_log(&self) {
        let sites = self.sites();
        for _ in 0..LOG_TAIL_BYTES >> 19 {
            let put = async |site: &Site| conf_changes::put(site, "large", vec![b'v'; 1 << 19]).await;
            self.runtime.block_on(until_done(&sites, put)).expect("a large put");
        }
        self.load.await_progress(self.load.acknowledged() + 150);
    }

    /// Makes the member `leader` the leader. Then checks the acknowledged writes, the watch events and the members'
    /// hashes.
    fn check(&self, leader: usize, step: &str) {
        self.load.await_progress(self.load.acknowledged() + 20);
        self.runtime.block_on(make_leader(&self.cluster, leader));
        self.load.await_progress(self.load.acknowledged() + 20);
        self.runtime.block_on(self.load.check()).unwrap_or_else(|why| panic!("{step}: {why}"));
        assert_eq!(self.load.final_errors(), BTreeSet::new(), "{step}");
        let hash = |member, revision| {
            let hashed = async { maintenance_of(member).await.hash_kv(HashKvRequest { revision }).await };
            self.runtime.block_on(hashed).expect("a hash").into_inner()
        };
        let first = hash(&self.cluster.members[leader], 0);
        self.cluster.catch_up();
        for member in &self.cluster.members {
            assert_eq!(hash(member, first.hash_revision).hash, first.hash, "{step}: {}", member.address.name);
        }
        let events: Vec<_> = self.watchers.iter().map(|watcher| watcher.events_up_to(first.hash_revision)).collect();
        assert!(events.iter().all(|own| *own == events[0]), "{step}: the watchers have different events");
    }

    /// Restarts the member with another binary on the same data directory. If `needs_snapshot` is true, so much is
    /// written while the member is down that it must catch up from a snapshot.
    fn swap(&mut self, number: usize, binary: &Path, needs_snapshot: bool) {
        self.cluster.member(number).stop();
        if needs_snapshot {
            self.outrun_the_log();
            sleep(FOLLOWER_FORGOTTEN);
        }
        let member = self.cluster.member(number);
        member.set_binary(binary);
        member.restart();
        if needs_snapshot {
            member.wait_logged("applied snapshot");
        }
    }

    /// Adds a learner, promotes it, and removes the oldest member. Requests go to the newest members first.
    fn replace(&mut self, name: &str, binary: &Path) {
        let (address, sites) = (Address::reserve(name, false), Vec::from_iter(self.sites().into_iter().rev()));
        self.outrun_the_log();
        let members = self.runtime.block_on(conf_changes::add(&sites, &address.peer_url(), true)).expect("an addition");
        let id = members.iter().find(|member| member.is_learner).expect("a learner").id;
        let added = self.cluster.add(&address, &joining_variables(&address, &members));
        keep_little(added);
        added.set_binary(binary);
        added.launch();
        added.wait_logged("applied snapshot");
        self.runtime.block_on(conf_changes::promote(&sites[1..], id)).expect("a promotion");
        self.cluster.named(name).wait_ready();
        let (oldest, rest) = (self.runtime.block_on(member_id(&self.cluster.members[0])), self.sites()[1..].to_vec());
        self.load.set_sites(rest.clone());
        self.runtime.block_on(conf_changes::remove(&rest, oldest)).expect("a removal");
        assert!(self.cluster.members.remove(0).wait_ended(wait::BOUND).is_some(), "the removed member ends");
    }
}

impl Drop for Move {
    fn drop(&mut self) {
        self.load.stop();
        println!("{}", self.load.figures());
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn members_move_to_detcd_and_back_on_their_directories() {
    let Some(etcd) = etcd() else { return };
    let mut moving = Move::begin(Cluster::prepare_tls(&etcd, &Addresses::reserve_tls(MEMBERS), &Certificates::make()));
    moving.check(MEMBERS - 1, "at the start");
    for binary in [detcd(), etcd] {
        for number in 0..MEMBERS {
            // Make the first member need a snapshot. Its leader still runs the other program, so the snapshot passes
            // between etcd and detcd.
            moving.swap(number, &binary, number == 0);
            moving.check(number, &format!("member {number} runs {}", binary.display()));
        }
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_new_member_of_either_program_joins_the_other() {
    replace_members(1);
}

#[test]
#[ignore = "takes two minutes: run cargo xtask takeover"]
fn all_members_are_replaced_by_detcd_and_back() {
    replace_members(MEMBERS);
}

fn replace_members(count: usize) {
    let Some(etcd) = etcd() else { return };
    let mut moving = Move::begin(Cluster::prepare(&etcd, &Addresses::reserve(MEMBERS)));
    for (prefix, binary) in [("d", detcd()), ("e", etcd)] {
        for number in 0..count {
            moving.replace(&format!("{prefix}{number}"), &binary);
            moving.check(MEMBERS - 1, &format!("{prefix}{number} has joined"));
        }
    }
}
