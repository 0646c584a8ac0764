//! Tests which certificates a member accepts.
use rcgen::{
    CertificateRevocationListParams, KeyIdMethod, PKCS_ECDSA_P521_SHA512, RevokedCertParams, SerialNumber,
    date_time_ymd,
};

use super::*;

/// Issues a certificate for 127.0.0.1, and writes `NAME.pem` and `NAME-key.pem`. `change` can adjust the parameters
/// before signing.
fn issue(ca: &TestCa, name: &str, key: &KeyPair, change: impl Fn(&mut CertificateParams)) -> IdentityFiles {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    change(&mut params);
    let (cert_path, key_path) = (ca.path(&format!("{name}.pem")), ca.path(&format!("{name}-key.pem")));
    fs::write(&cert_path, params.signed_by(key, &ca.issuer).unwrap().pem()).unwrap();
    fs::write(&key_path, key.serialize_pem()).unwrap();
    IdentityFiles { cert: named("--cert", cert_path), key: named("--key", key_path) }
}

fn with_identity(flags: &TlsFlags, identity: IdentityFiles) -> Tls {
    let mut flags = flags.clone();
    flags.peer.identity = Some(identity);
    Tls::load(&flags).unwrap()
}

/// Client and server both present the certificate under test, so that it is verified in both directions.
#[tokio::test]
async fn certificates_that_go_accepts_and_webpki_rejects_are_accepted() {
    let (ours, theirs) = (TestCa::new("ours"), TestCa::new("theirs"));
    let flags = ours.member("m1", &["127.0.0.1"]);
    let is_ca = |params: &mut CertificateParams| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let p521 = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).unwrap();
    for identity in [issue(&ours, "is-ca", &KeyPair::generate().unwrap(), is_ca), issue(&ours, "p521", &p521, |_| {})] {
        let tls = with_identity(&flags, identity);
        let address = echo(&tls, ConnectionKind::Peer, NO_LIMITS).await;
        connect(tls, address).await.unwrap();
    }
    let address = echo(&Tls::load(&flags).unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
    let rejected = async |ca: &TestCa, change: &dyn Fn(&mut CertificateParams), part: &str| {
        let identity = issue(ca, "wrong", &KeyPair::generate().unwrap(), |params| {
            is_ca(params);
            change(params);
        });
        let error = connect(with_identity(&flags, identity), address).await.unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    };
    rejected(&theirs, &|_| {}, "UnknownCA").await;
    rejected(&TestCa::new("ours"), &|_| {}, "UnknownCA").await;
    rejected(&ours, &|params| params.not_after = date_time_ymd(2020, 1, 1), "CertificateExpired").await;
    let only_servers = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    };
    rejected(&ours, &only_servers, "").await;
}

