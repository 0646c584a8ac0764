//! TLS files, handshakes and verification, over real sockets on loopback.
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use detcd_node::runtime::host::{Io, Listener};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use rustls::pki_types::ServerName;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::*;
use crate::{connection_limit::ConnectionLimit, socket::Acceptor, tcp};

mod certificates;
mod policies;

/// Only a test that hangs takes this long.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A CA for test certificates.
struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl TestCa {
    fn new(name: &str) -> TestCa {
        TestCa::with(CertificateParams::new([]).unwrap(), name)
    }

    fn with(mut params: CertificateParams, name: &str) -> TestCa {
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), issuer.pem()).unwrap();
        TestCa { issuer, dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates `NAME.pem` and `NAME-key.pem` for `hosts`.
    fn issue(&self, name: &str, hosts: &[&str]) -> IdentityFiles {
        let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let (cert_path, key_path) = (self.path(&format!("{name}.pem")), self.path(&format!("{name}-key.pem")));
        fs::write(&cert_path, certificate.pem()).unwrap();
        fs::write(&key_path, key.serialize_pem()).unwrap();
        IdentityFiles { cert: named("--cert", cert_path), key: named("--key", key_path) }
    }

    /// Returns the TLS flags of a member whose certificate was issued by this CA.
    fn member(&self, name: &str, hosts: &[&str]) -> TlsFlags {
        let side = ListenerFlags {
            listens: true,
            identity: Some(self.issue(name, hosts)),
            trusted_ca: Some(named("--ca", self.path("ca.pem"))),
            ..ListenerFlags::default()
        };
        TlsFlags { client: side.clone(), peer: side, ..TlsFlags::default() }
    }
}

fn named(flag: &str, path: impl AsRef<Path>) -> NamedFile {
    NamedFile { flag: flag.to_owned(), path: path.as_ref().to_owned() }
}

const NO_LIMITS: Bounds = Bounds { in_progress: 100, share: TEST_TIMEOUT, time: TEST_TIMEOUT };

async fn listen(tls: &Tls, role: ConnectionKind, bounds: Bounds) -> (Handshakes, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    // A limit of 512 open files allows 32 peer connections.
    let listener = ConnectionLimit::for_files(512).apply(role, Acceptor::Tcp(listener));
    (Handshakes::new(listener, tls, role, true, bounds).unwrap(), address)
}

/// Runs a server that echoes what each accepted connection sends.
async fn echo(tls: &Tls, role: ConnectionKind, bounds: Bounds) -> SocketAddr {
    let (mut listener, address) = listen(tls, role, bounds).await;
    tokio::spawn(async move {
        loop {
            let io = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let (mut read, mut write) = tokio::io::split(io);
                let _ = tokio::io::copy(&mut read, &mut write).await; // The copy ends with the connection.
            });
        }
    });
    address
}

/// Sends a few bytes and expects them back.
async fn echoed(io: &mut Io) -> io::Result<()> {
    io.write_all(b"hello").await?;
    io.flush().await?;
    let mut answer = [0; 5];
    io.read_exact(&mut answer).await?;
    assert_eq!(&answer, b"hello");
    Ok(())
}

/// Connects to a peer and waits for an echo.
async fn connect(tls: Tls, address: impl ToString) -> io::Result<()> {
    let address = address.to_string();
    let result =
        timeout(TEST_TIMEOUT, async { echoed(&mut tls.connect(&address, tcp::connect(&address)).await?).await });
    result.await.expect("an echo or an error in time")
}

#[test]
fn a_peer_must_have_a_certificate_for_the_host_of_its_url() {
    #[track_caller]
    fn check(address: &str, expected: &str) {
        assert_eq!(server_name(address).unwrap().to_str(), expected);
    }
    check("n1.example:2380", "n1.example");
    check("127.0.0.1:2380", "127.0.0.1");
    check("[fd00::1]:2380", "fd00::1");
    assert!(server_name("not a host:2380").is_err());
}

