//! Rehearsals are scripts for cases that random faults and clients do not produce: files with valid checksums but wrong
//! content, members whose data differs, and requests that the model does not know.
//!
//! | file | what it does |
//! |---|---|
//! | `script.rs` | reads the scripts in `sim/data/rehearsals`; their steps are in `../stage` |
//! | `directory.rs`, `data.rs` | make the files from which the members start |
mod data;
mod directory;
mod script;

use detcd_history::NodeNumber;
use detcd_node::config::Config;
use detcd_sim_core::faults::context::Injection;
use detcd_world::{
    addresses::{node_ip, peer_url},
    cluster::BCRYPT_COST,
};

use self::script::{SCRIPTS, Script};
use super::stage::{Stage, member, step::Action};

const FIRST: usize = 0;

/// Plays randomly chosen scripts. Returns how many were played, or 0 if the fault ended before all had been
/// started.
pub async fn run(injection: &Injection<'_>, scripts_max: u64) -> u64 {
    let mut left: Vec<_> = SCRIPTS.iter().collect();
    let mut draw = injection.seed.child("rehearsal", 0).draws();
    let mut played = 0;
    while played < scripts_max && !left.is_empty() {
        if injection.time_left().is_zero() {
            return 0;
        }
        let script = left.swap_remove(draw.below(left.len() as u64) as usize);
        for round in 0..script.rounds.unwrap_or(1) {
            play(injection, script, round).await;
        }
        played += 1;
    }
    played
}

async fn play(injection: &Injection<'_>, script: &Script, round: u64) {
    let outcome = match (&script.refusal, &script.serves) {
        (Some(refusal), _) => format!("refuses: …{refusal}…"),
        (None, serves) => format!("serves {}", serves.as_deref().unwrap_or("a=1")).trim_end().to_owned(),
    };
    let title = format!("the rehearsal \"{}\", round {}", script.name, round + 1);
    let mut stage = Stage::new(injection, title, injection.seed.child(&script.name, round));
    set_up(&mut stage, script).await;
    let told = stage.act(FIRST, &Action::Look).await;
    stage.record("at the start", &outcome, &told);
    if script.steps.is_empty() && script.refusal.is_none() {
        stage.act(FIRST, &Action::Stop).await;
        stage.act(FIRST, &Action::Run).await;
        let told = stage.act(FIRST, &Action::Look).await;
        stage.record("after a restart", &outcome, &told);
    }
    stage.play(&script.steps).await;
}

/// Writes the directories, and starts the members.
async fn set_up(stage: &mut Stage<'_>, script: &Script) {
    let ids: Vec<_> = (1..=1 + script.others.len() as i64).collect();
    let files = || [&script.files].into_iter().chain(&script.others);
    for (id, changes) in ids.iter().zip(files()) {
        let number = NodeNumber(*id as usize);
        let member = stage.add(node_ip(number.0), config(number));
        member.set_flags(&script.flags);
        directory::write(member.machine.disk(), *id, &ids, changes).await;
        if script.confirmed {
            directory::confirm(member.machine.disk(), *id).await;
        }
    }
    for (member, _) in stage.members.iter_mut().zip(files()).filter(|(_, changes)| !changes.starts_later) {
        member.start().await;
    }
}

fn config(number: NodeNumber) -> Config {
    let mut config = member::config(&format!("m{}", number.0), node_ip(number.0), &peer_url(number));
    config.initial_cluster.clear();
    config.auth.bcrypt_cost = BCRYPT_COST;
    config
}