/// webpki does not look at the dates of a CA, but Go does.
#[tokio::test]
async fn certificates_of_an_expired_ca_are_rejected() {
    let mut params = CertificateParams::new([]).unwrap();
    params.not_after = date_time_ymd(2020, 1, 1);
    let (expired, ours) = (TestCa::with(params, "expired"), TestCa::new("ours"));
    let is_ca = |params: &mut CertificateParams| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let identities =
        [expired.issue("m2", &["127.0.0.1"]), issue(&expired, "is-ca", &KeyPair::generate().unwrap(), is_ca)];
    let mut flags = ours.member("m1", &["127.0.0.1"]);
    let both = [fs::read(ours.path("ca.pem")).unwrap(), fs::read(expired.path("ca.pem")).unwrap()].concat();
    for (trusted, part) in [(both, "UnknownIssuer"), (fs::read(expired.path("ca.pem")).unwrap(), "CN=expired")] {
        fs::write(ours.path("trusted.pem"), trusted).unwrap();
        flags.peer.trusted_ca = Some(named("--ca", ours.path("trusted.pem")));
        for identity in &identities {
            let address = echo(&with_identity(&flags, identity.clone()), ConnectionKind::Peer, NO_LIMITS).await;
            let error = connect(Tls::load(&flags).unwrap(), address).await.unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}

/// The certificate is in the file of trusted CAs, although it is not a CA.
#[tokio::test]
async fn a_trusted_certificate_is_accepted_but_may_not_issue_others() {
    let ca = TestCa::new("ours");
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::ExplicitNoCa;
    params.distinguished_name.push(DnType::CommonName, "pinned");
    let pinned = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let (cert, key) = (ca.path("pinned.pem"), ca.path("pinned-key.pem"));
    fs::write(&cert, pinned.pem()).unwrap();
    fs::write(&key, pinned.key().serialize_pem()).unwrap();
    let identity = IdentityFiles { cert: named("--cert", &cert), key: named("--key", key) };
    let forger = TestCa { issuer: pinned, dir: tempfile::tempdir().unwrap() };
    let forged = [
        forger.issue("member", &["127.0.0.1"]),
        issue(&forger, "is-ca", &KeyPair::generate().unwrap(), |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }),
    ];
    let mut flags = ca.member("m1", &["127.0.0.1"]);
    let both = [fs::read(ca.path("ca.pem")).unwrap(), fs::read(&cert).unwrap()].concat();
    for trusted in [both, fs::read(&cert).unwrap()] {
        fs::write(ca.path("trusted.pem"), trusted).unwrap();
        flags.peer.trusted_ca = Some(named("--ca", ca.path("trusted.pem")));
        // Each side verifies the other one.
        let pinned = || with_identity(&flags, identity.clone());
        let address = echo(&pinned(), ConnectionKind::Peer, NO_LIMITS).await;
        connect(pinned(), address).await.unwrap();
        for forged in &forged {
            connect(with_identity(&flags, forged.clone()), address).await.unwrap_err();
            let forged = echo(&with_identity(&flags, forged.clone()), ConnectionKind::Peer, NO_LIMITS).await;
            let error = connect(pinned(), forged).await.unwrap_err().to_string();
            assert!(error.contains("UnknownIssuer"), "{error}");
        }
    }
}

/// The certificate was made by `openssl x509 -req` without `-extfile`.
#[tokio::test]
async fn a_client_may_have_a_certificate_of_x509_version_1() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tls/tests/version-1");
    let (client, ca) = (named("--cert", dir.join("client.pem")), named("--ca", dir.join("ca.pem")));
    let server = TestCa::new("server");
    let mut flags = server.member("m1", &["127.0.0.1"]);
    flags.peer.trusted_ca = Some(ca);
    let address = echo(&Tls::load(&flags).unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
    let identity = IdentityFiles { cert: client.clone(), key: client };
    flags.peer.trusted_ca = Some(named("--ca", server.path("ca.pem")));
    for version in [rustls::ProtocolVersion::TLSv1_2, rustls::ProtocolVersion::TLSv1_3] {
        flags.protocol.versions = vec![version];
        connect(with_identity(&flags, identity.clone()), address).await.unwrap();
    }
}

#[tokio::test]
async fn revoked_certificates_are_rejected_as_soon_as_they_are_in_the_list() {
    let ca = TestCa::new("ours");
    let revoke = |serials: &[u64]| {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2026, 1, 2),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        fs::write(ca.path("crl.der"), list.signed_by(&ca.issuer).unwrap().der()).unwrap();
    };
    revoke(&[7]);
    let mut flags = ca.member("m1", &["127.0.0.1"]);
    flags.peer.restrictions.revoked = Some(named("--crl", ca.path("crl.der")));
    let address = echo(&Tls::load(&flags).unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
    let key = KeyPair::generate().unwrap();
    let identity = issue(&ca, "m2", &key, |params| params.serial_number = Some(SerialNumber::from(0x1234)));
    flags.peer.restrictions.revoked = None;
    connect(with_identity(&flags, identity.clone()), address).await.unwrap();
    revoke(&[7, 0x1234]);
    connect(with_identity(&flags, identity.clone()), address).await.unwrap_err();
    fs::write(ca.path("crl.der"), "no list").unwrap();
    connect(Tls::load(&flags).unwrap(), address).await.unwrap_err();
    flags.peer.restrictions.revoked = Some(named("--crl", ca.path("crl.der")));
    let error = Tls::load(&flags).unwrap_err();
    assert!(error.starts_with("--crl: ") && error.contains("no certificate revocation list"), "{error}");
}

#[tokio::test]
async fn only_certificates_with_an_allowed_name_are_accepted() {
    let ca = TestCa::new("ours");
    let identity = issue(&ca, "m2", &KeyPair::generate().unwrap(), |params| {
        params.distinguished_name.push(DnType::CommonName, "member");
    });
    let flags = ca.member("m1", &["127.0.0.1"]);
    // The connecting member gets no list of allowed names, because it would apply that list to the server's certificate
    // too.
    let connects = async |restrictions: RestrictionFlags| {
        let mut flags = flags.clone();
        flags.peer.restrictions = restrictions;
        let address = echo(&Tls::load(&flags).unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
        flags.peer.restrictions = RestrictionFlags::default();
        connect(with_identity(&flags, identity.clone()), address).await.is_ok()
    };
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let common = |list: &[&str]| RestrictionFlags { common_names: names(list), ..RestrictionFlags::default() };
    let hosts = |list: &[&str]| RestrictionFlags { hosts: names(list), ..RestrictionFlags::default() };
    assert!(connects(common(&["other", "member"])).await && !connects(common(&["other"])).await);
    assert!(connects(hosts(&["n1.example", "127.0.0.1"])).await && !connects(hosts(&["n1.example"])).await);
    let address = echo(&with_identity(&flags, identity), ConnectionKind::Peer, NO_LIMITS).await;
    let mut flags = flags.clone();
    flags.peer.restrictions = common(&["other"]);
    let error = connect(Tls::load(&flags).unwrap(), address).await.unwrap_err().to_string();
    assert!(
        error.contains("none of its names is allowed: common name \"member\"") && !error.contains("Other"),
        "{error}"
    );
}
