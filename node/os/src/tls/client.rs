//! TLS for `etcdctl`. It accepts the same certificates as a member that connects to a peer.
use std::{env, fs, io, path::PathBuf, sync::Arc};

use detcd_node::runtime::host::Io;
use rustls::{CertificateError, ClientConfig, Error, client::danger::ServerCertVerifier, pki_types::CertificateDer};
use tokio_rustls::TlsConnector;

use super::{
    IdentityFiles, NamedFile, Protocol, RestrictionFlags, Result, failure, identity::Identity, pem,
    self_signed::AcceptAnyServer, server_name, verify::Verifier,
};

/// The files in which Debian, Fedora, SUSE and Alpine keep the CAs that the machine trusts.
const BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

#[derive(Debug, Clone, Default)]
pub struct ClientFlags {
    pub identity: Option<IdentityFiles>,
    /// The file of trusted CAs. Without it, the machine's CAs are trusted.
    pub trusted_ca: Option<NamedFile>,
    pub skips_verification: bool,
}

#[derive(Debug)]
pub struct Connector(ClientConfig);

impl Connector {
    pub fn load(flags: &ClientFlags) -> Result<Connector> {
        let provider = Arc::new(Protocol::default().provider());
        let identity = flags.identity.as_ref().map(|files| Identity::load(files, &provider)).transpose()?;
        let verifier: Arc<dyn ServerCertVerifier> = if flags.skips_verification {
            Arc::new(AcceptAnyServer(provider.clone()))
        } else {
            match &flags.trusted_ca {
                Some(file) => Verifier::read(file, &RestrictionFlags::default(), &provider)?,
                None => Verifier::of_usable(authorities_of_machine()?, &provider)?,
            }
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| format!("TLS cannot be set up: {error}"))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        Ok(Connector(match identity {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        }))
    }

    /// Performs the TLS handshake over `stream` with the server at `address` (`host:port`). `protocol` is offered in
    /// ALPN.
    pub async fn connect(&self, address: &str, protocol: &[u8], stream: Io) -> io::Result<Io> {
        let mut config = self.0.clone();
        config.alpn_protocols = vec![protocol.to_vec()];
        let connected = TlsConnector::from(Arc::new(config)).connect(server_name(address)?, stream).await;
        let described = |error: io::Error| io::Error::new(error.kind(), describe(&error));
        Ok(Box::new(connected.map_err(described)?))
    }
}

fn describe(error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "its certificate is signed by an unknown authority; name its CA with --cacert".to_owned()
        }
        _ => failure::describe(error, "invalid certificate"),
    }
}

/// Returns the CAs that the machine trusts. As in Go, they come from one bundle file and from all files in some
/// directories.
fn authorities_of_machine() -> Result<Vec<CertificateDer<'static>>> {
    let mut all = bundle().map(|file| pem::certificates(&file)).transpose()?.unwrap_or_default();
    let directories = env::var_os("SSL_CERT_DIR").filter(|list| !list.is_empty()).unwrap_or_else(|| DIRECTORIES.into());
    for entry in env::split_paths(&directories).flat_map(fs::read_dir).flatten().flatten() {
        all.extend(
            pem::certificates(&NamedFile { flag: "SSL_CERT_DIR".into(), path: entry.path() }).unwrap_or_default(),
        );
    }
    all.sort_by(|one, other| one[..].cmp(other));
    all.dedup();
    if all.is_empty() { Err("this machine trusts no CA; use --cacert".into()) } else { Ok(all) }
}

fn bundle() -> Option<NamedFile> {
    if let Some(path) = env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()) {
        return Some(NamedFile { flag: "SSL_CERT_FILE".into(), path: path.into() });
    }
    let path = BUNDLES.into_iter().map(PathBuf::from).find(|path| path.is_file())?;
    Some(NamedFile { flag: "the CAs of this machine, in place of --cacert".into(), path })
}
