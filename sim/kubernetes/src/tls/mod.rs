//! TLS for the simulator's own ends of connections. A run must repeat, so constants take the place of all random
//! numbers. These connections protect nothing, and never leave the simulation.
mod authority;

use std::sync::{Arc, LazyLock};

use aws_lc_rs::agreement::{self, Algorithm, PrivateKey, UnparsedPublicKey};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, NamedGroup, PeerMisbehaved, ServerConfig, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{self, ActiveKeyExchange, CryptoProvider, GetRandomFailed, SecureRandom, SharedSecret, SupportedKxGroup},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    server::NoServerSessionStorage,
};

pub(crate) use self::authority::{Subject, authority_pem};
use crate::balancer::SECURE_ADDRESS;

/// The names of the Service `kubernetes`, and its address in the default range.
const NAMES: [&str; 5] =
    ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local", "10.96.0.1"];

static GROUPS: [Group; 2] =
    [Group(NamedGroup::X25519, &agreement::X25519), Group(NamedGroup::secp256r1, &agreement::ECDH_P256)];

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let kx_groups = GROUPS.iter().map(|group| group as &dyn SupportedKxGroup).collect();
    Arc::new(CryptoProvider { kx_groups, secure_random: &Constant, ..crypto::aws_lc_rs::default_provider() })
});

/// The settings with which the simulator serves as the API server and as the kubelet. It offers only HTTP/1.
pub static SERVER: LazyLock<Arc<ServerConfig>> = LazyLock::new(|| {
    let hosts = NAMES.map(String::from).into_iter().chain([SECURE_ADDRESS.ip().to_string()]).collect();
    let (certificate, key) = Subject { common_name: "kube-apiserver", hosts, ..Subject::default() }.issue();
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = builder.and_then(|it| it.with_no_client_auth().with_single_cert(vec![certificate.into()], key));
    let mut config = config.expect("the certificate has this key");
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
});

/// The settings of probes. Like those of the kubelet, they accept any certificate.
pub(crate) static PROBER: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider has these versions").dangerous();
    let mut config = builder.with_custom_certificate_verifier(Arc::new(AnyServer)).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Arc::new(config)
});

#[derive(Debug)]
struct Constant;

impl SecureRandom for Constant {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        bytes.fill(1);
        Ok(())
    }
}

#[derive(Debug)]
struct Group(NamedGroup, &'static Algorithm);

struct Exchange {
    group: NamedGroup,
    private: PrivateKey,
    public: agreement::PublicKey,
}

impl SupportedKxGroup for Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private = PrivateKey::from_private_key(self.1, &[1; 32]).expect("both groups have keys of this length");
        let public = private.compute_public_key().expect("the key is valid");
        Ok(Box::new(Exchange { group: self.0, private, public }))
    }

    fn name(&self) -> NamedGroup {
        self.0
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let peer = UnparsedPublicKey::new(self.private.algorithm(), peer);
        agreement::agree(&self.private, peer, PeerMisbehaved::InvalidKeyShare.into(), |secret| Ok(secret.into()))
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        self.group
    }
}

#[derive(Debug)]
struct AnyServer;

type Verified = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer,
        _: &[CertificateDer],
        _: &ServerName,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer, _: &DigitallySignedStruct) -> Verified {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer, _: &DigitallySignedStruct) -> Verified {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, Connection, ServerConnection};

    use super::*;

    #[test]
    fn two_handshakes_have_the_same_bytes() {
        let handshake = || {
            let client = ClientConnection::new(PROBER.clone(), "kubernetes".try_into().unwrap()).unwrap();
            let mut ends: [Connection; 2] = [client.into(), ServerConnection::new(SERVER.clone()).unwrap().into()];
            let mut flights = Vec::new();
            while ends.iter().any(|end| end.is_handshaking()) {
                let mut flight = Vec::new();
                assert_ne!(ends[0].write_tls(&mut flight).unwrap(), 0);
                ends[1].read_tls(&mut &flight[..]).unwrap();
                ends[1].process_new_packets().unwrap();
                flights.push(flight);
                ends.reverse();
            }
            flights
        };
        assert_eq!(handshake(), handshake());
    }
}
