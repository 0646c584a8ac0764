//! With `--client-cert-auth` the common name in a client's certificate is its user.
use super::{set_all, words};
use detcd_tests::support::{
    Addresses, Certificates, Cluster, Ctl, ReferenceEtcd,
    binaries::detcd,
    clients::{
        auth::{call, enable},
        calls::{make_leader, runtime},
        etcdctl,
    },
};
use serde_json::json;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_certificate_names_the_user_but_not_at_the_gateway() {
    let reference = ReferenceEtcd::find();
    let mut cluster = Cluster::prepare_tls(&detcd(), &Addresses::reserve_tls(3), &Certificates::make());
    set_all(&mut cluster, "bcrypt-cost", "4");
    cluster.members[..2].iter_mut().for_each(|member| member.set("client-cert-auth", "true"));
    cluster.start_all();
    runtime().block_on(make_leader(&cluster, 0));
    enable(&cluster.members[2].site());
    let check = |member: usize, line: &str, expected: &str| {
        let args = [cluster.ctl_flags(), words(line)].concat();
        let output = etcdctl::run(&reference, Ctl::V36, &cluster.members[member].address.endpoint(), &args, "");
        assert!(output.stdout.contains(expected) || output.stderr.contains(expected), "{line}: {output:?}");
    };
    check(1, "put k v", "permission denied");
    check(1, "--user=root:secret user add client --no-password", "created");
    check(1, "--user=root:secret user grant-role client root", "granted");
    check(1, "put k v", "OK");
    // A token takes precedence over the certificate.
    check(1, "--user=ann:apple put k v", "permission denied");
    // This member has no `--client-cert-auth`.
    check(2, "put k v", "user name is empty");
    // The follower forwards the request to the leader. "member not found" shows that the permission check has passed.
    check(1, "member promote 1", "member not found");
    check(1, "--user=root:secret member promote 1", "member not found");
    check(1, "--user=ann:apple member promote 1", "permission denied");
    let error = call(&cluster.members[1].site(), "", "kv/range", json!({ "key": super::KEY })).unwrap_err();
    assert!(error.starts_with("CommonName of client"), "{error}");
}
