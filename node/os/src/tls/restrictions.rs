//! Rejects certificates that were revoked or whose names are not allowed, even though a trusted CA has issued them.
use std::{collections::HashSet, result, sync::Arc};

use parking_lot::Mutex;
use rustls::{
    CertificateError, Error,
    pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, pem::PemObject},
};
use webpki::EndEntityCert;
use x509_parser::{certificate::X509Certificate, prelude::FromDer, revocation_list::CertificateRevocationList};

use super::{
    NamedFile, Result,
    failure::rejected,
    pem, policies,
    stamp::{Stamp, stamp},
};

/// The flags that restrict certificates. An empty list allows every name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestrictionFlags {
    pub common_names: Vec<String>,
    pub hosts: Vec<String>,
    pub revoked: Option<NamedFile>,
}

#[derive(Debug)]
pub struct Restrictions {
    common_names: Vec<String>,
    hosts: Vec<String>,
    revoked: Option<Revoked>,
}

/// A revocation list. It is read again when its file has changed.
#[derive(Debug)]
struct Revoked {
    file: NamedFile,
    current: Mutex<(Stamp, Serials)>,
}

type Serials = Arc<HashSet<Vec<u8>>>;

impl Revoked {
    fn load(file: &NamedFile) -> Result<Revoked> {
        Ok(Revoked { file: file.clone(), current: Mutex::new(Revoked::read(file)?) })
    }

    fn read(file: &NamedFile) -> Result<(Stamp, Serials)> {
        // Take the stamp before reading the file, so that a change during the read is noticed.
        let stamp = stamp(&file.path);
        let bytes = pem::read(file)?;
        let list = CertificateRevocationListDer::from_pem_slice(&bytes).unwrap_or_else(|_| bytes.into());
        let list = CertificateRevocationList::from_der(&list);
        let (_, list) = list.map_err(|_| pem::unusable(file, &"it is no certificate revocation list"))?;
        let serials = list.iter_revoked_certificates().map(|revoked| revoked.raw_serial().to_vec()).collect();
        Ok((stamp, Arc::new(serials)))
    }

    /// Returns the revoked serial numbers. If the file has changed and cannot be read, every new connection is
    /// rejected, because a revoked certificate could otherwise be accepted.
    fn serials(&self) -> Result<Serials> {
        let mut current = self.current.lock();
        if current.0 != stamp(&self.file.path) {
            *current = Revoked::read(&self.file)?;
        }
        Ok(current.1.clone())
    }
}

impl Restrictions {
    pub fn load(flags: &RestrictionFlags) -> Result<Restrictions> {
        let RestrictionFlags { common_names, hosts, revoked } = flags.clone();
        let revoked = revoked.as_ref().map(Revoked::load).transpose()?;
        Ok(Restrictions { common_names, hosts, revoked })
    }

    /// Fails if a restriction rejects the certificate. `intermediates` is what the other side sent after its own
    /// certificate.
    pub fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> result::Result<(), Error> {
        self.check_names(certificate)?;
        let Some(revoked) = &self.revoked else { return Ok(()) };
        let revoked = revoked.serials().map_err(rejected)?;
        for certificate in [certificate].into_iter().chain(intermediates) {
            let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
            if revoked.contains(parsed.raw_serial()) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }

    fn check_names(&self, certificate: &CertificateDer<'_>) -> result::Result<(), Error> {
        let Restrictions { common_names, hosts, .. } = self;
        let common_name = common_name(certificate);
        // webpki cannot parse an X.509 version 1 certificate. That is harmless here, because it has no host names to
        // match.
        let readable = policies::readable(certificate);
        let parsed = EndEntityCert::try_from(&readable).ok();
        let is_for = |host: &String| {
            let name = ServerName::try_from(host.as_str()).ok()?;
            parsed.as_ref()?.verify_is_valid_for_subject_name(&name).ok()
        };
        let is_allowed = (common_names.is_empty()
            || common_names.iter().any(|name| Some(name) == common_name.as_ref()))
            && (hosts.is_empty() || hosts.iter().any(|host| is_for(host).is_some()));
        if is_allowed {
            return Ok(());
        }
        let hosts: Vec<_> = parsed.iter().flat_map(|parsed| parsed.valid_dns_names()).collect();
        let common_name = common_name.unwrap_or_default();
        Err(rejected(format!("none of its names is allowed: common name {common_name:?}, host names {hosts:?}")))
    }
}

/// Returns the certificate's common name. If it has several, the last one counts, as in Go.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed.subject().iter_common_name().last()?.as_str().ok()?.to_owned())
}
