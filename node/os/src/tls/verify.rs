//! Verifies certificates as Go does. webpki does most of the work, and this module adds the rules in which Go differs:
//!
//! - A certificate that is itself in the file of trusted CAs is accepted.
//! - A certificate in that file may issue others only if it is a CA, and until it expires.
//! - A member or client may have a certificate of X.509 version 1, or one that is a CA. People make both with short
//!   `openssl` commands. Here a trusted CA must have issued such a certificate directly.
//! - Extensions about policies may be critical, see `policies.rs`.
use std::{cell::Cell, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity, VerifiedPath};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{ExtendedKeyUsage, ParsedExtension},
    prelude::FromDer,
    x509::X509Version,
};

use super::{
    NamedFile,
    failure::rejected,
    pem,
    policies::{self, OfOriginals, Originals},
    restrictions::{RestrictionFlags, Restrictions},
};

type Result<T> = std::result::Result<T, Error>;

/// Accepts a certificate if it is in the file of trusted CAs, or was issued by one of those CAs. In either case it must
/// also pass the configured restrictions.
#[derive(Debug)]
pub struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    subjects: Vec<DistinguishedName>,
    restrictions: Restrictions,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    pub fn read(
        file: &NamedFile,
        restrictions: &RestrictionFlags,
        provider: &Arc<CryptoProvider>,
    ) -> super::Result<Arc<Verifier>> {
        let trusted = pem::certificates(file)?;
        let mut subjects = Vec::new();
        for certificate in &trusted {
            let parsed = parse(certificate).map_err(|error| pem::unusable(file, &error))?;
            subjects.push(DistinguishedName::from(parsed.subject().as_raw().to_vec()));
            if may_issue(&parsed) {
                let added = RootCertStore::empty().add(policies::readable(certificate).into_owned());
                added.map_err(|error| pem::unusable(file, &error))?;
            }
        }
        let restrictions = Restrictions::load(restrictions)?;
        Ok(Arc::new(Verifier { trusted, subjects, restrictions, provider: provider.clone() }))
    }

    /// Creates a verifier from the system's trusted CAs, skipping any that cannot be used.
    pub fn of_usable(
        mut trusted: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> super::Result<Arc<Verifier>> {
        trusted.retain(|certificate| {
            parse(certificate).is_ok()
                && RootCertStore::empty().add(policies::readable(certificate).into_owned()).is_ok()
        });
        let restrictions = Restrictions::load(&RestrictionFlags::default())?;
        Ok(Arc::new(Verifier { trusted, subjects: Vec::new(), restrictions, provider: provider.clone() }))
    }

    /// Returns the CAs that may issue certificates now.
    fn authorities(&self, now: UnixTime) -> Result<RootCertStore> {
        let (mut authorities, mut expired) = (RootCertStore::empty(), None);
        for certificate in &self.trusted {
            let parsed = parse(certificate)?;
            match check_time(&parsed, now) {
                _ if !may_issue(&parsed) => {}
                Ok(()) => authorities.add(policies::readable(certificate).into_owned())?,
                Err(_) => expired = Some(parsed.subject().to_string()),
            }
        }
        match expired {
            _ if !authorities.is_empty() => Ok(authorities),
            Some(name) => Err(rejected(format!("the trusted CA {name:?} has expired, or is not valid yet"))),
            None => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    /// Verifies the other side's certificate. `allows_use` tells whether an extended key usage allows the intended use.
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
        allows_use: fn(&ExtendedKeyUsage<'_>) -> bool,
    ) -> Result<()> {
        if self.trusted.contains(certificate) {
            check_validity(&parse(certificate)?, now, allows_use)?;
        } else {
            match self.verify_chain(certificate, intermediates, now, usage) {
                Err(error) if is_rejected_for_its_kind(&error) => {
                    let parsed = parse(certificate)?;
                    check_validity(&parsed, now, allows_use)?;
                    if !self.trusted.iter().any(|ca| self.has_issued(ca, &parsed, now)) {
                        return Err(CertificateError::UnknownIssuer.into());
                    }
                    if !policies::are_satisfied(&[parsed]) {
                        return Err(lacks_policies());
                    }
                }
                result => result?,
            }
        }
        self.restrictions.check(certificate, intermediates)
    }

    /// Uses webpki to build and check a chain from the certificate to a trusted CA.
    fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<()> {
        let authorities = self.authorities(now)?;
        let sent = || [certificate].into_iter().chain(intermediates);
        let readable: Vec<_> = sent().map(policies::readable).collect();
        let originals = Originals::of(readable.iter().zip(sent()));
        let known = self.provider.signature_verification_algorithms.all.iter();
        let algorithms: Vec<_> =
            known.map(|algorithm| OfOriginals { algorithm: *algorithm, originals: &originals }).collect();
        let algorithms: Vec<_> =
            algorithms.iter().map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm).collect();
        let lacks = Cell::new(false);
        let check_policies = |path: &VerifiedPath<'_>| {
            let chain = path.intermediate_certificates().rev().map(|certificate| certificate.der());
            let chain: Vec<_> = chain.chain([path.end_entity().der()]).collect();
            let parsed = chain.iter().map(parse).collect::<Result<Vec<_>>>();
            lacks.set(!parsed.is_ok_and(|parsed| policies::are_satisfied(&parsed)));
            // Return `UnknownIssuer`, because that error makes webpki look for another chain.
            if lacks.get() { Err(webpki::Error::UnknownIssuer) } else { Ok(()) }
        };
        let (roots, check) = (&authorities.roots, Some(&check_policies as _));
        let end = EndEntityCert::try_from(&readable[0]).map_err(as_rustls_does)?;
        let verified = end.verify_for_usage(&algorithms, roots, &readable[1..], now, usage, None, check);
        verified.map(drop).map_err(|error| if lacks.get() { lacks_policies() } else { as_rustls_does(error) })
    }

    fn has_issued(&self, ca: &CertificateDer<'_>, certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
        let Ok(ca) = parse(ca) else { return false };
        // A CA with name constraints is not accepted here, because only webpki knows how to apply them.
        let has_constraints = !matches!(ca.name_constraints(), Ok(None));
        let algorithms = self.provider.signature_verification_algorithms.all;
        let (signed, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
        ca.subject().as_raw() == certificate.issuer().as_raw()
            && may_issue(&ca)
            && check_time(&ca, now).is_ok()
            && !has_constraints
            && is_signature(&ca, algorithms, signed, signature)
    }

    /// Verifies the handshake signature, which proves that the other side has its certificate's private key.
    /// `by_webpki` is webpki's result for this check. It is returned unchanged, unless webpki does not support this
    /// kind of certificate.
    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        by_webpki: Result<HandshakeSignatureValid>,
    ) -> Result<HandshakeSignatureValid> {
        if !by_webpki.as_ref().is_err_and(is_rejected_for_its_kind) {
            return by_webpki;
        }
        let mut known = self.provider.signature_verification_algorithms.mapping.iter();
        let algorithms =
            known.find(|(scheme, _)| *scheme == signed.scheme).map_or(&[][..], |(_, algorithms)| algorithms);
        match is_signature(&parse(certificate)?, algorithms, message, signed.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>> {
    let parsed = X509Certificate::from_der(certificate);
    parsed.map(|(_, certificate)| certificate).map_err(|_| CertificateError::BadEncoding.into())
}

/// Returns whether a certificate may issue others, by section 4.2.1.9 of RFC 5280. Versions 1 and 2 have no field for
/// this, so certificates of those versions are always allowed to issue others.
fn may_issue(certificate: &X509Certificate<'_>) -> bool {
    let is_authority = match certificate.basic_constraints() {
        Ok(Some(constraints)) => constraints.value.ca,
        Ok(None) => certificate.version() != X509Version::V3,
        Err(_) => false,
    };
    let signs = certificate.key_usage().map(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    is_authority && signs.unwrap_or(false) && !policies::has_unknown_critical_extension(certificate)
}

fn lacks_policies() -> Error {
    rejected("a CA demands certificate policies, and the chain has none that hold".to_owned())
}

/// Converts a webpki error to a rustls error with the same mapping that rustls uses. The mapping matters, because it
/// decides which TLS alert the other side receives.
fn as_rustls_does(error: webpki::Error) -> Error {
    use webpki::Error as Webpki;
    let error = match error {
        Webpki::BadDer | Webpki::BadDerTime | Webpki::TrailingData(_) => CertificateError::BadEncoding,
        Webpki::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        Webpki::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Webpki::InvalidCertValidity => CertificateError::Expired,
        Webpki::UnknownIssuer => CertificateError::UnknownIssuer,
        Webpki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Webpki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Webpki::UnsupportedCriticalExtension => CertificateError::UnhandledCriticalExtension,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    };
    error.into()
}

/// Returns whether webpki rejected a certificate for being of X.509 version 1, or for being a CA certificate. webpki
/// checks nothing further in these cases, so the caller must do the remaining checks.
fn is_rejected_for_its_kind(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) = error else { return false };
    matches!(cause.downcast_ref(), Some(webpki::Error::UnsupportedCertVersion | webpki::Error::CaUsedAsEndEntity))
}

fn check_time(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<()> {
    let (validity, now) = (certificate.validity(), now.as_secs() as i64);
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

/// Checks that a certificate is valid at the time `now`, and that it allows the intended use.
fn check_validity(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
    allows_use: fn(&ExtendedKeyUsage<'_>) -> bool,
) -> Result<()> {
    check_time(certificate, now)?;
    if policies::has_unknown_critical_extension(certificate) {
        return Err(CertificateError::UnhandledCriticalExtension.into());
    }
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.any && !allows_use(usage) => {
                return Err(CertificateError::InvalidPurpose.into());
            }
            ParsedExtension::ParseError { .. } if extension.critical => {
                return Err(CertificateError::UnhandledCriticalExtension.into());
            }
            _ => {}
        }
    }
    Ok(())
}

fn is_signature(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified> {
        self.verify(certificate, intermediates, now, KeyUsage::client_auth(), |usage| usage.client_auth)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let by_webpki = verify_tls12_signature(message, &policies::readable(certificate), signed, algorithms);
        self.verify_signature(message, certificate, signed, by_webpki)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let by_webpki = verify_tls13_signature(message, &policies::readable(certificate), signed, algorithms);
        self.verify_signature(message, certificate, signed, by_webpki)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified> {
        self.verify(certificate, intermediates, now, KeyUsage::server_auth(), |usage| usage.server_auth)?;
        verify_server_name(&ParsedCertificate::try_from(&policies::readable(certificate))?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        ClientCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        ClientCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ClientCertVerifier::supported_verify_schemes(self)
    }
}
