//! No acknowledged write is lost after kill -9, and a killed member serves again.
//!
//! Clients put unique values while members are killed at random times: usually one, sometimes all at once. At intervals
//! the clients pause and every key is read from every member. `DETCD_KILLS` sets the number of kills, 10 by default.
//! `DETCD_SEED` repeats the random choices of a run, but not its timing, because these are real processes.
use detcd_tests::support::{
    Cluster,
    clients::{
        calls::runtime,
        load::{Choices, Load, read_all, rounds},
    },
};
use std::{
    thread::sleep,
    time::{Duration, Instant},
};

const KILLS_DEFAULT: usize = 10;
/// All keys are checked after this many kills, and at the end.
const KILLS_PER_CHECK: usize = 10;
/// On average, one in this many kills hits all members at once.
const KILLS_PER_KILL_OF_ALL: u64 = 5;

#[test]
fn one_member() {
    kill_under_load(1);
}

#[test]
fn three_members() {
    kill_under_load(3);
}

/// This test shows that the check for lost writes can fail.
#[test]
fn a_lost_data_directory_is_reported() {
    let mut cluster = Cluster::start(1);
    let runtime = runtime();
    let load = Load::start(&runtime, vec![cluster.member(0).site()]);
    load.await_progress(0);
    runtime.block_on(load.check()).expect("no write is lost yet");
    cluster.member(0).kill9();
    std::fs::remove_dir_all(&cluster.member(0).data_dir).expect("the data directory can be removed");
    cluster.member(0).restart();
    runtime.block_on(load.check()).expect_err("the lost writes are reported");
}

fn kill_under_load(members: usize) {
    let kills = rounds("DETCD_KILLS", KILLS_DEFAULT);
    let mut choices = Choices::seeded();
    let mut cluster = Cluster::start(members);
    let sites: Vec<_> = cluster.members.iter().map(|member| member.site()).collect();
    let runtime = runtime();
    let load = Load::start(&runtime, sites.clone());
    let mut slowest = Duration::ZERO;
    for kill in 1..=kills {
        sleep(Duration::from_millis(20 + choices.below(400)));
        let target = choices.below(members as u64) as usize;
        let all = choices.below(KILLS_PER_KILL_OF_ALL) == 0;
        let targets: Vec<_> = (0..members).filter(|&member| all || member == target).collect();
        let before = load.acknowledged();
        targets.iter().for_each(|&member| cluster.member(member).kill9());
        choices.pause(300);
        let restarted = Instant::now();
        targets.iter().for_each(|&member| cluster.member(member).launch());
        for member in targets {
            cluster.member(member).wait_ready();
            runtime.block_on(read_all(&sites[member])).unwrap_or_else(|why| panic!("kill {kill}: {why}"));
        }
        slowest = slowest.max(restarted.elapsed());
        load.await_progress(before);
        if kill % KILLS_PER_CHECK == 0 || kill == kills {
            runtime.block_on(load.check()).unwrap_or_else(|why| panic!("after kill {kill}: {why}"));
        }
    }
    load.stop();
    println!("{members} member(s), {kills} kills: {}; slowest restart {slowest:?}", load.figures());
}
