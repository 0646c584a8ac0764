//! A drill for migrating from etcd. Each round plays a script on the data directories of a real etcd cluster, or on
//! directories restored from backups.
use std::path::Path;

use detcd_history::{Body, NodeNumber};
use detcd_node::config::Config;
use detcd_oracle::describe;
use detcd_sim_core::faults::context::Injection;
use detcd_world::{
    addresses::{node_ip, peer_url},
    seed::Seed,
};

use super::{
    etcd_directories::{CLUSTERS, EtcdCluster},
    script::{BACKUPS, Need, Script, TAKEOVER},
};
use crate::trials::stage::{Stage, damage, member, step::On};

/// One in this many rounds starts from directories that were restored from a backup.
const RESTORE_ROUNDS: u64 = 8;

/// Plays rounds until all are done or the fault ends. Each round takes over one cluster. Returns the number of
/// rounds played.
pub async fn run(injection: &Injection<'_>, rounds_max: u64) -> u64 {
    let mut rounds = 0;
    while rounds < rounds_max && !injection.time_left().is_zero() {
        rounds += 1;
        let seed = injection.seed.child("round", rounds);
        match rounds % RESTORE_ROUNDS {
            0 => play_on_backups(injection, seed).await,
            _ => play_on_directories(injection, seed).await,
        }
    }
    rounds
}

async fn play_on_directories(injection: &Injection<'_>, seed: Seed) {
    let script = Script::draw(&TAKEOVER, seed);
    let suitable = CLUSTERS.iter().filter(|(_, cluster)| script.needs.iter().all(|need| has(cluster, need)));
    let (name, cluster) = seed.child("cluster", 0).draws().one_of(&Vec::from_iter(suitable));
    let mut stage = Stage::new(injection, format!("directories of etcd {name}: {}", script.name), seed);
    let mut members = Vec::from_iter(&cluster.members);
    members.sort_by_key(|member| member.is_learner);
    for of_etcd in &members {
        let config = member::config(&of_etcd.name, of_etcd.ip(), &of_etcd.peer_url);
        let member = stage.add(of_etcd.ip(), Config { force_new_cluster: cluster.is_part, ..config });
        member.is_learner = of_etcd.is_learner;
        for (path, bytes) in Vec::from_iter(cluster.files_of(of_etcd)) {
            damage::write(member.machine.disk(), &Path::new("/data").join(path), bytes.to_vec()).await;
        }
    }
    let listed = Body::Members { voters: cluster.voters(), learners: cluster.learners() };
    stage.define("MEMBERS", describe::body(&listed));
    stage.define("KEYS", member::describe_keys(&cluster.keys));
    stage.define("KEY_COUNT", cluster.keys.len().to_string());
    stage.define("ID", format!("{:x}", members[stage.select(On::OneVoter)[0]].id));
    script.play(stage).await;
}

fn has(cluster: &EtcdCluster, need: &Need) -> bool {
    match need {
        Need::ThreeVoters => cluster.voters().len() >= 3,
        Need::WholeLogs => cluster.has_whole_logs(),
        Need::OnlyVoters => !cluster.is_part && cluster.learners().is_empty(),
    }
}

async fn play_on_backups(injection: &Injection<'_>, seed: Seed) {
    for script in BACKUPS.iter() {
        let title = format!("a restored cluster: {}", script.name);
        let mut stage = Stage::new(injection, title, seed.child(&script.name, 0));
        for number in 1..=3 {
            let ip = node_ip(number);
            stage.add(ip, member::config(&format!("r{number}"), ip, &peer_url(NodeNumber(number))));
        }
        script.play(stage).await;
    }
}
