//! Members are upgraded one after another under load, and no acknowledged write is lost.
//!
//! `cargo xtask upgrade` builds the previous version, and runs this test with the path of its binary in `DETCD_BEFORE`.
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::detcd,
    clients::{
        calls::runtime,
        load::{Load, read_all},
    },
    net::http,
};
use std::{env, path::Path};

const MEMBERS: usize = 3;

#[test]
#[ignore = "needs the version before: run cargo xtask upgrade"]
fn members_are_upgraded_one_after_another() {
    let before = env::var_os("DETCD_BEFORE").expect("DETCD_BEFORE is the path of the version before");
    let mut cluster = Cluster::prepare(Path::new(&before), &Addresses::reserve(MEMBERS));
    cluster.start_all();
    let runtime = runtime();
    let load = Load::start(&runtime, cluster.members.iter().map(|member| member.site()).collect());
    load.await_progress(0);
    for number in 0..MEMBERS {
        let acknowledged = load.acknowledged();
        let member = cluster.member(number);
        // The first member is killed, so that the new version finds the old version's files in an arbitrary state.
        match number {
            0 => member.kill9(),
            _ => _ = member.stop(),
        }
        member.set_binary(&detcd());
        member.restart();
        runtime.block_on(read_all(&member.site())).unwrap_or_else(|why| panic!("member {number}: {why}"));
        // Adding a role may be refused until all members are upgraded, because an older version without users and roles
        // would stop when it applies that log entry.
        let added = http::send(member.site(), "POST /v3/auth/role/add", &[], &format!(r#"{{"name":"{number}"}}"#));
        let added = added.expect("an answer");
        assert!(
            added.status == 200 || number + 1 < MEMBERS && added.body.contains("upgrade it first"),
            "{}",
            added.body
        );
        load.await_progress(acknowledged);
        runtime.block_on(load.check()).unwrap_or_else(|why| panic!("after the upgrade of member {number}: {why}"));
    }
    load.stop();
    println!("{}", load.figures());
}
