//! `--auto-tls` and `--peer-auto-tls`: certificates that a member signs itself. They encrypt connections, but do not
//! prove which member is on the other side. etcd makes them with `SelfCert` in `client/pkg/transport/listener.go`.
use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose};
use rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::{IdentityFiles, NamedFile, Result, identity::Identity};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The settings with which a member creates its self-signed certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelfSigned {
    pub flag: String,
    /// The directory with the certificate and its key. As in etcd, it is inside the data directory.
    pub dir: PathBuf,
    /// The host names and addresses for the certificate.
    pub hosts: Vec<String>,
    pub years: u32,
}

impl SelfSigned {
    /// Reads the certificate and the key. Creates new ones if they are missing, if the certificate has expired, or if
    /// they cannot be used. For example, etcd creates a kind of key that detcd does not support.
    pub fn load(&self, provider: &Arc<CryptoProvider>) -> Result<Arc<Identity>> {
        let file = |name: &str| NamedFile { flag: self.flag.clone(), path: self.dir.join(name) };
        let files = IdentityFiles { cert: file("cert.pem"), key: file("key.pem") };
        if self.is_valid(&files.cert.path)
            && let Ok(identity) = Identity::load(&files, provider)
        {
            return Ok(identity);
        }
        let written = self.write(&files);
        written.map_err(|e| format!("{}: cannot write a certificate to {}: {e}", self.flag, self.dir.display()))?;
        Identity::load(&files, provider)
    }

    fn life(&self) -> Duration {
        YEAR * self.years
    }

    fn is_valid(&self, path: &Path) -> bool {
        let age = fs::metadata(path).and_then(|file| file.modified()).map(|written| written.elapsed());
        age.is_ok_and(|age| age.unwrap_or_default() < self.life())
    }

    fn write(&self, files: &IdentityFiles) -> io::Result<()> {
        let now = SystemTime::now();
        let mut params = CertificateParams::new(self.hosts.clone()).map_err(io::Error::other)?;
        params.distinguished_name.push(DnType::OrganizationName, "etcd");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        (params.not_before, params.not_after) = (now.into(), (now + self.life()).into());
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let certificate = params.self_signed(&key).map_err(io::Error::other)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        for (file, text) in [(&files.key, key.serialize_pem()), (&files.cert, certificate.pem())] {
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600).open(&file.path)?.write_all(text.as_bytes())?;
        }
        Ok(())
    }
}

/// Accepts every certificate of a server. rustls still checks that the server has the key of its certificate.
#[derive(Debug)]
pub struct AcceptAnyServer(pub Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> std::result::Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
