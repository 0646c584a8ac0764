//! The certificate and the key with which a member proves who it is. They are read again when their files change, so a
//! renewed certificate needs no restart.
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    crypto::CryptoProvider,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use super::{
    IdentityFiles, Result, pem,
    stamp::{Stamp, stamp},
};

#[derive(Debug)]
pub struct Identity {
    files: IdentityFiles,
    provider: Arc<CryptoProvider>,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    /// The [`Stamp`]s of the certificate file and the key file when they were last read successfully. A different stamp
    /// means that the file has changed.
    stamps: [Stamp; 2],
    /// The [`Stamp`]s of the certificate file and the key file at the last failed read. They prevent the same failure
    /// from being logged twice.
    failed: Option<[Stamp; 2]>,
    key: Arc<CertifiedKey>,
}

impl Identity {
    pub fn load(files: &IdentityFiles, provider: &Arc<CryptoProvider>) -> Result<Arc<Identity>> {
        let stamps = stamps(files);
        let current = Mutex::new(Current { stamps, failed: None, key: read(files, provider)? });
        Ok(Arc::new(Identity { files: files.clone(), provider: provider.clone(), current }))
    }

    /// Returns the certificate for the next handshake. While the certificate file and the key file do not match, the
    /// previous certificate is used.
    fn current(&self) -> Arc<CertifiedKey> {
        let (stamps, mut current) = (stamps(&self.files), self.current.lock());
        if stamps != current.stamps {
            let path = self.files.cert.path.display();
            match read(&self.files, &self.provider) {
                Ok(key) => {
                    tracing::info!(%path, "read the renewed certificate");
                    *current = Current { stamps, failed: None, key };
                }
                Err(error) => {
                    if current.failed.replace(stamps) != Some(stamps) {
                        tracing::warn!(%path, error, "cannot read the renewed certificate; using the old one");
                    }
                }
            }
        }
        current.key.clone()
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn stamps(files: &IdentityFiles) -> [Stamp; 2] {
    [&files.cert, &files.key].map(|file| stamp(&file.path))
}

fn read(files: &IdentityFiles, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>> {
    let IdentityFiles { cert, key } = files;
    let chain = pem::certificates(cert)?;
    let signer = provider.key_provider.load_private_key(pem::private_key(key)?);
    let signer = signer.map_err(|error| {
        format!("{}; supported are RSA with 2048 to 8192 bits, ECDSA and Ed25519", pem::unusable(key, &error))
    })?;
    // Check here that the key matches the certificate. rustls cannot do it for X.509 version 1, which it cannot parse.
    let parsed = X509Certificate::from_der(&chain[0]);
    let (_, certificate) = parsed.map_err(|_| pem::unusable(cert, &"its first certificate is damaged"))?;
    if signer.public_key().is_some_and(|public| public.as_ref() != certificate.public_key().raw) {
        return Err(format!(
            "{}: the key in {} does not belong to the certificate in {}; use a matching pair",
            key.flag,
            key.path.display(),
            cert.path.display()
        ));
    }
    Ok(Arc::new(CertifiedKey::new(chain, signer)))
}