#[test]
fn errors_name_the_flag_and_the_file_in_one_line() {
    let ca = TestCa::new("ours");
    let good = ca.member("good", &["127.0.0.1"]);
    let other = ca.issue("other", &["127.0.0.1"]);
    Tls::load(&good).unwrap();
    let check = |spoil: &dyn Fn(&mut ListenerFlags), words: &[&str]| {
        let mut flags = good.clone();
        spoil(&mut flags.peer);
        let error = Tls::load(&flags).unwrap_err();
        assert!(words.iter().all(|word| error.contains(word)) && !error.contains('\n'), "{error}");
    };
    let file = |name: &str, content: &str| {
        fs::write(ca.path(name), content).unwrap();
        named("--spoilt", ca.path(name))
    };
    let (missing, prose) = (named("--spoilt", ca.path("missing.pem")), file("prose.pem", "no PEM at all\n"));
    let hollow = file("hollow.pem", "-----BEGIN CERTIFICATE-----\naGVsbG8=\n-----END CERTIFICATE-----\n");
    let cut = file("cut.pem", "-----BEGIN CERTIFICATE-----\naGVsbG8=\n");
    for (wrong, part) in
        [(&missing, "cannot read"), (&prose, "no certificate"), (&hollow, "cannot be used"), (&cut, "cannot be used")]
    {
        let name = wrong.path.file_name().unwrap().to_str().unwrap();
        check(&|side| side.identity.as_mut().unwrap().cert = wrong.clone(), &["--spoilt", name, part]);
        check(&|side| side.trusted_ca = Some(wrong.clone()), &["--spoilt", name, part]);
    }
    for (wrong, part) in
        [(&missing, "cannot read"), (&prose, "no unencrypted private key"), (&hollow, "no unencrypted")]
    {
        check(&|side| side.identity.as_mut().unwrap().key = wrong.clone(), &["--spoilt", part]);
    }
    let foreign = |side: &mut ListenerFlags| side.identity.as_mut().unwrap().key = other.key.clone();
    check(&foreign, &["other-key.pem", "good.pem", "does not belong"]);
    // Files that no listener uses are not read.
    let mut plain = good.clone();
    plain.client = ListenerFlags {
        listens: false,
        identity: Some(IdentityFiles { cert: missing.clone(), key: missing }),
        ..good.client
    };
    Tls::load(&plain).unwrap();
}

#[tokio::test]
async fn only_peers_with_certificates_of_one_ca_connect() {
    let (ours, theirs) = (TestCa::new("ours"), TestCa::new("theirs"));
    let member = ours.member("m1", &["127.0.0.1", "localhost"]);
    let load = |flags: &TlsFlags| Tls::load(flags).unwrap();
    let port = echo(&load(&member), ConnectionKind::Peer, NO_LIMITS).await.port();
    let address = format!("127.0.0.1:{port}");
    connect(load(&member), &address).await.unwrap();
    connect(load(&member), &format!("localhost:{port}")).await.unwrap();

    let rejected = async |flags: TlsFlags, part: &str| {
        let error = connect(load(&flags), &address).await.unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    };
    rejected(theirs.member("m1", &["127.0.0.1"]), "UnknownIssuer").await;
    rejected(TestCa::new("ours").member("m1", &["127.0.0.1"]), "BadSignature").await;
    // This peer trusts our CA, but presents a certificate of another one.
    let mut foreign = member.clone();
    foreign.peer.identity = Some(theirs.issue("m2", &["127.0.0.1"]));
    rejected(foreign, "UnknownCA").await;
    let mut anonymous = member.clone();
    (anonymous.peer.identity, anonymous.peer.listens) = (None, false);
    rejected(anonymous.clone(), "CertificateRequired").await;
    anonymous.peer.trusted_ca = None;
    rejected(anonymous, "--peer-trusted-ca-file").await;
    // This peer's certificate does not list the address it connects from. The server checks that only after the
    // handshake.
    rejected(ours.member("far", &["10.0.0.9"]), "").await;
    connect(load(&member), &address).await.unwrap();

    // This server's certificate does not have the host of its URL.
    let far = load(&ours.member("far", &["10.0.0.9"]));
    let port = echo(&far, ConnectionKind::Peer, NO_LIMITS).await.port();
    let error = connect(load(&member), &format!("127.0.0.1:{port}")).await.unwrap_err().to_string();
    assert!(error.contains("only valid for IpAddress(10.0.0.9)"), "{error}");
}

