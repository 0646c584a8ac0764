//! The exact error message for each class of mistake in a scenario.
use std::path::Path;

use detcd_sim_core::scenario::{Scenario, built_in::similar};

/// The error messages for this text in a file called `x.toml`.
fn mistakes(text: &str) -> String {
    match Scenario::parse("x.toml", text) {
        Ok(_) => panic!("no mistake in\n{text}"),
        Err(error) => error.to_string(),
    }
}

/// Parses each text with `prefix` before it and `suffix` after it, and lists the texts with their error messages.
fn report(prefix: &str, texts: &[&str], suffix: &str) -> String {
    let report = |text: &&str| format!("{text}\n{}\n\n", mistakes(&format!("{prefix}{text}{suffix}")));
    texts.iter().map(report).collect()
}

const CLAIM: &str = "claim = \"It holds.\"\n";

#[test]
fn errors_of_the_syntax() {
    let no_toml = ["So it is.\n"; 8].concat();
    let texts = [
        "claim = \"It holds.\nrun_ms = 70_000",
        "run_ms = 70_000\nrun_ms = 80_000\n\n[cluster\nnodes = 3",
        "run_ms = 70_000\nworkload.keys =\nswarm =",
        "cluster = { nodes = , spares = 1 }",
        "claim = It holds.",
        "faults = [{ kind = kill, on = 'any' }]",
        &no_toml,
    ];
    insta::assert_snapshot!(report("", &texts, ""), @r#"
    claim = "It holds.
    run_ms = 70_000
    x.toml:1: invalid basic string, expected `"`

    run_ms = 70_000
    run_ms = 80_000

    [cluster
    nodes = 3
    x.toml:2: duplicate key
    x.toml:4: unclosed table, expected `]`

    run_ms = 70_000
    workload.keys =
    swarm =
    x.toml:2: missing value; expected one after `=`
    x.toml:3: missing value; expected one after `=`

    cluster = { nodes = , spares = 1 }
    x.toml:1: extra comma in inline table, expected value
    x.toml:1: string values must be quoted, expected literal string
    x.toml:1: extra assignment between key-value pairs, expected `,`
    x.toml:1: missing comma between key-value pairs, expected `,`
    x.toml:1: invalid literal string, expected `'`
    x.toml:1: and more, 6 errors in all; expected a scenario in TOML

    claim = It holds.
    x.toml:1: string values must be quoted, expected literal string

    faults = [{ kind = kill, on = 'any' }]
    x.toml:1: string values must be quoted, expected literal string

    So it is.
    So it is.
    So it is.
    So it is.
    So it is.
    So it is.
    So it is.
    So it is.

    x.toml:1: key with no value, expected `=`
    x.toml:2: key with no value, expected `=`
    x.toml:3: key with no value, expected `=`
    x.toml:4: key with no value, expected `=`
    x.toml:5: key with no value, expected `=`
    x.toml:6: and more, 8 errors in all; expected a scenario in TOML
    "#);
}

#[test]
fn a_call_that_no_client_can_make_is_named() {
    for (request, expected) in [
        ("txn.success = ['leases']", "expected only put, range, delete and txn"),
        ("grant = { lease = 0, ttl = 1 }", "expected another lease than 0"),
        ("contest.observe = { name = 'a', wait_ms = 60_001 }", "expected a wait_ms of at most 60000"),
    ] {
        let found =
            mistakes(&format!("{CLAIM}calls = [{{ at_us = 0, client = 1, call = 2, node = 1, request.{request} }}]"));
        assert!(found.contains("call c1#2: ") && found.contains(expected), "{found}");
    }
}

#[test]
fn mistakes_of_a_claim() {
    let texts = ["", "claim = 3"];
    insta::assert_snapshot!(report("", &texts, ""), @"

    x.toml:1: claim: missing; expected a string. The claim says what must hold in every run.

    claim = 3
    x.toml:1: claim = 3: expected a string
    ");
}

#[test]
fn mistakes_of_one_field() {
    let texts = [
        "colour = 'red'",
        "\n[cluster]\nnodes = 3\nnode = 4",
        "cluster.nodes = 8",
        "cluster.nodes = 'three'",
        "cluster.nodes = 3.0",
        "cluster.nodes = 99999999999999999999",
        "cluster = 3",
        "network.loss_percent = 50.1",
        "network.loss_percent = nan",
        "network.clients = { loss_percent = -1 }",
        "run_ms = 999\nworkload = { clients = 0, keys = 0 }",
        "workload.mix = { put = 1, cas = 1 }",
        "faults = { kind = 'kill' }",
        "expect.must_observe = 'disk_stalled'",
    ];
    insta::assert_snapshot!(report(CLAIM, &texts, ""), @"
    colour = 'red'
    x.toml:2: colour: unknown field; one of claim, found, swarm, world, run_ms, recovery_phase_ms, recovers, cluster, network, disk, clock, workload, calls, kubernetes, programs, setup_ms, ends_early, spins, fault_seed, checks, history, search, compare, folder, faults, expect, bounds, environment


    [cluster]
    nodes = 3
    node = 4
    x.toml:5: cluster.node: unknown field; did you mean nodes?

    cluster.nodes = 8
    x.toml:2: cluster.nodes = 8: expected a whole number from 0 to 7

    cluster.nodes = 'three'
    x.toml:2: cluster.nodes = 'three': expected a whole number from 0 to 7

    cluster.nodes = 3.0
    x.toml:2: cluster.nodes = 3.0: expected a whole number from 0 to 7

    cluster.nodes = 99999999999999999999
    x.toml:2: cluster.nodes = 99999999999999999999: expected a whole number from 0 to 7

    cluster = 3
    x.toml:2: cluster = 3: expected a table

    network.loss_percent = 50.1
    x.toml:2: network.loss_percent = 50.1: expected a number from 0 to 50, in percent

    network.loss_percent = nan
    x.toml:2: network.loss_percent = nan: expected a number from 0 to 50, in percent

    network.clients = { loss_percent = -1 }
    x.toml:2: network.clients.loss_percent = -1: expected a number from 0 to 50, in percent

    run_ms = 999
    workload = { clients = 0, keys = 0 }
    x.toml:2: run_ms = 999: expected a whole number from 1000 to 86400000
    x.toml:3: workload.clients = 0: expected a whole number from 1 to 64
    x.toml:3: workload.keys = 0: expected a whole number from 1 to 1000

    workload.mix = { put = 1, cas = 1 }
    x.toml:2: workload.mix.cas: unknown field; one of put, get, range, delete, compare_and_set, txn, compact, lease, contest, maintenance, alarm, rare, auth

    faults = { kind = 'kill' }
    x.toml:2: faults = { kind = 'kill' }: expected a list of tables

    expect.must_observe = 'disk_stalled'
    x.toml:2: expect.must_observe = 'disk_stalled': expected a list of strings
    ");
}

#[test]
fn mistakes_of_two_fields_together() {
    let texts = [
        "cluster = { heartbeat_ms = 300 }",
        "recovery_phase_ms = 20_000\ncluster.election_ms = 5_000",
        "network = { latency_us_min = 2_000 }",
        "disk = { sync_us_min = 500, sync_us_mean = 100 }",
        "workload.mix = { put = 0 }",
        "workload.ops_per_second = 20\nexpect.acknowledged_min = 2_000",
        "expect.acknowledged_min = 0",
        "expect.under_fault_min = 1",
        "expect.must_take_effect = ['kill']",
        "expect.outcome = 'stops'",
        "expect.must_observe = ['disc_stalled']",
        "bounds.recovery_ms = 16_000",
    ];
    insta::assert_snapshot!(report(CLAIM, &texts, ""), @r#"
    cluster = { heartbeat_ms = 300 }
    x.toml:2: cluster.election_ms = 1000 (the default): expected at least 1500, 5 times heartbeat_ms

    recovery_phase_ms = 20_000
    cluster.election_ms = 5_000
    x.toml:2: recovery_phase_ms = 20_000: expected at least 25000, 5 times cluster.election_ms

    network = { latency_us_min = 2_000 }
    x.toml:2: network.latency_us_mean = 1000 (the default): expected at least latency_us_min = 2000

    disk = { sync_us_min = 500, sync_us_mean = 100 }
    x.toml:2: disk.sync_us_mean = 100: expected at least sync_us_min = 500

    workload.mix = { put = 0 }
    x.toml:2: workload.mix.put = 0: without puts there are no keys; expected more than 0

    workload.ops_per_second = 20
    expect.acknowledged_min = 2_000
    x.toml:3: expect.acknowledged_min = 2_000: clients make 1200 calls in all; expected less, or more workload.ops_per_second

    expect.acknowledged_min = 0
    x.toml:2: expect.acknowledged_min = 0: expected at least 1; only a scenario with programs may have 0

    expect.under_fault_min = 1
    x.toml:2: expect.under_fault_min = 1: the scenario has no faults; expected 0

    expect.must_take_effect = ['kill']
    x.toml:2: expect.must_take_effect = ['kill']: there is no fault "kill"; expected nothing

    expect.outcome = 'stops'
    x.toml:2: expect.outcome = 'stops': a quorum always remains; expected converges, or a fault with keep_quorum = false

    expect.must_observe = ['disc_stalled']
    x.toml:2: expect.must_observe = ['disc_stalled']: there is no event "disc_stalled"; did you mean disk_stalled?

    bounds.recovery_ms = 16_000
    x.toml:2: bounds.recovery_ms = 16_000: expected at most recovery_phase_ms = 15000
    "#);
}

#[test]
fn mistakes_of_a_fault() {
    let texts = [
        "on = 'leader'",
        "kind = 'powerloss', on = 'leader', tron = true",
        "kind = 'kill'",
        "kind = 'kill', every_ms = 5_000, duration_ms = 1_000, torn = true",
        "kind = 'kill', every_ms = 5_000, duration = 1_000",
        "kind = 'kill', every_ms = 5_000, duration_ms = 1_000, run_ms = 9_000",
        "kind = 'kill', every_ms = 9_000, duration_ms = 1, on = 'n8'",
        "kind = 'kill', every_ms = 9_000, duration_ms = 1, on = 'n4'",
        "kind = 'kill', every_ms = 9_000, duration_ms = 1, on = 'all'",
        "kind = 'kill', every_ms = 9_000, duration_ms = 1 }, { kind = 'kill', every_ms = 9_000, duration_ms = 1",
        "kind = 'kill', every_ms = 9_000, duration_ms = 1 }, { kind = 'pause', name = 'kill', every_ms = 9_000, \
         duration_ms = 1",
        "kind = 'loss', every_ms = 9_000, duration_ms = 1, percent = [1, 100]",
        "kind = 'slow_fsync', every_ms = 9_000, duration_ms = 1, extra_ms = 9, stalled = true",
        "kind = 'bit_rot', every_ms = 9_000, duration_ms = 1, keep_quorum = false",
        "kind = 'bit_rot', every_ms = 9_000, duration_ms = 1, on = 'all', keep_quorum = false",
    ];
    let prefix = format!("{CLAIM}faults = [{{ ");
    insta::assert_snapshot!(report(&prefix, &texts, " }]"), @r#"
    on = 'leader'
    x.toml:2: faults.kind: missing; expected one of power_loss, kill, stop, pause, partition, flapping, reset_connections, half_open, latency, loss, snapshot_corruption, slow_fsync, fsync_error, io_error, one_io_error, disk_full, clock_drift, clock_jump, slow_threads, bit_rot, latent_sector_errors, misdirected_write, disk_rollback, reprovision, foreign_directory, replace_member, add_member, add_without_start, add_with_flags_of_new_cluster, update_peer_urls, unknown_address, rival_operators, transfer_leadership, refused_removal, random_operators, repair, odd_requests, downgrade, recovery_drill, takeover_drill, rehearsal, hold_watch, batch_watch, break_watch, lose_answer, fail_call, conflict, expire_lease, compact, evict. The kind says what happens to the target.

    kind = 'powerloss', on = 'leader', tron = true
    x.toml:2: faults.kind = 'powerloss': unknown; did you mean power_loss?

    kind = 'kill'
    x.toml:2: faults.duration_ms: missing; expected a whole number from 1 to 3600000, or [least, most]. The fault lasts this long each time.
    x.toml:2: faults.every_ms: missing; say when the fault is injected, with every_ms, at_ms or when

    kind = 'kill', every_ms = 5_000, duration_ms = 1_000, torn = true
    x.toml:2: faults.torn: unknown field; one of kind, name, on, duration_ms, process, keep_quorum, every_ms, from_ms, until_ms, at_ms, when, by, times

    kind = 'kill', every_ms = 5_000, duration = 1_000
    x.toml:2: faults.duration: unknown field; did you mean duration_ms?

    kind = 'kill', every_ms = 5_000, duration_ms = 1_000, run_ms = 9_000
    x.toml:2: faults.run_ms: unknown field of this table; move it to the top, above the first [table]

    kind = 'kill', every_ms = 9_000, duration_ms = 1, on = 'n8'
    x.toml:2: faults.on = 'n8': unknown; one of leader, follower, any, all, rolling, learner, spare, n1, n2, n3, n4, n5, n6, n7

    kind = 'kill', every_ms = 9_000, duration_ms = 1, on = 'n4'
    x.toml:2: faults.on = 'n4': expected a node of the cluster, up to n3

    kind = 'kill', every_ms = 9_000, duration_ms = 1, on = 'all'
    x.toml:2: faults.keep_quorum = true (the default): this fault always costs a cluster of 3 its quorum; expected false

    kind = 'kill', every_ms = 9_000, duration_ms = 1 }, { kind = 'kill', every_ms = 9_000, duration_ms = 1
    x.toml:2: faults.kind = 'kill': another fault has the name "kill" already; give this one a name of its own

    kind = 'kill', every_ms = 9_000, duration_ms = 1 }, { kind = 'pause', name = 'kill', every_ms = 9_000, duration_ms = 1
    x.toml:2: faults.name = 'kill': another fault has the name "kill" already; give this one a name of its own

    kind = 'loss', every_ms = 9_000, duration_ms = 1, percent = [1, 100]
    x.toml:2: faults.percent = [1, 100]: expected a number from 0 to 90, in percent, or [least, most]

    kind = 'slow_fsync', every_ms = 9_000, duration_ms = 1, extra_ms = 9, stalled = true
    x.toml:2: faults.extra_ms = 9: a stalled disk does no fsync; expected either extra_ms or stalled = true

    kind = 'bit_rot', every_ms = 9_000, duration_ms = 1, keep_quorum = false
    x.toml:1: expect.outcome = "converges" (the default): bit_rot may destroy the data of a quorum; expected refuses

    kind = 'bit_rot', every_ms = 9_000, duration_ms = 1, on = 'all', keep_quorum = false
    x.toml:1: expect.outcome = "converges" (the default): bit_rot may destroy the data of a quorum; expected refuses
    x.toml:2: faults.on = 'all': expected one node
    "#);
}

#[test]
fn settings_under_which_a_correct_cluster_would_fail() {
    let texts = [
        "workload.users = 1\nfaults = [{ kind = 'recovery_drill', at_ms = [9_000], duration_ms = 1 }]",
        "network = { latency_us_min = 6_000, latency_us_mean = 6_000 }\n\
         disk = { sync_us_min = 1, sync_us_mean = 1 }\nbounds.exact = true",
        "cluster.turn_us_mean = 1_000\nnetwork = { latency_us_min = 9, latency_us_mean = 9 }\n\
         disk = { sync_us_min = 1, sync_us_mean = 1 }\nbounds.exact = true",
    ];
    let errors = report(CLAIM, &texts, "");
    assert!(errors.contains(": bounds: exact = true needs fast members"), "{errors}");
    assert!(errors.contains("the trial recovery_drill does not log in"), "{errors}");
    assert!(errors.contains("expected a cluster.heartbeat_ms of at least 120"), "{errors}");
}

#[test]
fn mistakes_of_time() {
    let texts = [
        "every_ms = 5_000, duration_ms = [2_000, 1_000]",
        "every_ms = 5_000, duration_ms = [1_000, 5_000]",
        "every_ms = 5_000, duration_ms = [1_000]",
        "every_ms = 70_000, duration_ms = 1",
        "every_ms = 1_000, from_ms = 60_000, duration_ms = 1",
        "every_ms = 1_000, until_ms = 60_001, duration_ms = 1",
        "at_ms = [], duration_ms = 1",
        "at_ms = [-1], duration_ms = 1",
        "at_ms = [1_000, 1_999], duration_ms = [1, 1_000]",
        "at_ms = [59_001], duration_ms = 1_000",
        "at_ms = [1], every_ms = 9, duration_ms = 1",
    ];
    let prefix = format!("{CLAIM}faults = [{{ kind = 'kill', ");
    insta::assert_snapshot!(report(&prefix, &texts, " }]"), @"
    every_ms = 5_000, duration_ms = [2_000, 1_000]
    x.toml:2: faults.duration_ms = [2_000, 1_000]: expected a whole number from 1 to 3600000, or [least, most]

    every_ms = 5_000, duration_ms = [1_000, 5_000]
    x.toml:2: faults.duration_ms = [1_000, 5_000]: expected less than every_ms = 5000

    every_ms = 5_000, duration_ms = [1_000]
    x.toml:2: faults.duration_ms = [1_000]: expected a whole number from 1 to 3600000, or [least, most]

    every_ms = 70_000, duration_ms = 1
    x.toml:2: faults.every_ms = 70_000: expected at most 60000, the time from from_ms to until_ms

    every_ms = 1_000, from_ms = 60_000, duration_ms = 1
    x.toml:2: faults.from_ms = 60_000: expected less than until_ms = 60000

    every_ms = 1_000, until_ms = 60_001, duration_ms = 1
    x.toml:2: faults.until_ms = 60_001: expected at most run_ms = 60000

    at_ms = [], duration_ms = 1
    x.toml:2: faults.at_ms = []: expected at least one time

    at_ms = [-1], duration_ms = 1
    x.toml:2: faults.at_ms = [-1]: expected a list of whole numbers

    at_ms = [1_000, 1_999], duration_ms = [1, 1_000]
    x.toml:2: faults.at_ms = [1_000, 1_999]: expected times in order, with room for duration_ms = 1000 between 1000 and 1999

    at_ms = [59_001], duration_ms = 1_000
    x.toml:2: faults.at_ms = [59_001]: expected the last to end, after duration_ms = 1000, by run_ms = 60000

    at_ms = [1], every_ms = 9, duration_ms = 1
    x.toml:2: faults.every_ms = 9: expected either this or at_ms
    ");
}

#[test]
fn mistakes_of_a_partition() {
    let texts = [
        "shape = 'ring' }]",
        "shape = 'majorities' }]",
        "shape = 'bridge', links = 'all' }]",
        "shape = 'one_way_in', on = 'all', keep_quorum = false }]",
        "on = 'leader', links = 'clients' }]\ncluster.nodes = 1",
        "shape = 'halves' }]\ncluster.nodes = 2",
    ];
    let prefix = format!("{CLAIM}faults = [{{ kind = 'partition', every_ms = 9_000, duration_ms = 1_000, ");
    insta::assert_snapshot!(report(&prefix, &texts, ""), @"
    shape = 'ring' }]
    x.toml:2: faults.shape = 'ring': unknown; one of isolate, halves, even, one_way_in, one_way_out, bridge, majorities

    shape = 'majorities' }]
    x.toml:2: faults.shape = 'majorities': expected a cluster of at least 4 nodes, not 3

    shape = 'bridge', links = 'all' }]
    x.toml:2: faults.links = 'all': this shape applies only between members; use links = nodes, or the shape isolate, one_way_in or one_way_out

    shape = 'one_way_in', on = 'all', keep_quorum = false }]
    x.toml:2: faults.shape = 'one_way_in': expected isolate, because all nodes are targets

    on = 'leader', links = 'clients' }]
    cluster.nodes = 1
    x.toml:2: faults.on = 'leader': a cluster of one node has no other roles; expected any

    shape = 'halves' }]
    cluster.nodes = 2
    x.toml:2: faults.keep_quorum = true (the default): this fault always costs a cluster of 2 its quorum; expected false
    ");
}

