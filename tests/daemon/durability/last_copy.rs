//! The last correct copy of the data is never replaced, and a member that has refused its data directory keeps refusing
//! it.
use detcd_tests::support::{
    Addresses, Cluster, ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test},
    clients::{auth::call, calls::put_keys},
    cluster::Member,
    wait,
};
use serde_json::{Value, json};
use std::{fs, path::Path, process::Command};

/// The key `precious` and its value `right`, in base64 for the JSON gateway.
const KEY: &str = "cHJlY2lvdXM=";
const RIGHT: &str = "cmlnaHQ=";

fn prepare(binary: &Path) -> Option<Cluster> {
    (!etcd_is_under_test()).then(|| Cluster::prepare(binary, &Addresses::reserve(3)))
}

fn put_precious(cluster: &Cluster) {
    call(&cluster.members[0].site(), "", "kv/put", json!({ "key": KEY, "value": RIGHT })).expect("a put");
    cluster.catch_up();
}

fn repair_by_itself(member: &mut Member) {
    member.set("auto-repair", "true");
    member.set("feature-gates", "InitialCorruptCheck=true");
}

#[track_caller]
fn assert_refuses(member: &mut Member, words: &str) {
    member.launch();
    let code = member.wait_ended(wait::BOUND).and_then(|status| status.code());
    assert!(code == Some(1) && member.log_text().contains(words), "{code:?}: {}", member.log_text());
}

/// Starts a new cluster from this member's data alone, as the runbook describes, and checks that it has the key.
#[track_caller]
fn assert_has_precious(member: &mut Member) {
    member.set("force-new-cluster", "true");
    member.restart();
    let found = call(&member.site(), "", "kv/range", json!({ "key": KEY })).expect("a range");
    assert_eq!(found["kvs"][0]["value"], RIGHT);
}

/// Stops the member, copies its directory, and starts it again.
fn back_up(member: &mut Member) {
    member.stop();
    let copied =
        Command::new("cp").arg("-a").arg(&member.data_dir).arg(member.data_dir.with_extension("copy")).status();
    assert!(copied.expect("cp runs").success());
    member.restart();
}

/// Waits until every member has an active stream from both of its peers. Only then do the peers know that the member
/// has started again.
fn wait_for_streams(cluster: &Cluster) {
    for member in &cluster.members {
        wait::until("it receives from both peers", || {
            let log = member.log_text();
            log.matches("peer became active").count() == 2 + log.matches("peer became inactive").count()
        });
    }
}

fn put_back(member: &Member) {
    fs::remove_dir_all(&member.data_dir).expect("its directory");
    fs::rename(member.data_dir.with_extension("copy"), &member.data_dir).expect("its copy");
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn the_last_directory_of_etcd_stays_if_the_others_begin_anew() {
    let Some(mut cluster) = prepare(&ReferenceEtcd::find().etcd()) else { return };
    cluster.start_all();
    put_precious(&cluster);
    cluster.member(2).stop();
    cluster.members[..2].iter_mut().for_each(Member::kill9);
    cluster.members.iter_mut().for_each(|member| member.set_binary(&detcd()));
    let [first, second, last] = &mut cluster.members[..] else { panic!("there are three") };
    for member in [&mut *first, &mut *second] {
        fs::remove_dir_all(&member.data_dir).expect("its directory");
        member.launch();
    }
    [&mut *first, second].into_iter().for_each(Member::wait_ready);
    put_keys(first.address.client, 100);
    repair_by_itself(last);
    assert_refuses(last, "it may have the only right data");
    last.set("feature-gates", "InitialCorruptCheck=false");
    assert_refuses(last, "this member has never run in its cluster");
    assert_has_precious(last);
}

#[test]
fn wrong_data_that_a_snapshot_has_spread_does_not_replace_the_right_data() {
    let Some(mut cluster) = prepare(&detcd()) else { return };
    cluster.members.iter_mut().for_each(|member| member.set("auto-repair", "true"));
    cluster.start_all();
    put_precious(&cluster);
    cluster.members.iter().for_each(|member| member.wait_logged("this member's data is confirmed"));
    cluster.member(1).stop();
    put_keys(cluster.members[0].address.client, 1);
    cluster.catch_up();
    cluster.member(2).stop();
    cluster.member(0).stop();
    // Change the value in the file, and clear the checksum that would reveal the change.
    let db = cluster.members[0].data_dir.join("member/snap/db");
    let mut bytes = fs::read(&db).expect("a db");
    let at = bytes.windows(5).position(|part| part == b"right").expect("the value");
    bytes[at..at + 5].copy_from_slice(b"wrong");
    bytes[80..96].fill(0);
    fs::write(db, bytes).expect("it can be written");
    cluster.member(0).launch();
    cluster.member(1).restart();
    cluster.members[1].wait_logged("applied snapshot");
    repair_by_itself(cluster.member(2));
    assert_refuses(cluster.member(2), "it may have the only right data");
    assert_has_precious(cluster.member(2));
}

#[test]
fn an_old_copy_is_still_refused_after_a_thousand_starts() {
    let Some(mut cluster) = prepare(&detcd()) else { return };
    cluster.start_all();
    back_up(cluster.member(0));
    wait_for_streams(&cluster);
    let member = cluster.member(0);
    member.stop();
    put_back(member);
    // Add 998 run ids to `directory.json`, as if the member had refused to start 998 times. Really starting it that
    // often would take 20 minutes.
    let path = member.data_dir.join("member/directory.json");
    let text = fs::read_to_string(&path).expect("the file");
    let mut content: Value = serde_json::from_str(text.lines().nth(1).expect("two lines")).expect("JSON");
    content["runs"].as_array_mut().expect("a list").extend((1..=998).map(Value::from));
    let json = content.to_string();
    fs::write(path, format!("{:08x}\n{json}\n", crc32c::crc32c(json.as_bytes()))).expect("it can be written");
    for _ in 0..3 {
        assert_refuses(member, "it knows this member with a newer copy");
    }
}

#[test]
fn copies_that_were_made_member_by_member_serve_if_the_advice_is_followed() {
    let Some(mut cluster) = prepare(&detcd()) else { return };
    cluster.start_all();
    for number in 0..3 {
        // Write the key just before the last backup, so that the other two backups lack it.
        if number == 2 {
            put_precious(&cluster);
        }
        back_up(cluster.member(number));
        wait_for_streams(&cluster);
    }
    cluster.members.iter_mut().for_each(Member::kill9);
    cluster.members.iter().for_each(put_back);
    cluster.member(2).launch();
    for number in 0..2 {
        assert_refuses(cluster.member(number), "start the one with the newest copy once with --force-new-cluster");
    }
    cluster.member(2).stop();
    assert_has_precious(cluster.member(2));
}