#[tokio::test]
async fn a_renewed_certificate_needs_no_restart() {
    let ca = TestCa::new("ours");
    let address = echo(&Tls::load(&ca.member("m1", &["127.0.0.1"])).unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
    let flags = ca.member("m2", &["127.0.0.1"]);
    let connects = async || connect(Tls::load(&flags).unwrap(), address).await;
    connects().await.unwrap();
    // Wait between writes, because file timestamps may have a granularity of several milliseconds.
    let pause = || tokio::time::sleep(Duration::from_millis(20));
    pause().await;
    ca.issue("m1", &["10.0.0.9"]);
    let error = connects().await.unwrap_err().to_string();
    assert!(error.contains("only valid for IpAddress(10.0.0.9)"), "{error}");
    // A file that is being written does not keep clients out.
    pause().await;
    ca.issue("m1", &["127.0.0.1"]);
    connects().await.unwrap();
    pause().await;
    fs::write(ca.path("m1.pem"), "-----BEGIN").unwrap();
    connects().await.unwrap();
}

#[tokio::test]
async fn members_with_certificates_of_their_own_trust_everybody() {
    let dir = tempfile::tempdir().unwrap();
    let member = |name: &str| {
        let (flag, hosts) = ("--peer-auto-tls".to_owned(), vec!["127.0.0.1".to_owned(), "n1.example".to_owned()]);
        let own = SelfSigned { flag, dir: dir.path().join(name), hosts, years: 1 };
        let peer = ListenerFlags { listens: true, self_signed: Some(own), ..ListenerFlags::default() };
        Tls::load(&TlsFlags { peer, ..TlsFlags::default() })
    };
    let address = echo(&member("m1").unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
    connect(member("m2").unwrap(), address).await.unwrap();
    // After a restart, the member reuses the existing certificate.
    let read = || fs::read(dir.path().join("m1/cert.pem")).unwrap();
    let before = read();
    member("m1").unwrap();
    assert_eq!(read(), before);
    fs::remove_file(dir.path().join("m1/key.pem")).unwrap();
    member("m1").unwrap();
    assert_ne!(read(), before);
    fs::write(dir.path().join("m3"), "a file").unwrap();
    let error = member("m3").unwrap_err();
    assert!(error.contains("--peer-auto-tls: cannot write a certificate to"), "{error}");
}

#[tokio::test]
async fn the_check_of_the_peers_address_can_be_turned_off() {
    let ca = TestCa::new("ours");
    let mut flags = ca.member("m1", &["127.0.0.1"]);
    flags.skip_address_check = true;
    let port = echo(&Tls::load(&flags).unwrap(), ConnectionKind::Peer, NO_LIMITS).await.port();
    let far = Tls::load(&ca.member("far", &["10.0.0.9"])).unwrap();
    connect(far, &format!("127.0.0.1:{port}")).await.unwrap();
}

#[tokio::test]
async fn clients_may_use_tls_12_and_13_and_negotiate_http() {
    let ca = TestCa::new("ours");
    let tls = Tls::load(&ca.member("m1", &["localhost"])).unwrap();
    let check =
        async |role: ConnectionKind, version: &'static rustls::SupportedProtocolVersion, offer: &str, spoken: &str| {
            let address = echo(&tls, role, NO_LIMITS).await;
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let mut config = ClientConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[version])
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(
                    Verifier::read(&named("", ca.path("ca.pem")), &RestrictionFlags::default(), &provider).unwrap(),
                )
                .with_client_cert_resolver(Identity::load(&ca.issue("c", &["localhost"]), &provider).unwrap());
            config.alpn_protocols = offer.split_whitespace().map(|protocol| protocol.as_bytes().to_vec()).collect();
            let stream = TcpStream::connect(address).await.unwrap();
            let name = ServerName::try_from("localhost").unwrap();
            let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
            assert_eq!(stream.get_ref().1.alpn_protocol().unwrap_or_default(), spoken.as_bytes(), "{role:?} {offer}");
            timeout(TEST_TIMEOUT, echoed(&mut (Box::new(stream) as Io))).await.unwrap().unwrap();
        };
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        check(ConnectionKind::Client, version, "h2", "h2").await;
        check(ConnectionKind::Client, version, "http/1.1 h2", "h2").await;
        check(ConnectionKind::Client, version, "http/1.1", "http/1.1").await;
        check(ConnectionKind::Client, version, "", "").await;
        check(ConnectionKind::Peer, version, "h2", "").await;
    }
}