#[test]
fn all_mistakes_are_reported_together() {
    let text = r#"
        claim = "Whatever"
        run_ms = "long"

        [cluster]
        nodes = 9
        heart = true

        [[faults]]
        kind = "power_loss"
        on = "everyone"
        every_ms = 1_000
        duration_ms = 0

        [[faults]]
        kind = "powerloss"

        [[faults]]
        kind = "latency"
        on = "n3"
        every_ms = "often"
        duration_ms = 2_000
    "#;
    insta::assert_snapshot!(mistakes(text), @r#"
    x.toml:3: run_ms = "long": expected a whole number from 1000 to 86400000
    x.toml:6: cluster.nodes = 9: expected a whole number from 0 to 7
    x.toml:7: cluster.heart: unknown field; did you mean heartbeat_ms?
    x.toml:11: faults.on = "everyone": unknown; one of leader, follower, any, all, rolling, learner, spare, n1, n2, n3, n4, n5, n6, n7
    x.toml:13: faults.duration_ms = 0: expected a whole number from 1 to 3600000, or [least, most]
    x.toml:16: faults.kind = "powerloss": unknown; did you mean power_loss?
    x.toml:18: faults.extra_ms: missing; expected a whole number from 1 to 60000, or [least, most]. Each link adds this much latency in each direction.
    x.toml:21: faults.every_ms = "often": expected a whole number from 1 to 86400000
    "#);
}

#[test]
fn a_file_that_cannot_be_read_is_named() {
    let error = Scenario::load(Path::new("nowhere/x.toml")).unwrap_err().to_string();
    assert!(error.starts_with("nowhere/x.toml: cannot be read: "), "{error}");
}

#[test]
fn mistakes_of_calls() {
    #[track_caller]
    fn check(calls: &str, expected: &str) {
        let text = format!("{CLAIM}\ncalls = [{calls}]");
        let error = Scenario::parse("x.toml", &text).expect_err("it has a mistake").to_string();
        assert!(error.contains(expected), "{error}");
    }
    let call = |number: u64, at: u64, node: u64| {
        format!("{{ at_us = {at}, client = 1, call = {number}, node = {node}, request = {{ put = {{ key = 'a' }} }} }}")
    };
    check(&call(1, 1, 9), "expected clients below 64, and nodes from 1 to 3");
    check(&format!("{}, {}", call(1, 1, 1), call(1, 2, 1)), "two calls of a client have the same number");
    check(&format!("{}, {}", call(1, 2, 1), call(2, 1, 1)), "a call is before one with an earlier time");
    check(&call(1, 1, 1).replace("put", "get"), "unknown variant `get`");
    check(&call(1, 1, 1).replace("key", "colour"), "unknown field `colour`");
}

#[test]
fn all_that_a_world_lacks_is_named_at_once() {
    let error = |text: &str| Scenario::parse("x.toml", &format!("claim = 'Nothing.'\n{text}")).unwrap_err().to_string();
    let text = error("world = 'fast'\ncluster.jwt = true\nworkload = { users = 1, fragment_percent = 5 }");
    assert!(text.contains("cluster.jwt; workload.fragment_percent; workload.users; remove that"), "{text}");
    assert!(error("network.doubled_percent = 1").contains("only the fast world has network.doubled_percent"));
    let faults = "faults = [{ kind = 'random_operators', period_ms = 5, at_ms = [1], duration_ms = 9 }, \
                  { kind = 'replace_member', at_ms = [1], duration_ms = 9 }]";
    assert!(error(faults).contains("only the fast world has this fault"));
    assert!(error(&format!("world = 'fast'\n{faults}")).contains("beside random_operators"));
}

#[test]
fn a_name_with_a_mistake_is_similar_to_the_right_one() {
    assert_eq!(similar("crash/leader-powerloss").first(), Some(&"crash/leader-power-loss"));
    assert_eq!(similar("scenarios/leader-power-loss.toml").first(), Some(&"crash/leader-power-loss"));
    assert!(similar("x.toml").is_empty());
}
