//! A schedule follows from the scenario and the seed, and keeps the bounds of each entry.
use std::{collections::BTreeSet, time::Duration};

use detcd_sim_core::{
    fields::Span,
    scenario::{
        FaultEntry, Scenario, Timing,
        schedule::{PlannedFault, Schedule},
    },
};
use detcd_world::seed::Seed;
use proptest::{collection::vec, prelude::*};

use super::{STANDARD, all_scenarios};

fn scenario(faults: &str) -> Scenario {
    let text = format!("claim = \"Nothing.\"\ncluster.nodes = 5\n{faults}");
    Scenario::parse("test", &text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn schedule(faults: &str, seed: u64) -> Schedule {
    Schedule::new(&scenario(faults), Seed(seed))
}

#[test]
fn a_schedule_is_printed_as_a_list() {
    let faults = r#"
        faults = [
            { kind = "power_loss", on = "leader", every_ms = 20_000, duration_ms = [2_000, 4_000] },
            { kind = "flapping", name = "links", on = "n2", at_ms = [7_000], duration_ms = 99, down_ms = [50, 500], up_ms = 200 },
            { kind = "partition", shape = "bridge", at_ms = [7_000], duration_ms = 100 },
            { kind = "partition", name = "receives_nothing", shape = "one_way_in", links = "clients", at_ms = [8_000], duration_ms = 9 },
            { kind = "loss", on = "all", percent = [0.5, 20], every_ms = 50_000, duration_ms = 900, links = "all" },
            { kind = "slow_fsync", on = "rolling", stalled = true, every_ms = 15_000, duration_ms = 900 },
            { kind = "clock_drift", on = "follower", ppm = [-500, 500], every_ms = 50_000, duration_ms = 900 },
            { kind = "clock_jump", ms = 3_600_000, every_ms = 50_000, duration_ms = 900 },
            { kind = "kill", every_ms = 50_000, duration_ms = 900 },
            { kind = "half_open", every_ms = 50_000, duration_ms = 900, period_ms = 90 },
        ]
    "#;
    insta::assert_snapshot!(schedule(faults, 7), @"
    # power_loss: once in every 20s from 0s to 60s, at a random time
    # loss: once in every 50s from 0s to 60s, at a random time
    # slow_fsync: once in every 15s from 0s to 60s, at a random time
    # clock_drift: once in every 50s from 0s to 60s, at a random time
    # clock_jump: once in every 50s from 0s to 60s, at a random time
    # kill: once in every 50s from 0s to 60s, at a random time
    # half_open: once in every 50s from 0s to 60s, at a random time
    2.020s for 3.433s: power_loss on leader (torn = true)
    6.698s for 900ms: slow_fsync on n5 (stalled = true)
    7.000s for 99ms: flapping on n2 (shape = isolate, links = nodes, down_ms = 203, up_ms = 200), as links
    7.000s for 100ms: partition on any#3165 (shape = bridge, links = nodes)
    8.000s for 9ms: partition on any#2935 (shape = one_way_in, links = clients), as receives_nothing
    9.986s for 900ms: clock_drift on follower#1071 (ppm = -327)
    15.327s for 900ms: kill on any#3646
    19.206s for 900ms: slow_fsync on n1 (stalled = true)
    19.442s for 900ms: clock_jump on any#1789 (ms = 3600000)
    30.024s for 3.709s: power_loss on leader (torn = true)
    32.046s for 900ms: loss on all (percent = 8.3624, links = all)
    42.546s for 900ms: slow_fsync on n2 (stalled = true)
    45.168s for 900ms: half_open on any#4893 (links = nodes, period_ms = 90)
    47.132s for 900ms: slow_fsync on n3 (stalled = true)
    50.211s for 2.311s: power_loss on leader (torn = true)
    ");
}

fn at_ms(planned: &PlannedFault) -> u64 {
    planned.start.earliest().as_millis() as u64
}

/// Formats all fields of each fault.
fn text(faults: &[PlannedFault]) -> Vec<String> {
    faults.iter().map(|planned| format!("{planned:?}")).collect()
}

#[test]
fn a_schedule_depends_on_scenario_and_seed_only() {
    for (name, scenario) in all_scenarios().into_iter().filter(|(_, scenario)| !scenario.faults.is_empty()) {
        let schedules: Vec<_> = (0..50).map(|seed| Schedule::new(&scenario, Seed(seed))).collect();
        for (seed, schedule) in (0..).zip(&schedules) {
            assert_eq!(text(&Schedule::new(&scenario, Seed(seed)).faults), text(&schedule.faults), "{name}");
        }
        // Different seeds are certain to give different schedules only if the scenario has faults with random
        // times.
        if schedules.iter().all(|schedule| !schedule.to_string().contains("at a random time")) {
            continue;
        }
        let distinct: BTreeSet<_> = schedules.iter().map(|schedule| schedule.to_string()).collect();
        assert_eq!(distinct.len(), schedules.len(), "{name}: two seeds have the same schedule");
    }
}

/// With fewer faults, the standard scenarios could not meet their expectations.
#[test]
fn standard_scenarios_have_two_faults_of_each_entry_and_faults_for_a_sixth_of_the_time() {
    let standard = all_scenarios().into_iter().filter(|(name, _)| STANDARD.contains(&name.as_str()));
    for (name, scenario) in standard.filter(|(_, scenario)| !scenario.faults.is_empty()) {
        for seed in 0..50 {
            let schedule = Schedule::new(&scenario, Seed(seed));
            for entry in &scenario.faults {
                let own = schedule.faults.iter().filter(|planned| planned.id.name == entry.name);
                assert!(own.count() >= 2, "{name}, seed {seed}: {}", entry.name);
            }
            let on: Duration = schedule.faults.iter().map(|planned| planned.lasts).sum();
            assert!(on.as_millis() as u64 > scenario.run_ms / 6, "{name}, seed {seed}: {on:?}");
        }
    }
}

#[test]
fn rolling_targets_one_node_after_another() {
    let text = "faults = [{ kind = \"kill\", on = \"rolling\", every_ms = 6_000, duration_ms = 1_000 }]";
    let targets = schedule(text, 4).faults.into_iter().map(|planned| planned.target.to_string());
    assert_eq!(targets.collect::<Vec<_>>().join(" "), "n5 n1 n2 n3 n4 n5 n1 n2 n3 n4");
}

/// Generates the TOML fields of a random entry of `faults`, without the field `name`.
fn entry() -> impl Strategy<Value = String> {
    let faults = [
        "kind = \"kill\"",
        "kind = \"partition\", shape = \"halves\"",
        "kind = \"loss\", percent = [0.5, 20]",
        "kind = \"flapping\", down_ms = [1, 900], up_ms = [20, 30]",
        "kind = \"clock_jump\", ms = [-100, 100]",
    ];
    let times = (1..20_000u64, 1..20_000u64, 1..9_000u64, 0..20_000u64, 0..20_000u64);
    let on = ["leader", "follower", "any", "n2", "rolling"];
    let fault = prop::sample::select(faults.to_vec());
    let on = prop::sample::select(on.to_vec());
    (fault, on, times).prop_map(|(fault, on, (least, more, gap, from, until))| {
        let most = least + more / 2;
        let until = 60_000 - until;
        let every = (most + gap).min(until - from);
        let least = least.min(every - 1);
        let most = most.min(every - 1);
        let window = format!("from_ms = {from}, until_ms = {until}");
        format!("{fault}, on = \"{on}\", every_ms = {every}, duration_ms = [{least}, {most}], {window}")
    })
}

fn check_bounds(entry: &FaultEntry, faults: &[&PlannedFault]) {
    let Timing::Every { every_ms, from_ms, until_ms } = entry.timing else { unreachable!("all are random") };
    assert_eq!(faults.len() as u64, (until_ms - from_ms) / every_ms);
    let within = |number: i64, span: Span| assert!((span.min..=span.max).contains(&number), "{number} of {span:?}");
    let mut free_from = from_ms;
    for planned in faults {
        let at = at_ms(planned);
        let lasts = planned.lasts.as_millis() as u64;
        assert!(at >= free_from, "{planned} overlaps");
        free_from = at + lasts;
        assert!(free_from <= until_ms, "{planned} is too long");
        within(lasts as i64, entry.duration_ms);
        for ((name, drawn), (_, range)) in planned.fault.to_toml().iter().zip(entry.fault.to_toml()) {
            let number = |value: &toml::Value| value.as_float().or(value.as_integer().map(|number| number as f64));
            if let (Some([min, max]), Some(drawn)) = (range.as_array().map(Vec::as_slice), number(drawn)) {
                assert!(number(min) <= Some(drawn) && Some(drawn) <= number(max), "{name} = {drawn} of {range}");
            }
        }
    }
}

proptest! {
    #[test]
    fn faults_are_within_their_bounds_and_independent_of_others(
        entries in vec(entry(), 1..5),
        seed: u64,
        dropped: prop::sample::Index,
    ) {
        let named = (0..).zip(&entries).map(|(number, fields)| format!("{{ name = \"n{number}\", {fields} }}"));
        let scenario = scenario(&format!("faults = [{}]", named.collect::<Vec<_>>().join(", ")));
        let schedule = Schedule::new(&scenario, Seed(seed));
        prop_assert!(schedule.faults.is_sorted_by_key(at_ms));
        for entry in &scenario.faults {
            let own = schedule.faults.iter().filter(|planned| planned.id.name == entry.name);
            check_bounds(entry, &own.collect::<Vec<_>>());
        }
        let mut fewer = scenario.clone();
        let dropped = fewer.faults.remove(dropped.index(entries.len()));
        let mut others = schedule.faults;
        others.retain(|planned| planned.id.name != dropped.name);
        prop_assert_eq!(text(&Schedule::new(&fewer, Seed(seed)).faults), text(&others));
    }
}
