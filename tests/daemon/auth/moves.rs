//! A cluster with authentication moves from etcd to detcd and back. Users keep their passwords and permissions, and the
//! hashes stay equal.
use super::{as_root, get, prepare, put, refused};
use detcd_tests::support::{
    Cluster, ReferenceEtcd,
    binaries::detcd,
    clients::{
        auth::{call, enable, log_in},
        etcdctl::etcdutl,
        versions,
    },
    cluster::Member,
    files,
};
use serde_json::{Value, json};
use std::{env, fs, path::Path};

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn users_move_from_etcd_35_and_back() {
    let reference = ReferenceEtcd::find();
    move_and_return(&reference, &reference.etcd_35(), &reference.etcd_35());
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn users_move_from_etcd_36_and_back() {
    let reference = ReferenceEtcd::find();
    move_and_return(&reference, &reference.etcd(), &reference.etcd());
}

#[test]
#[ignore = "needs many versions of etcd: run cargo xtask takeover"]
fn users_move_from_a_release_and_back() {
    let reference = ReferenceEtcd::find();
    let from = env::var_os("DETCD_FROM").expect("DETCD_FROM is the path of the etcd to take over from");
    let to = env::var_os("DETCD_TO").expect("DETCD_TO is the path of the etcd that gets the directories back");
    move_and_return(&reference, Path::new(&from), Path::new(&to));
}

fn move_and_return(reference: &ReferenceEtcd, from: &Path, to: &Path) {
    let mut cluster = prepare(from, 3);
    cluster.start_all();
    enable(&cluster.members[0].site());
    // The last member is stopped, so that it must later fetch the next entries from the others' logs.
    cluster.member(2).stop();
    let before = change(reference, &cluster.members[0], "bob");
    switch(&mut cluster, &detcd());
    check(reference, &cluster, &["bob"], &before);
    versions::wait_for(versions::DETCD, &cluster);
    let version = versions::of_binary(to);
    if version < versions::DETCD {
        as_root(reference, &cluster.members[0], &format!("downgrade enable {}.{}", version.major, version.minor));
        versions::wait_for(version, &cluster);
    }
    // The last member is stopped again, so that etcd has to apply entries that detcd wrote.
    cluster.member(2).stop();
    let before = change(reference, &cluster.members[0], "cleo");
    switch(&mut cluster, to);
    check(reference, &cluster, &["bob", "cleo"], &before);
}

fn switch(cluster: &mut Cluster, binary: &Path) {
    cluster.members.iter_mut().filter(|member| member.runs()).for_each(|member| _ = member.stop());
    cluster.members.iter_mut().for_each(|member| member.set_binary(binary));
    cluster.start_all();
}

/// Adds a user whose password is its name. Then makes a put as that user, which is refused and must not take effect on
/// any member, and a put as root. Returns the resulting [`state`].
fn change(reference: &ReferenceEtcd, member: &Member, user: &str) -> Value {
    let site = &member.site();
    let root = log_in(site, "root", "secret").unwrap();
    call(site, &root, "auth/user/add", json!({ "name": user, "password": "first" })).unwrap();
    call(site, &root, "auth/user/changepw", json!({ "name": user, "password": user })).unwrap();
    call(site, &root, "auth/user/grant", json!({ "user": user, "role": "reader" })).unwrap();
    assert_eq!(put(site, &log_in(site, user, user).unwrap()), refused("permission denied"));
    assert_eq!(put(site, &root), Ok(()));
    state(reference, member)
}

/// Returns the hash of the keys and the auth revision.
fn state(reference: &ReferenceEtcd, member: &Member) -> Value {
    let site = &member.site();
    let root = log_in(site, "root", "secret").unwrap();
    let hashes: Value = serde_json::from_str(&as_root(reference, member, "endpoint hashkv -w json")).unwrap();
    let hash = &hashes[0]["HashKV"];
    assert!(hash["hash"].is_number(), "{hashes}");
    let status = call(site, &root, "auth/status", json!({})).unwrap();
    json!([hash["hash"], hash["header"]["revision"], status["authRevision"], status["enabled"]])
}

#[track_caller]
fn check(reference: &ReferenceEtcd, cluster: &Cluster, users: &[&str], expected: &Value) {
    for member in &cluster.members {
        let site = member.site();
        assert_eq!(&state(reference, member), expected, "{}", member.address.name);
        assert_eq!(get(&site, ""), refused("user name is empty"));
        for (user, password) in users.iter().map(|user| (*user, *user)).chain([("ann", "apple")]) {
            let token = log_in(&site, user, password).unwrap();
            assert_eq!((get(&site, &token), put(&site, &token)), (Ok(()), refused("permission denied")), "{user}");
            assert_eq!(log_in(&site, user, "first"), refused("authentication failed, invalid user ID or password"));
        }
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_backup_has_the_users_whichever_server_saves_and_restores_it() {
    let reference = ReferenceEtcd::find();
    for (saver, restorer) in [(reference.etcd(), detcd()), (detcd(), reference.etcd())] {
        let mut cluster = prepare(&saver, 1);
        cluster.start_all();
        enable(&cluster.members[0].site());
        let before = change(&reference, &cluster.members[0], "bob");
        let dir = files::temp_dir();
        let backup = dir.path().join("backup").display().to_string();
        as_root(&reference, &cluster.members[0], &format!("snapshot save {backup}"));
        let member = cluster.member(0);
        member.stop();
        fs::remove_dir_all(&member.data_dir).unwrap();
        let starts = ["--name", "--data-dir", "--initial-cluster=", "--initial-advertise-peer-urls"];
        let flags = member.args().iter().filter(|arg| starts.iter().any(|start| arg.starts_with(start)));
        let args: Vec<_> = ["snapshot", "restore", &backup].into_iter().chain(flags.map(String::as_str)).collect();
        etcdutl(&reference, &args);
        switch(&mut cluster, &restorer);
        check(&reference, &cluster, &["bob"], &before);
    }
}
