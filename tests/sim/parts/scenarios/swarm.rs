//! The scenarios that the swarm draws are valid, and ask nothing impossible of a cluster.
use std::collections::BTreeSet;

use detcd_sim_core::scenario::{Scenario, World, swarm::draw_for};

fn draw(seed: u64) -> String {
    draw_for(World::Full, seed)
}

#[test]
fn every_drawn_scenario_is_valid() {
    let mut texts = BTreeSet::new();
    for seed in 0..2_000 {
        let text = format!("claim = \"Nothing.\"\n{}", draw(seed));
        if let Err(error) = Scenario::parse("swarm", &text) {
            panic!("seed {seed}: {error}\n{text}");
        }
        // Two seeds may give the same text for drills, which pick their scripts only during the run, and for a backlog,
        // which has few variants.
        let is_drill = text.contains("cluster.nodes = 1\n");
        let is_backlog = text.contains("1_500_000");
        let has_few_variants = is_drill || is_backlog;
        assert!(has_few_variants || texts.insert(text), "seed {seed} draws the scenario of another seed");
    }
}

#[test]
fn a_single_node_gets_no_partition() {
    let single: Vec<_> = (0..5_000).map(draw).filter(|text| text.contains("{ nodes = 1,")).collect();
    assert!(single.len() > 100);
    for text in single {
        assert!(!text.contains("'partition'"), "{text}");
    }
}

#[test]
fn writes_do_not_queue_for_slow_computations() {
    let mut queueing = 0;
    for seed in (0..2_000).chain([20261230010748]) {
        let drawn: toml::Table = draw(seed).parse().expect("valid TOML");
        let cluster = &drawn["cluster"];
        if cluster.get("limits").is_some_and(|limits| limits.get("parallel_write_work_max").is_some()) {
            assert!(cluster["computation_us"].as_integer().is_some_and(|us| us <= 1_000), "seed {seed}: {cluster}");
            queueing += 1;
        }
    }
    assert!(queueing > 20, "{queueing}");
}

#[test]
fn only_followers_get_an_old_disk_that_they_cannot_recognise() {
    let all: String = (0..3_000).map(draw).collect();
    let old_disks: Vec<_> = all.lines().filter(|line| line.contains("'disk_rollback', on")).collect();
    assert!(!old_disks.is_empty());
    assert!(old_disks.iter().all(|line| line.contains("on = 'follower'")));
}

#[test]
fn every_drawn_scenario_of_the_fast_world_is_valid() {
    for seed in 0..500 {
        let text = format!("claim = \"Nothing.\"\n{}", draw_for(World::Fast, seed));
        Scenario::parse("swarm", &text).unwrap_or_else(|error| panic!("seed {seed}: {error}\n{text}"));
    }
}
