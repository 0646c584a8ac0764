//! One bit of one member's data flips. The cluster identifies that member and repairs it.
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::{
        calls::{make_leader, member_id, put_keys, runtime},
        conf_changes,
        load::Load,
    },
    cluster::Member,
    net::http,
    process::{self, Output},
    wait,
};
use regex::bytes::Regex;
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// A value that occurs nowhere else in a process or a file. Flipping one bit turns it into `WRONG`.
const VALUE: &str = "the-value-whose-bit-flips-0";
const WRONG: &str = "the-value-whose-bit-flips-1";

/// Starts three members and writes the value. Member 0 leads.
fn start(flags: &[(&str, &str)]) -> Option<Cluster> {
    if etcd_is_under_test() {
        return None;
    }
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(3));
    for member in &mut cluster.members {
        flags.iter().for_each(|(flag, value)| member.set(flag, value));
    }
    cluster.start_all();
    runtime().block_on(async {
        make_leader(&cluster, 0).await;
        conf_changes::put(&cluster.members[0].site(), "precious", VALUE.into()).await.expect("a put");
    });
    cluster.catch_up();
    Some(cluster)
}

fn ctl(member: &Member, line: &str) -> Output {
    let mut command = Command::new(detcd());
    command.args(["ctl", "--endpoints", &member.address.endpoint()]).args(line.split(' '));
    process::run(command, "", wait::BOUND)
}

fn own_value(member: &Member) -> String {
    ctl(member, "get precious --consistency=s --print-value-only").stdout.trim().to_owned()
}

fn id(member: &Member) -> String {
    format!("{:x}", runtime().block_on(member_id(member)))
}

