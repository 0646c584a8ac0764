//! Tests certificates with critical extensions, both policy extensions and others.
use rcgen::CustomExtension;
use rustls::{
    CertificateError,
    pki_types::{CertificateDer, UnixTime},
    server::danger::ClientCertVerifier,
};

use super::*;

/// The last numbers of the extensions' OIDs.
const POLICIES: u64 = 32;
const CONSTRAINTS: u64 = 36;
const INHIBIT_ANY: u64 = 54;
const ISSUERS_OTHER_NAMES: u64 = 18;
/// The policy 1.2.3.1.
const OURS: &[u8] = &[0x30, 7, 0x30, 5, 6, 3, 0x2a, 3, 1];
const ANY: &[u8] = &[0x30, 8, 0x30, 6, 6, 4, 0x55, 0x1d, 0x20, 0];
/// A constraint that requires a policy in every certificate from here on.
const NEEDS_POLICY: &[u8] = &[0x30, 3, 0x80, 1, 0];
const AT_ONCE: &[u8] = &[2, 1, 0];

type Extensions<'a> = &'a [(u64, &'a [u8])];

fn with(mut params: CertificateParams, extensions: Extensions<'_>) -> CertificateParams {
    params.custom_extensions = extensions
        .iter()
        .map(|(id, value)| {
            let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, *id], value.to_vec());
            extension.set_criticality(true);
            extension
        })
        .collect();
    params
}

/// Builds a chain of a root CA, an intermediate CA and a member's certificate. The arguments are the critical
/// extensions of each. Returns the root CA and the member's TLS flags.
fn member(root: Extensions<'_>, intermediate: Extensions<'_>, own: Extensions<'_>) -> (TestCa, TlsFlags) {
    let ca = TestCa::with(with(CertificateParams::new([]).unwrap(), root), "root");
    let mut params = with(CertificateParams::new([]).unwrap(), intermediate);
    params.distinguished_name.push(DnType::CommonName, "intermediate");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let intermediate = CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &ca.issuer).unwrap();
    let key = KeyPair::generate().unwrap();
    let own =
        with(CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(), own).signed_by(&key, &intermediate).unwrap();
    let flags = ca.member("m1", &["127.0.0.1"]);
    let IdentityFiles { cert, key: key_file } = flags.peer.identity.as_ref().unwrap();
    fs::write(&cert.path, own.pem() + &intermediate.pem()).unwrap();
    fs::write(&key_file.path, key.serialize_pem()).unwrap();
    (ca, flags)
}

/// Client and server both present the certificates under test, so that they are verified in both directions.
#[tokio::test]
async fn critical_extensions_are_accepted_if_go_accepts_them() {
    let check =
        async |root: Extensions<'_>, intermediate: Extensions<'_>, own: Extensions<'_>, reason: Option<&str>| {
            let (_ca, mut flags) = member(root, intermediate, own);
            flags.peer.restrictions.hosts = vec!["127.0.0.1".to_owned()];
            for version in [rustls::ProtocolVersion::TLSv1_2, rustls::ProtocolVersion::TLSv1_3] {
                flags.protocol.versions = vec![version];
                let address = echo(&Tls::load(&flags).unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
                let result = connect(Tls::load(&flags).unwrap(), address).await.map_err(|error| error.to_string());
                match (&result, reason) {
                    (Ok(()), None) => {}
                    (Err(error), Some(reason)) if error.contains(reason) => {}
                    _ => panic!("{root:?}, {intermediate:?}, {own:?}: {result:?}, and not {reason:?}"),
                }
            }
        };
    let ours = (POLICIES, OURS);
    check(&[ours], &[ours], &[ours], None).await;
    check(&[(CONSTRAINTS, NEEDS_POLICY), (INHIBIT_ANY, AT_ONCE)], &[], &[], None).await;
    check(&[], &[ours, (CONSTRAINTS, NEEDS_POLICY)], &[ours], None).await;
    check(&[], &[(POLICIES, ANY), (CONSTRAINTS, NEEDS_POLICY)], &[ours], None).await;
    let lacks = Some("a CA demands certificate policies");
    check(&[], &[ours, (CONSTRAINTS, NEEDS_POLICY)], &[], lacks).await;
    check(&[], &[ours, (CONSTRAINTS, NEEDS_POLICY), (INHIBIT_ANY, AT_ONCE)], &[(POLICIES, ANY)], lacks).await;
    let unknown: Extensions<'_> = &[(ISSUERS_OTHER_NAMES, &[0x30, 0])];
    check(unknown, &[], &[], Some("UnknownIssuer")).await;
    check(&[], unknown, &[], Some("UnhandledCriticalExtension")).await;
    check(&[], &[], unknown, Some("UnhandledCriticalExtension")).await;
}

/// The verifier clears the `critical` flag before it passes a certificate to webpki. Any other change to the
/// certificate must still invalidate its signature.
#[test]
fn a_changed_certificate_with_policies_is_rejected() {
    let (ca, flags) = member(&[], &[], &[(POLICIES, OURS)]);
    let chain = pem::certificates(&flags.peer.identity.unwrap().cert).unwrap();
    let at = chain[0].windows(OURS.len()).position(|bytes| bytes == OURS).unwrap();
    let mut changed = chain[0].to_vec();
    changed[at + OURS.len() - 1] = 2;
    let changed = [changed.into(), chain[1].clone()];
    let ca = named("--ca", ca.path("ca.pem"));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = Verifier::read(&ca, &RestrictionFlags::default(), &provider).unwrap();
    let verify =
        |chain: &[CertificateDer<'_>]| verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map(drop);
    verify(&chain).unwrap();
    assert_eq!(verify(&changed), Err(CertificateError::BadSignature.into()));
}