/// Returns a connection that sends nothing.
async fn idle_connection(address: SocketAddr) -> TcpStream {
    TcpStream::connect(address).await.unwrap()
}

async fn closed(mut stream: TcpStream) {
    // The read fails or returns the end of the stream; either means that the server closed the connection.
    let _ = timeout(TEST_TIMEOUT, stream.read_u8()).await.expect("closed by the server");
}

#[tokio::test]
async fn idle_handshakes_do_not_keep_others_out() {
    let ca = TestCa::new("ours");
    let flags = ca.member("m1", &["127.0.0.1"]);
    let load = || Tls::load(&flags).unwrap();

    // Below the limit, idle handshakes do not delay others.
    let address = echo(&load(), ConnectionKind::Peer, NO_LIMITS).await;
    let idle: Vec<_> = idle_connections(50, address).await;
    connect(load(), address).await.unwrap();
    drop(idle);

    // At the limit, the oldest handshakes are canceled for new ones.
    let bounds = Bounds { in_progress: 4, share: Duration::from_millis(20), time: TEST_TIMEOUT };
    let address = echo(&load(), ConnectionKind::Peer, bounds).await;
    let mut idle = idle_connections(20, address).await;
    connect(load(), address).await.unwrap();
    closed(idle.swap_remove(0)).await;

    // The oldest handshakes are also canceled if idle ones have taken all permits for connections.
    let bounds = Bounds { in_progress: 100, share: Duration::from_millis(20), time: 2 * TEST_TIMEOUT };
    let address = echo(&load(), ConnectionKind::Peer, bounds).await;
    let _idle = idle_connections(90, address).await;
    connect(load(), address).await.unwrap();

    // A handshake also ends at its time limit.
    let bounds = Bounds { in_progress: 4, share: TEST_TIMEOUT, time: Duration::from_millis(50) };
    let address = echo(&load(), ConnectionKind::Peer, bounds).await;
    closed(idle_connection(address).await).await;
}

async fn idle_connections(count: usize, address: SocketAddr) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        streams.push(idle_connection(address).await);
    }
    streams
}

#[tokio::test]
async fn plain_http_is_rejected() {
    let ca = TestCa::new("ours");
    let flags = ca.member("m1", &["127.0.0.1"]);
    let address = echo(&Tls::load(&flags).unwrap(), ConnectionKind::Client, NO_LIMITS).await;
    let mut plain = idle_connection(address).await;
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: n\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    let _ = timeout(TEST_TIMEOUT, plain.read_to_end(&mut answer)).await.expect("closed by the server");
    assert!(answer.len() < 16 && !answer.starts_with(b"GET"), "more than a TLS alert: {answer:?}");
}

/// Flushed bytes arrive although the writer does not use the stream again.
#[tokio::test]
async fn flushed_bytes_arrive_without_further_writes() {
    const BYTES: usize = 8 << 20;
    let ca = TestCa::new("ours");
    let flags = ca.member("m1", &["127.0.0.1"]);
    let (mut listener, address) = listen(&Tls::load(&flags).unwrap(), ConnectionKind::Peer, NO_LIMITS).await;
    let writer = tokio::spawn(async move {
        let mut io = listener.accept().await.unwrap();
        io.write_all(&vec![7; BYTES]).await.unwrap();
        io.flush().await.unwrap();
        io
    });
    let address = address.to_string();
    let mut reader = Tls::load(&flags).unwrap().connect(&address, tcp::connect(&address)).await.unwrap();
    let mut bytes = vec![0; BYTES];
    timeout(TEST_TIMEOUT, reader.read_exact(&mut bytes)).await.expect("all bytes in time").unwrap();
    assert!(bytes.iter().all(|byte| *byte == 7));
    drop(writer.await.unwrap());
}
