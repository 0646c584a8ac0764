//! Makes a certificate authority and certificates for one test, in a temporary directory.
use super::files;
use detcd_launcher::Flags;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;

/// The certificates of one cluster and its clients.
#[derive(Debug)]
pub struct Certificates {
    pub ca: PathBuf,
    /// The certificate that a member uses for both listeners and for its calls to other members.
    pub member: Identity,
    /// A client certificate, which is not valid for a server.
    pub client: Identity,
    /// A certificate like a member's, but signed by another authority.
    pub stranger: Identity,
    _dir: TempDir,
}

/// A certificate and its key, in PEM files.
#[derive(Debug, Clone)]
pub struct Identity {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl Certificates {
    pub fn make() -> Arc<Certificates> {
        let dir = files::temp_dir();
        let path = dir.path();
        let (ours, theirs) = (authority("ours"), authority("theirs"));
        let ca = path.join("ca.pem");
        fs::write(&ca, ours.pem()).expect("a file");
        let (serve, call) = (ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth);
        let member = issue(path, "member", &ours, &["127.0.0.1", "localhost"], vec![serve.clone(), call.clone()]);
        let client = issue(path, "client", &ours, &[], vec![call.clone()]);
        let stranger = issue(path, "stranger", &theirs, &["127.0.0.1", "localhost"], vec![serve, call]);
        Arc::new(Certificates { ca, member, client, stranger, _dir: dir })
    }

    /// Makes a member use TLS on both ports and demand certificates there.
    pub fn set_member_flags(&self, flags: &mut Flags) {
        let Identity { cert, key } = &self.member;
        for (flag, path) in [("cert-file", cert), ("key-file", key), ("trusted-ca-file", &self.ca)] {
            flags.set(flag, path.display());
            flags.set(&format!("peer-{flag}"), path.display());
        }
    }

    /// Returns the flags of an `etcdctl` that presents this certificate.
    pub fn ctl_flags(&self, identity: Option<&Identity>) -> Vec<String> {
        let own = identity.into_iter().flat_map(|own| [("cert", &own.cert), ("key", &own.key)]);
        let flags = [("cacert", &self.ca)].into_iter().chain(own);
        flags.map(|(flag, path)| format!("--{flag}={}", path.display())).collect()
    }

    /// Returns the TLS settings of a client that presents this certificate.
    pub fn client_config(&self, identity: Option<&Identity>) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        certificates(&self.ca).into_iter().for_each(|ca| roots.add(ca).expect("a valid certificate"));
        let builder = ClientConfig::builder().with_root_certificates(roots);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some(Identity { cert, key }) => {
                let key = PrivateKeyDer::from_pem_file(key).expect("a valid key");
                builder.with_client_auth_cert(certificates(cert), key).expect("the key belongs to the certificate")
            }
        };
        Arc::new(config)
    }
}

fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new([]).expect("there are no host names to reject");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("entropy")).expect("a certificate")
}

fn issue(
    dir: &Path,
    name: &str,
    authority: &CertifiedIssuer<'static, KeyPair>,
    hosts: &[&str],
    usages: Vec<ExtendedKeyUsagePurpose>,
) -> Identity {
    let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).expect("hosts and addresses");
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = usages;
    let key = KeyPair::generate().expect("entropy");
    let certificate = params.signed_by(&key, authority).expect("a certificate");
    let identity = Identity { cert: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}-key.pem")) };
    fs::write(&identity.cert, certificate.pem()).expect("a file");
    fs::write(&identity.key, key.serialize_pem()).expect("a file");
    identity
}

fn certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    let certificates = CertificateDer::pem_file_iter(path).expect("a PEM file");
    certificates.map(|certificate| certificate.expect("a valid certificate")).collect()
}
