//! TLS for the daemon's listeners and for its connections to peers.
//!
//! The rules are those of etcd's `client/pkg/transport/listener.go`:
//! - A trusted CA alone makes a listener require certificates of that CA.
//! - A member connects to peers with the certificate of its peer listener. It verifies a peer's certificate against the
//!   same CA, and against the host of the URL.
//! - The certificate of a connecting peer must be for the address from which it connects ([`names`]), unless a flag
//!   turns this check off.
//! - Clients may speak HTTP/2 or HTTP/1.1. Go's gRPC requires the choice in ALPN. Peers do not use ALPN.
//!
//! TLS 1.2 and 1.3 are supported. Sessions are not resumed, so that the certificate of every connection is verified.
//!
//! May use `connection_limit`, `resolver`, `socket` and `tcp`.
pub mod client;
mod failure;
mod handshakes;
mod identity;
mod names;
mod pem;
mod policies;
mod protocol;
mod restrictions;
mod self_signed;
mod stamp;
#[cfg(test)]
mod tests;
mod verify;

use std::{io, path::PathBuf, sync::Arc};

use detcd_node::runtime::host::{ConnectionKind, Io, Stream};
use rustls::{
    ClientConfig, ServerConfig, SupportedProtocolVersion, client::Resumption, crypto::CryptoProvider,
    pki_types::ServerName, server::NoServerSessionStorage,
};
use tokio_rustls::TlsConnector;

pub use self::{
    handshakes::{Bounds, Handshakes},
    protocol::Protocol,
    restrictions::RestrictionFlags,
    self_signed::SelfSigned,
};
use self::{identity::Identity, self_signed::AcceptAnyServer, verify::Verifier};

type Result<T> = std::result::Result<T, String>;

/// The flags about TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFlags {
    pub client: ListenerFlags,
    pub peer: ListenerFlags,
    /// Whether a peer may connect from an address that is not listed in its certificate.
    pub skip_address_check: bool,
    pub protocol: Protocol,
}

/// The TLS flags of one kind of listener.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListenerFlags {
    /// Whether one of the listener's URLs is https. If so, `identity` or `self_signed` is set.
    pub listens: bool,
    pub identity: Option<IdentityFiles>,
    pub self_signed: Option<SelfSigned>,
    pub trusted_ca: Option<NamedFile>,
    /// A separate certificate for outgoing connections to peers. If it is `None`, `identity` is used.
    pub connecting_identity: Option<IdentityFiles>,
    pub restrictions: RestrictionFlags,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityFiles {
    pub cert: NamedFile,
    pub key: NamedFile,
}

/// A file path together with the flag or variable that set it, so that error messages can name both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedFile {
    pub flag: String,
    pub path: PathBuf,
}

/// The TLS configurations. Those that the flags do not ask for are `None`.
#[derive(Debug, Default)]
pub struct Tls {
    clients: Option<Arc<ServerConfig>>,
    peers: Option<Arc<ServerConfig>>,
    connector: Option<Arc<ClientConfig>>,
    skip_address_check: bool,
}

impl Tls {
    pub fn load(flags: &TlsFlags) -> Result<Tls> {
        let (provider, versions) = (Arc::new(flags.protocol.provider()), flags.protocol.versions());
        let mut tls = Tls { skip_address_check: flags.skip_address_check, ..Tls::default() };
        if flags.client.listens {
            let client = Credentials::read(&flags.client, &provider, &versions)?;
            tls.clients = Some(Arc::new(client.server(&[b"h2", b"http/1.1"])?));
        }
        // A member may use TLS to connect to its peers even if its own peer listener does not use TLS.
        let peer = Credentials::read(&flags.peer, &provider, &versions)?;
        if flags.peer.listens {
            tls.peers = Some(Arc::new(peer.server(&[])?));
        }
        tls.connector = peer.client()?.map(Arc::new);
        Ok(tls)
    }

    fn server(&self, role: ConnectionKind) -> io::Result<Arc<ServerConfig>> {
        let (config, flags) = match role {
            ConnectionKind::Client => (&self.clients, "--cert-file and --key-file"),
            ConnectionKind::Peer => (&self.peers, "--peer-cert-file and --peer-key-file"),
        };
        config.clone().ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, format!("TLS needs {flags}")))
    }

    /// Does the handshake with a peer at `host:port` and verifies its certificate against the CA and the host.
    pub async fn connect<S: Stream>(
        &self,
        address: &str,
        stream: impl Future<Output = io::Result<S>>,
    ) -> io::Result<Io> {
        let config = self.connector.clone().ok_or_else(|| {
            let text = "an https:// peer can be verified only with --peer-trusted-ca-file";
            io::Error::new(io::ErrorKind::Unsupported, text)
        })?;
        let stream = stream.await?;
        let connected = TlsConnector::from(config).connect(server_name(address)?, stream).await;
        Ok(Box::new(
            connected
                .map_err(|error| io::Error::new(error.kind(), failure::describe(&error, "invalid peer certificate")))?,
        ))
    }
}

/// Returns the host name or address that the certificate of the server at `host:port` must have.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = detcd_node::config::host_of(address);
    ServerName::try_from(host.to_owned()).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// The certificates, keys and trusted CAs that were loaded for one kind of listener.
struct Credentials<'a> {
    identity: Option<Arc<Identity>>,
    /// Whether the identity is self-signed, and so proves nothing. Peers then do not verify each other.
    is_self_signed: bool,
    connecting_identity: Option<Arc<Identity>>,
    /// Verifies the certificate of the other side.
    verifier: Option<Arc<Verifier>>,
    provider: Arc<CryptoProvider>,
    versions: &'a [&'static SupportedProtocolVersion],
}

impl<'a> Credentials<'a> {
    fn read(
        flags: &ListenerFlags,
        provider: &Arc<CryptoProvider>,
        versions: &'a [&'static SupportedProtocolVersion],
    ) -> Result<Credentials<'a>> {
        let identity = match (&flags.self_signed, &flags.identity) {
            (Some(own), _) => Some(own.load(provider)?),
            (None, Some(files)) => Some(Identity::load(files, provider)?),
            (None, None) => None,
        };
        let connecting = flags.connecting_identity.as_ref().map(|files| Identity::load(files, provider)).transpose()?;
        let verifier = flags.trusted_ca.as_ref().map(|file| Verifier::read(file, &flags.restrictions, provider));
        Ok(Credentials {
            connecting_identity: connecting.or_else(|| identity.clone()),
            identity,
            is_self_signed: flags.self_signed.is_some(),
            verifier: verifier.transpose()?,
            provider: provider.clone(),
            versions,
        })
    }

    fn server(&self, protocols: &[&[u8]]) -> Result<ServerConfig> {
        let identity = self.identity.clone().expect("the flags of an https listener name its certificate");
        let builder = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(self.versions)
            .map_err(|error| format!("TLS cannot be set up: {error}"))?;
        let builder = match &self.verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier.clone()),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(identity);
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Returns the configuration for connecting to peers. Returns `None` without a trusted CA or a self-signed
    /// identity, because no peer can be verified then.
    fn client(&self) -> Result<Option<ClientConfig>> {
        let builder = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(self.versions)
            .map_err(|error| format!("TLS cannot be set up: {error}"))?;
        let builder = match &self.verifier {
            Some(verifier) => builder.dangerous().with_custom_certificate_verifier(verifier.clone()),
            None if self.is_self_signed => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAnyServer(self.provider.clone())))
            }
            None => return Ok(None),
        };
        let mut config = match &self.connecting_identity {
            Some(identity) => builder.with_client_cert_resolver(identity.clone()),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Some(config))
    }
}
