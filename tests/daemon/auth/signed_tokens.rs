//! etcd and detcd accept each other's JSON Web Tokens.
use super::{get, prepare, put, refused, set_all};
use detcd_tests::support::{
    Cluster, ReferenceEtcd,
    binaries::detcd,
    clients::auth::{call, enable, log_in},
    files, wait,
};
use rcgen::{KeyPair, SignatureAlgorithm};
use serde_json::json;
use std::{fs, path::Path, thread};

/// Pairs of a JWT signing method and the algorithm used to generate a key for it. HS256 uses the content of the key
/// file as its secret.
const METHODS: [(&str, &SignatureAlgorithm); 6] = [
    ("RS256", &rcgen::PKCS_RSA_SHA256),
    ("PS384", &rcgen::PKCS_RSA_SHA256),
    ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256),
    ("ES512", &rcgen::PKCS_ECDSA_P521_SHA512),
    ("EdDSA", &rcgen::PKCS_ED25519),
    ("HS256", &rcgen::PKCS_ED25519),
];

/// Generates a key pair in `dir`. Returns the `--auth-token` options `priv-key=FILE` and `pub-key=FILE`.
fn write_key(dir: &Path, algorithm: &'static SignatureAlgorithm) -> [String; 2] {
    let key = KeyPair::generate_for(algorithm).unwrap();
    [("priv-key", key.serialize_pem()), ("pub-key", key.public_key_pem())].map(|(option, pem)| {
        fs::write(dir.join(option), pem).unwrap();
        format!("{option}={}", dir.join(option).display())
    })
}

fn start(binary: &Path, options: &str) -> Cluster {
    let mut cluster = prepare(binary, 1);
    set_all(&mut cluster, "auth-token", &format!("jwt,{options}"));
    cluster.start_all();
    enable(&cluster.members[0].site());
    cluster
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcd_and_detcd_accept_the_tokens_of_each_other() {
    let reference = ReferenceEtcd::find();
    let check = |method: &str, algorithm| {
        let dir = files::temp_dir();
        let options = format!("sign-method={method},{}", write_key(dir.path(), algorithm).join(","));
        let clusters = [reference.etcd(), detcd()].map(|binary| start(&binary, &options));
        let [etcd, detcd] = [0, 1].map(|number| clusters[number].members[0].site());
        for (issuer, other) in [(&etcd, &detcd), (&detcd, &etcd)] {
            let token = log_in(issuer, "ann", "apple").unwrap();
            assert_eq!((get(other, &token), put(other, &token)), (Ok(()), refused("permission denied")), "{method}");
            assert_eq!(get(other, &token.replacen("eyJ", "eyK", 1)), refused("invalid auth token"), "{method}");
        }
    };
    thread::scope(|scope| METHODS.iter().for_each(|(method, key)| drop(scope.spawn(|| check(method, key)))));
}

#[test]
fn a_signed_token_outlasts_a_restart_but_no_change_and_not_its_time() {
    let dir = files::temp_dir();
    let [private, public] = write_key(dir.path(), &rcgen::PKCS_ECDSA_P256_SHA256);
    let mut cluster = start(&detcd(), &format!("sign-method=ES256,{private}"));
    let site = cluster.members[0].site();
    let root = log_in(&site, "root", "secret").unwrap();
    let mut restart_with = |options: &str| {
        cluster.member(0).stop();
        cluster.member(0).set("auth-token", &format!("jwt,sign-method=ES256,{options}"));
        cluster.member(0).restart();
    };
    restart_with(&public);
    assert_eq!(put(&site, &root), Ok(()));
    assert_eq!(log_in(&site, "root", "secret"), Err("auth: token signing attempted with verify-only key".into()));
    call(&site, &root, "auth/role/add", json!({ "name": "other" })).unwrap();
    assert_eq!(put(&site, &root), refused("revision of auth store is old"));
    restart_with(&format!("{private},ttl=1s"));
    let root = log_in(&site, "root", "secret").unwrap();
    wait::until("the token expires", || get(&site, &root) == refused("invalid auth token"));
}
