//! Tests the recordings that real members write with `--flight-recorder`, and their replay.
use std::{env, fs, os::unix::fs::PermissionsExt, path::Path, time::Duration};

use detcd_core::flight::{Cause, FORMAT};
use detcd_oracle::checkers::Verdict;
use detcd_sim::replay::{End, Replay, replay};
use detcd_sim_core::scenario::Scenario;
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::{
        auth,
        calls::{make_leader, member_id, runtime},
        conf_changes,
        load::Load,
    },
    cluster::Member,
    wait,
};

/// Starts three members with the flight recorder on. Member 0 leads.
fn start(prepare: impl Fn(usize, &mut Member)) -> Option<Cluster> {
    if etcd_is_under_test() {
        return None;
    }
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(3));
    for (number, member) in cluster.members.iter_mut().enumerate() {
        member.set("flight-recorder", "true");
        prepare(number, member);
    }
    cluster.start_all();
    runtime().block_on(make_leader(&cluster, 0));
    Some(cluster)
}

/// Waits until the member has written its only recording, and returns the file's name and content.
fn recording(member: &Member) -> (String, Vec<u8>) {
    member.wait_logged("wrote a flight recording");
    let files: Vec<_> = fs::read_dir(member.data_dir.join("recordings")).unwrap().map(Result::unwrap).collect();
    let [file] = &files[..] else { panic!("{files:?}") };
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap())
}

fn request(member: &Member) {
    fs::write(member.data_dir.join("recordings/request"), "").unwrap();
}

fn assert_agreement(replay: &Replay) {
    for (name, verdict) in &replay.run.checkers {
        assert!(matches!(verdict, Verdict::Holds { checked: 1.., .. }), "{name}\n{}", replay.report());
    }
}

/// With `DETCD_REWRITE=1` this test writes the recordings that `tests/sim/replay.rs` replays.
#[test]
#[cfg_attr(not(debug_assertions), ignore = "only a daemon with debug assertions has the injected bug")]
fn a_member_that_panics_under_load_is_replayed_to_the_same_input_and_digest() {
    let inject = |number, member: &mut Member| {
        if number == 0 {
            member.add_env("DETCD_REPORT_TWICE_FROM", "60");
        }
    };
    let Some(mut cluster) = start(inject) else { return };
    let runtime = runtime();
    let load =
        Load::with_pauses(&runtime, cluster.members.iter().map(Member::site).collect(), Duration::from_millis(20));
    assert!(cluster.members[0].wait_ended(wait::BOUND).is_some_and(|status| !status.success()));
    load.stop();
    // SAFETY: the process is a child of this one, and is running.
    unsafe { libc::kill(cluster.members[1].process_id() as i32, libc::SIGUSR1) };
    request(&cluster.members[2]);
    let files: Vec<_> = cluster.members.iter().map(recording).collect();
    assert!(files[0].0.starts_with("fault-") && files[1].0.starts_with("request-"));
    assert!(cluster.members[1..].iter_mut().all(|member| member.wait_ended(Duration::ZERO).is_none()));

    let replay = replay(&files, None).unwrap();
    let [first, second, third] = &replay.members[..] else { panic!("there are three") };
    assert!(matches!(&first.end, End::Stops(why) if why.contains("reported twice")), "{}", replay.report());
    assert!(first.mark.applied.0 >= 60 && first.mark.digest.0 != 0);
    assert_eq!([&second.end, &third.end], [&End::Whole; 2]);
    assert_agreement(&replay);
    let scenario = Scenario::parse("the end", &replay.scenario()).unwrap();
    assert!(scenario.faults.iter().any(|entry| entry.fault.kind() == "kill"));
    if env::var_os("DETCD_REWRITE").is_some() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/recordings/format-{FORMAT}"));
        fs::create_dir(&dir).expect("this format has no recordings yet");
        (0..)
            .zip(&files)
            .for_each(|(number, (_, bytes))| fs::write(dir.join(format!("m{number}.recording")), bytes).unwrap());
    }
}

#[test]
fn a_recording_without_values_begins_where_its_memory_ends() {
    const SECRET: &[u8] = b"a value that is a secret; ";
    let prepare = |_, member: &mut Member| {
        member.set("flight-recorder-values", "false");
        member.set("flight-recorder-bytes", "16777216");
    };
    let Some(cluster) = start(prepare) else { return };
    runtime().block_on(async {
        for _ in 0..25 {
            conf_changes::put(&cluster.members[0].site(), "key", SECRET.repeat(40_000)).await.expect("a put");
        }
    });
    cluster.members[..2].iter().for_each(request);
    let files: Vec<_> = cluster.members[..2].iter().map(recording).collect();
    let secret = regex::bytes::Regex::new("is a secret").unwrap();
    assert!(!files.iter().any(|(_, bytes)| secret.is_match(bytes)));
    let replay = replay(&files, Some(Duration::ZERO)).unwrap();
    assert!(replay.members.iter().all(|member| member.end == End::Whole), "{}", replay.report());
    assert!(replay.members[0].header.inputs_before > 0);
    assert_agreement(&replay);
}

#[test]
fn a_recording_with_values_has_no_token() {
    let Some(cluster) = start(|_, member| member.set("bcrypt-cost", "4")) else { return };
    let site = cluster.members[1].site();
    runtime().block_on(conf_changes::put(&site, "key", b"a plain value".to_vec())).expect("a put");
    auth::enable(&site);
    let token = auth::log_in(&site, "root", "secret").expect("a token");
    let (secret, _) = token.split_once('.').expect("a simple token");
    cluster.catch_up();
    cluster.members.iter().for_each(request);
    let files: Vec<_> = cluster.members.iter().map(recording).collect();
    for (_, bytes) in &files {
        let has = |text: &str| bytes.windows(text.len()).any(|part| part == text.as_bytes());
        assert!(has("a plain value") && !has(secret));
    }
    let replay = replay(&files, None).unwrap();
    assert!(replay.members.iter().all(|member| member.end == End::Whole), "{}", replay.report());
    assert_agreement(&replay);
}

#[test]
fn a_member_that_stops_with_an_error_writes_a_recording() {
    let Some(mut cluster) = start(|_, _| {}) else { return };
    let (sites, runtime) = ([cluster.members[0].site()], runtime());
    let id = runtime.block_on(member_id(&cluster.members[2]));
    runtime.block_on(conf_changes::remove(&sites, id)).expect("a removal");
    assert!(cluster.members[2].wait_ended(wait::BOUND).is_some());
    let replay = replay(&[recording(&cluster.members[2])], None).unwrap();
    assert!(matches!(&replay.members[0].header.cause, Cause::Failure(error) if error.contains("removed")));
    assert_eq!(replay.members[0].end, End::Whole);
}

#[test]
fn recordings_of_different_clusters_are_refused() {
    let clusters: Vec<_> = (0..2).filter_map(|_| start(|_, _| {})).collect();
    clusters.iter().for_each(|cluster| request(&cluster.members[0]));
    let files: Vec<_> = clusters.iter().map(|cluster| recording(&cluster.members[0])).collect();
    assert!(files.is_empty() || replay(&files, None).is_err_and(|error| error.contains("no member in common")));
}

#[test]
fn a_member_that_does_not_record_survives_the_signal() {
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
    cluster.start_all();
    // SAFETY: the process is a child of this one, and is running.
    unsafe { libc::kill(cluster.members[0].process_id() as i32, libc::SIGUSR1) };
    runtime().block_on(conf_changes::put(&cluster.members[0].site(), "key", b"value".to_vec())).expect("a put");
    assert!(cluster.members[0].wait_ended(Duration::ZERO).is_none());
}
