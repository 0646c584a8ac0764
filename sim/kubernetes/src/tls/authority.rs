//! The CA of the simulated cluster. Its keys are derived from names, so they are no secrets.
//!
//! All keys are of the type Ed25519, because its signatures need no random numbers.
use std::{net::IpAddr, sync::LazyLock};

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, SanType,
};

/// The bytes before the 32 of a key in PKCS #8 (RFC 8410, section 10.3).
const KEY_HEAD: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

static AUTHORITY: LazyLock<CertifiedIssuer<'static, KeyPair>> = LazyLock::new(|| {
    let subject = Subject { common_name: "simulation", is_authority: true, ..Subject::default() };
    CertifiedIssuer::self_signed(subject.params(), key_of("authority")).expect("the parameters are valid")
});

#[derive(Debug, Default)]
pub struct Subject<'a> {
    pub common_name: &'a str,
    pub organization: Option<&'a str>,
    /// The host names and the IP addresses.
    pub hosts: Vec<String>,
    pub uris: Vec<String>,
    pub is_authority: bool,
}

pub fn authority_pem() -> String {
    AUTHORITY.pem()
}

impl Subject<'_> {
    /// Returns a certificate that servers and clients can use at any date, and its key.
    pub fn issue(&self) -> (Certificate, KeyPair) {
        let key = key_of(&format!("{self:?}"));
        (self.params().signed_by(&key, &AUTHORITY).expect("the parameters are valid"), key)
    }

    /// Names that are not ASCII are left out, because no client could ask for them.
    fn params(&self) -> CertificateParams {
        let host = |name: &String| match name.parse::<IpAddr>() {
            Ok(address) => Some(SanType::IpAddress(address)),
            Err(_) => name.as_str().try_into().ok().map(SanType::DnsName),
        };
        let uris = self.uris.iter().filter_map(|uri| uri.as_str().try_into().ok().map(SanType::URI));
        let mut params = CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.distinguished_name.push(DnType::CommonName, self.common_name);
        self.organization.inspect(|name| params.distinguished_name.push(DnType::OrganizationName, *name));
        params.subject_alt_names = self.hosts.iter().filter_map(host).chain(uris).collect();
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        if self.is_authority {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages.push(KeyUsagePurpose::KeyCertSign);
        } else {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        }
        params
    }
}

fn key_of(name: &str) -> KeyPair {
    let der = [&KEY_HEAD, digest(&SHA256, name.as_bytes()).as_ref()].concat();
    KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &PKCS_ED25519).expect("any 32 bytes are a key")
}