fn wait_until_confirmed(member: &Member) {
    let ask = || http::send(member.address.peer, "GET /members/hashkv", &[], "{}");
    wait::until("its data is confirmed", || ask().is_ok_and(|answer| answer.body.contains(r#""is_confirmed":true"#)));
}

fn snap_file(member: &Member, name: &str) -> PathBuf {
    member.data_dir.join("member/snap").join(name)
}

fn places(bytes: &[u8], text: &str) -> Vec<u64> {
    Regex::new(text).expect("plain text").find_iter(bytes).map(|found| found.start() as u64).collect()
}

fn has(path: &Path, text: &str) -> bool {
    !places(&fs::read(path).unwrap_or_default(), text).is_empty()
}

fn flip_in_file(path: &Path) {
    let place = places(&fs::read(path).expect("a snapshot"), VALUE)[0];
    let file = File::options().write(true).open(path).expect("it can be written");
    file.write_all_at(WRONG.as_bytes(), place).expect("it can be written");
}

/// Flips a bit of `VALUE` in the running member's memory. It changes every copy of the value, because the test cannot
/// tell which copy belongs to the store.
fn flip_in_memory(member: &mut Member) {
    let process = Path::new("/proc").join(member.process_id().to_string());
    let memory = File::options()
        .read(true)
        .write(true)
        .open(process.join("mem"))
        .expect("this process may change the memory of its child");
    member.pause();
    for line in fs::read_to_string(process.join("maps"))
        .expect("the process has maps")
        .lines()
        .filter(|line| line.contains(" rw-p 00000000 00:00 "))
    {
        let mut bounds = line.split(['-', ' ']).map(|number| u64::from_str_radix(number, 16).expect("an address"));
        let (start, end) = (bounds.next().expect("a start"), bounds.next().expect("an end"));
        let mut bytes = vec![0; (end - start) as usize];
        memory.read_exact_at(&mut bytes, start).expect("its memory can be read");
        for place in places(&bytes, VALUE) {
            memory.write_all_at(WRONG.as_bytes(), start + place).expect("its memory can be written");
        }
    }
    member.resume();
}

#[test]
#[cfg_attr(no_ptrace, ignore = "needs the right to change the memory of a child process (kernel.yama.ptrace_scope)")]
fn a_bit_in_memory_is_repaired_by_the_scheduled_check_while_puts_go_on() {
    let Some(mut cluster) = start(&[("corrupt-check-time", "1s"), ("auto-repair", "true")]) else { return };
    let runtime = runtime();
    let load =
        Load::with_pauses(&runtime, cluster.members.iter().map(Member::site).collect(), Duration::from_millis(10));
    // Damage a follower first, and then the leader. The leader must recognise that its own data is the damaged copy.
    for wrong in [2, 0] {
        runtime.block_on(make_leader(&cluster, 0));
        cluster.members.iter().for_each(wait_until_confirmed);
        let id = id(&cluster.members[wrong]);
        let is_passed_check = |line: &&str| line.contains("same data");
        flip_in_memory(cluster.member(wrong));
        let checks_before = cluster.members[0].log_text().lines().filter(is_passed_check).count();
        let is_naming = |line: &str| line.contains("this member is corrupt") && line.contains(&id);
        wait::until("the member is named", || cluster.members[0].log_text().lines().any(is_naming));
        let log = cluster.members[0].log_text();
        let passed = log.lines().take_while(|line| !is_naming(line)).filter(is_passed_check).count();
        assert!(passed <= checks_before + 1, "only a check that was under way may miss it: {log}");
        cluster.members[wrong].wait_logged("repaired this member");
        cluster.members[wrong].catch_up();
        assert_eq!(own_value(&cluster.members[wrong]), VALUE);
        assert!(has(&snap_file(&cluster.members[wrong], "before-repair.db"), WRONG));
        assert_eq!(ctl(&cluster.members[1], "check data").code, Some(0));
        load.await_progress(load.acknowledged());
        runtime.block_on(load.check()).expect("no write is lost");
    }
    load.stop();
    assert!(load.final_errors().is_empty(), "no alarm has stopped the puts: {:?}", load.final_errors());
    cluster.members.iter().for_each(wait_until_confirmed);
    // If a member's data is damaged again within an hour of a repair, it is not repaired again. The leader raises the
    // alarm instead.
    flip_in_memory(cluster.member(2));
    wait::until("the alarm is raised", || ctl(&cluster.members[1], "alarm list").stdout.contains("CORRUPT"));
}

#[test]
#[cfg_attr(no_ptrace, ignore = "needs the right to change the memory of a child process (kernel.yama.ptrace_scope)")]
fn one_command_repairs_the_member_and_disarms_its_alarm() {
    let Some(mut cluster) = start(&[("corrupt-check-time", "1s")]) else { return };
    let (right, wrong) = (id(&cluster.members[1]), id(&cluster.members[0]));
    flip_in_memory(cluster.member(0));
    let member = &cluster.members[0];
    wait::until("the alarm is raised", || ctl(member, "alarm list").stdout.contains("CORRUPT"));
    let checked = ctl(member, "check data");
    assert!(checked.code == Some(1) && checked.stdout.contains(&format!("{wrong}, m0, differs")), "{checked:?}");
    let refused = ctl(member, &format!("member repair {right}"));
    assert!(refused.code == Some(1) && refused.stderr.contains("must be a quorum"), "{refused:?}");
    let unknown = ctl(member, "member repair 123");
    assert!(unknown.code == Some(1) && unknown.stderr.contains("member not found"), "{unknown:?}");
    let repaired = ctl(member, &format!("member repair {wrong}"));
    assert_eq!(repaired.code, Some(0), "{repaired:?}");
    assert_eq!((own_value(member), ctl(member, "put k v").code), (VALUE.to_owned(), Some(0)));
    assert!(has(&snap_file(member, "before-repair.db"), WRONG));
    cluster.member(0).kill9();
    cluster.member(0).restart();
    assert_eq!(own_value(&cluster.members[0]), VALUE);
}

#[test]
fn a_bit_in_the_file_of_a_running_member_is_found_and_the_file_is_written_anew() {
    let Some(mut cluster) = start(&[("corrupt-check-time", "1s"), ("snapshot-count", "1")]) else { return };
    let db = snap_file(&cluster.members[2], "db");
    wait::until("a checkpoint has the value", || {
        put_keys(cluster.members[0].address.client, 1);
        has(&db, VALUE)
    });
    // The bit is flipped repeatedly, because a running checkpoint may replace the file before the member reads it.
    wait::until("the damage is found", || {
        let is_found = cluster.members[2].log_text().contains("a file of this member is damaged");
        if !is_found && has(&db, VALUE) {
            flip_in_file(&db);
        }
        is_found
    });
    wait::until("the file is right again", || has(&db, VALUE));
    cluster.member(2).kill9();
    cluster.member(2).restart();
    assert_eq!(own_value(&cluster.members[2]), VALUE);
}

#[test]
fn a_bit_in_a_value_that_only_the_file_has_is_never_served() {
    let Some(mut cluster) = start(&[]) else { return };
    let long = format!("a-long-value{}", "-".repeat(2_000));
    let site = cluster.members[0].site();
    runtime().block_on(conf_changes::put(&site, "long", long.clone().into())).expect("a put");
    cluster.catch_up();
    let member = cluster.member(2);
    member.stop();
    member.restart();
    let read = |member: &Member| ctl(member, "get long --consistency=s --print-value-only --command-timeout=1s").stdout;
    let right = read(member);
    assert_eq!(right.trim_end(), long);
    // The file may be replaced by a checkpoint just after the bit is flipped, and then the value is right again.
    wait::until("the member has found the damage", || {
        let db = snap_file(member, "db");
        let place = places(&fs::read(&db).expect("a snapshot"), "a-long-value")[0];
        File::options().write(true).open(db).and_then(|file| file.write_all_at(b"+", place + 99)).expect("a write");
        let found = read(member);
        assert!(found.is_empty() || found == right, "{found}");
        member.wait_ended(Duration::from_millis(100)).is_some()
    });
    assert!(member.log_text().contains("does not match its checksum"), "{}", member.log_text());
    member.set("auto-repair", "true");
    member.restart();
    assert_eq!(read(member), right);
}

#[test]
fn a_member_with_a_damaged_file_starts_only_with_auto_repair() {
    let Some(mut cluster) = start(&[]) else { return };
    cluster.member(2).stop();
    flip_in_file(&snap_file(&cluster.members[2], "db"));
    put_keys(cluster.members[0].address.client, 5);
    let member = cluster.member(2);
    member.launch();
    assert_eq!(member.wait_ended(wait::BOUND).and_then(|status| status.code()), Some(1));
    assert!(member.log_text().contains("--auto-repair fetches the data"), "{}", member.log_text());
    member.set("auto-repair", "true");
    member.restart();
    assert_eq!(own_value(member), VALUE);
    assert!(has(&snap_file(member, "before-repair.db"), WRONG));
    assert_eq!(ctl(member, "check data").code, Some(0));
}

#[test]
#[cfg_attr(no_ptrace, ignore = "needs the right to change the memory of a child process (kernel.yama.ptrace_scope)")]
fn a_repair_waits_until_a_quorum_confirms_the_data() {
    let Some(mut cluster) = start(&[("auto-repair", "true")]) else { return };
    cluster.member(2).stop();
    cluster.member(1).stop();
    flip_in_file(&snap_file(&cluster.members[2], "db"));
    flip_in_memory(cluster.member(0));
    cluster.member(2).launch();
    let attempts = |member: &Member| member.log_text().matches("cannot compare the data").count();
    wait::until("it has refused what only one member has", || attempts(&cluster.members[2]) >= 2);
    cluster.member(2).kill9();
    let files = fs::read_dir(snap_file(&cluster.members[2], "")).expect("a directory");
    let names: Vec<_> = files.flatten().map(|file| file.file_name().to_string_lossy().into_owned()).collect();
    assert!(!names.iter().any(|name| name.ends_with(".snap.db") || name == "before-repair.db"), "{names:?}");
}

#[test]
fn only_a_member_gets_a_snapshot_at_the_peer_port() {
    let Some(cluster) = start(&[]) else { return };
    let (peer, member) = (cluster.members[0].address.peer, id(&cluster.members[1]));
    let members = http::get(peer, "/members").expect("a response");
    let own = &members.headers["x-etcd-cluster-id"];
    let status = |cluster: &str, from: &str| {
        let headers = [("X-Server-Version", "3.6.0"), ("X-Etcd-Cluster-ID", cluster), ("X-Server-From", from)];
        // No member has reached this index, so no snapshot file is sent.
        let headers = [&headers[..], &[("X-Detcd-Index", "ffffff")]].concat();
        http::send(peer, "GET /detcd/snapshot", &headers, "").expect("a response").status
    };
    assert_eq!([status("5", &member), status(own, "5"), status(own, &member)], [412, 404, 503]);
}

/// A member that has skipped a write has no hash for the newest revision. If it answered without a hash, it would never
/// be identified as damaged.
#[test]
fn a_member_that_lacks_a_committed_revision_tells_the_hash_of_what_it_has() {
    let Some(cluster) = start(&[]) else { return };
    let peer = cluster.members[0].address.peer;
    let members = http::get(peer, "/members").expect("a response");
    let headers = [("X-Etcd-Cluster-ID", members.headers["x-etcd-cluster-id"].as_str())];
    let ask = |question| http::send(peer, "GET /members/hashkv", &headers, question).expect("a response");
    let present = ask("{}");
    let lacking = ask(r#"{"revision":1000,"is_committed":true}"#);
    assert_eq!((lacking.status, lacking.body), (200, present.body));
    // For a future revision, the member returns the error that etcd expects.
    assert_eq!(ask(r#"{"revision":1000}"#).status, 400);
}
