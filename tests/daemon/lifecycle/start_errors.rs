//! A daemon that cannot start ends its output with one line, which says what is wrong, where, and what to do. It exits
//! with a non-zero code and leaves the data directory untouched, including its file permissions.
use detcd_tests::support::{
    Addresses, Certificates, Cluster,
    binaries::{Ctl, ReferenceEtcd, detcd, etcd_is_under_test},
    clients::{calls::put_keys, etcdctl},
    cluster::member_flags,
    files::{self, Entry},
    process::{self, Output},
    wait,
};
use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    process::Command,
    time::Duration,
};
use tempfile::TempDir;

/// The daemon should fail at once. This timeout is generous to allow for a busy machine.
const END_BOUND: Duration = Duration::from_secs(15);

/// The setup for starting a daemon that is expected to fail. The arguments are valid until a test changes them.
struct Start {
    addresses: Addresses,
    args: Vec<String>,
    env: Vec<(&'static str, &'static str)>,
    data_dir: PathBuf,
    /// The temporary directory that contains `data_dir`. It is `None` if a `Cluster` owns that directory.
    _dir: Option<TempDir>,
}

impl Start {
    /// Prepares a first start, for which no data directory exists yet.
    fn fresh() -> Start {
        let dir = files::temp_dir();
        let data_dir = dir.path().join("m0.data");
        Start { _dir: Some(dir), ..Start::at(data_dir) }
    }

    fn at(data_dir: PathBuf) -> Start {
        let addresses = Addresses::reserve(1);
        let args = member_flags(&addresses.members[0], &addresses, &data_dir).args().to_vec();
        Start { addresses, args, env: Vec::new(), data_dir, _dir: None }
    }

    /// Sets `--flag=value` and removes the flag's old value.
    fn with(self, flag: &str, value: &str) -> Start {
        self.without(flag).and(&format!("--{flag}={value}"))
    }

    fn without(mut self, flag: &str) -> Start {
        let prefix = format!("--{flag}=");
        self.args.retain(|arg| !arg.starts_with(&prefix));
        self
    }

    fn and(mut self, arg: &str) -> Start {
        self.args.push(arg.to_owned());
        self
    }

    fn with_env(mut self, name: &'static str, value: &'static str) -> Start {
        self.env.push((name, value));
        self
    }

    /// Checks that the daemon fails with one line that contains all `words`, and leaves the data directory unchanged.
    #[track_caller]
    fn fails(&self, words: &[&str]) {
        let before = files::digest(&self.data_dir);
        let mut command = Command::new(detcd());
        command.args(&self.args).envs(self.env.iter().copied());
        let output = process::run(command, "", END_BOUND);
        let last_line = output.stderr.lines().last();
        assert!(output.code.is_some_and(|code| code != 0), "exit code {:?}, last line {last_line:?}", output.code);
        // etcd logs many lines before it fails, and leaves its new files behind.
        if !etcd_is_under_test() {
            check_message(&output, words);
            check_unchanged(&before, &files::digest(&self.data_dir));
        }
    }
}

#[track_caller]
fn check_message(output: &Output, words: &[&str]) {
    let lines = Vec::from_iter(output.stderr.lines());
    let [log @ .., fatal, line] = &lines[..] else { panic!("no line of the log: {:?}", output.stderr) };
    let is_logged = log.iter().all(|line| line.starts_with(r#"{"level":"#)) && fatal.starts_with(r#"{"level":"fatal""#);
    assert!(is_logged && line.starts_with("detcd: "), "not the log and one line: {:?}", output.stderr);
    let missing: Vec<_> = words.iter().filter(|word| !line.contains(*word)).collect();
    assert!(missing.is_empty(), "the line does not contain {missing:?}: {line}");
    assert!(!line.contains("panicked"), "{line}");
}

#[track_caller]
fn check_unchanged(before: &[Entry], after: &[Entry]) {
    let changed: Vec<_> = after.iter().filter(|entry| !before.contains(entry)).collect();
    let gone: Vec<_> = before.iter().filter(|entry| !after.contains(entry)).collect();
    assert!(changed.is_empty() && gone.is_empty(), "changed or new: {changed:?}; changed or removed: {gone:?}");
}

#[test]
fn invalid_flags() {
    Start::fresh().with("no-such-flag", "1").fails(&["no-such-flag"]);
    Start::fresh().with("heartbeat-interval", "soon").fails(&["heartbeat-interval", "soon"]);
    Start::fresh().with("listen-client-urls", "nonsense").fails(&["listen-client-urls", "nonsense"]);
    Start::fresh().with("initial-cluster-state", "maybe").fails(&["initial-cluster-state", "maybe"]);
    Start::fresh().and("serve").fails(&["serve"]);
}

#[test]
fn flags_that_contradict_each_other() {
    Start::fresh().with("name", "stranger").fails(&["stranger", "initial-cluster"]);
    Start::fresh().without("advertise-client-urls").fails(&["advertise-client-urls"]);
    Start::fresh().with("election-timeout", "200").fails(&["election-timeout"]);
    let elsewhere = Start::fresh().with("initial-advertise-peer-urls", "http://127.0.0.1:1");
    elsewhere.fails(&["initial-advertise-peer-urls"]);
}

/// One flag may name the member by its host name while another uses its IP address.
#[test]
fn a_member_finds_itself_by_its_address() {
    let addresses = Addresses::reserve(1);
    let mut cluster = Cluster::prepare(&detcd(), &addresses);
    let port = addresses.members[0].peer.port();
    cluster.member(0).set("initial-cluster", &format!("m0=http://localhost:{port}"));
    cluster.start_all();
}

/// Prepares a start with valid arguments for TLS.
fn with_tls(certificates: &Certificates) -> Start {
    let mut start = Start::at(certificates.ca.with_file_name("m0.data"));
    start.addresses = Addresses::reserve_tls(1);
    let mut flags = member_flags(&start.addresses.members[0], &start.addresses, &start.data_dir);
    certificates.set_member_flags(&mut flags);
    start.args = flags.args().to_vec();
    start
}

#[test]
fn tls_flags_that_contradict_each_other() {
    let certificates = Certificates::make();
    let fresh = || with_tls(&certificates);
    fresh().without("cert-file").fails(&["--key-file", "--cert-file"]);
    fresh().without("peer-key-file").fails(&["--peer-cert-file", "--peer-key-file"]);
    fresh().without("cert-file").without("key-file").fails(&["--listen-client-urls", "--cert-file", "--key-file"]);
    let without_certificate = fresh().without("peer-cert-file").without("peer-key-file");
    without_certificate.fails(&["--listen-peer-urls", "--peer-cert-file", "--peer-key-file"]);
    // etcd accepts these combinations of flags.
    if !etcd_is_under_test() {
        let without_ca = fresh().without("trusted-ca-file").and("--client-cert-auth");
        without_ca.fails(&["--client-cert-auth", "--trusted-ca-file"]);
        let without_ca = fresh().without("peer-trusted-ca-file");
        let members = without_ca.addresses.initial_cluster() + ",m1=https://127.0.0.1:1";
        without_ca.with("initial-cluster", &members).fails(&["https://127.0.0.1:1", "--peer-trusted-ca-file"]);
        fresh().with("tls-min-version", "TLS1.1").fails(&["--tls-min-version", "neither TLS1.2 nor TLS1.3"]);
        fresh().with("client-crl-file", "x").fails(&["--client-crl-file", "cannot read x"]);
        let own = fresh().without("cert-file").without("key-file").and("--auto-tls");
        own.fails(&["--auto-tls does not go together with --trusted-ca-file"]);
    }
}

#[test]
fn invalid_tls_files() {
    let certificates = Certificates::make();
    let fresh = || with_tls(&certificates);
    let no_pem = certificates.ca.with_file_name("no-pem.txt");
    fs::write(&no_pem, "no certificate").expect("a file");
    let stranger = certificates.stranger.key.display().to_string();
    for side in ["", "peer-"] {
        for file in ["cert-file", "key-file", "trusted-ca-file"] {
            let flag = format!("{side}{file}");
            fresh().with(&flag, "no-such-file.pem").fails(&[&flag, "no-such-file.pem"]);
            // etcd accepts a CA file without certificates, and then trusts no certificate.
            if !etcd_is_under_test() || file != "trusted-ca-file" {
                fresh().with(&flag, &no_pem.display().to_string()).fails(&[&flag, "no-pem.txt", "PEM"]);
            }
        }
        let mismatch = fresh().with(&format!("{side}key-file"), &stranger);
        mismatch.fails(&[&format!("--{side}key-file"), "stranger-key.pem", "member.pem", "does not belong"]);
    }
}

#[test]
fn an_environment_variable_that_contradicts_a_flag() {
    Start::fresh().with_env("ETCD_NAME", "other").fails(&["ETCD_NAME", "name"]);
}

#[test]
fn an_environment_variable_with_an_invalid_value() {
    Start::fresh().with_env("ETCD_HEARTBEAT_INTERVAL", "soon").fails(&["ETCD_HEARTBEAT_INTERVAL", "soon"]);
}

/// Listens on the port, so that the daemon finds it in use. This may take retries: the port was reserved with a socket,
/// and a child process that another test has just forked may still hold a copy of that socket.
fn occupy(port: SocketAddr) -> TcpListener {
    let mut listener = None;
    wait::until("a reserved port is free", || {
        listener = TcpListener::bind(port).ok();
        listener.is_some()
    });
    listener.expect("it listens")
}

#[test]
fn a_port_in_use() {
    let used = [Start::fresh(), Start::fresh()];
    for (start, port) in used.iter().zip([used[0].addresses.members[0].client, used[1].addresses.members[0].peer]) {
        let _holder = occupy(port);
        start.fails(&[&port.to_string()]);
    }
    // The start must fail in the same way with an existing data directory.
    let (_cluster, start) = stopped_member(1);
    let port = start.addresses.members[0].client;
    let _holder = occupy(port);
    start.fails(&[&port.to_string()]);
}

#[test]
fn a_data_directory_in_use() {
    // etcd would wait until the other process ends, whereas detcd fails.
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = Cluster::start(1);
    let data_dir = cluster.members[0].data_dir.clone();
    // The member is suspended, so that its own writes are not mistaken for changes by the second process.
    cluster.member(0).pause();
    // This file stands for a checkpoint that the first process is writing. The second process must leave it alone.
    fs::write(data_dir.join("member/snap/tmp-0000000000000005.db"), "half a snapshot").expect("a file");
    Start::at(data_dir.clone()).fails(&[&data_dir.display().to_string()]);
    let elsewhere = files::temp_dir();
    let wal_dir = elsewhere.path().join("wal").display().to_string();
    Start::at(data_dir.clone()).with("wal-dir", &wal_dir).fails(&[&data_dir.display().to_string()]);
    assert_eq!(files::digest(elsewhere.path()).len(), 1, "it created files in {wal_dir}");
    cluster.member(0).resume();
    put_keys(cluster.members[0].address.client, 1);
}

/// etcd starts with an empty store if its WAL is missing.
#[test]
fn a_log_that_is_gone() {
    if etcd_is_under_test() {
        return;
    }
    let (_cluster, start) = stopped_member(1);
    let elsewhere = files::temp_dir();
    start.with("wal-dir", &elsewhere.path().display().to_string()).fails(&["--wal-dir", "has no log"]);
}

#[test]
fn a_data_directory_that_cannot_be_created() {
    let dir = files::temp_dir();
    let file = dir.path().join("a-file");
    fs::write(&file, "in the way").expect("a file");
    // A file is put in place of a directory, because permissions would not stop root from writing.
    for data_dir in [file.join("m0.data"), file.clone()] {
        Start::at(data_dir).fails(&["a-file"]);
    }
    assert_eq!(fs::read_to_string(&file).expect("the file"), "in the way");
}

#[test]
fn a_corrupt_record() {
    // The damage is in the middle of the WAL, because a damaged last record could be a write that a crash has torn.
    check_corruption(|segment, records| {
        let (offset, length) = records[records.len() / 2];
        segment[offset + length / 2] ^= 0xff;
    });
}

#[test]
fn a_corrupt_first_record() {
    check_corruption(|segment, records| segment[records[1].0 + 2] ^= 0x01);
}

#[test]
fn a_corrupt_length_of_a_record() {
    // etcd mistakes this damage for a torn write, discards half of the WAL, and never serves again.
    if etcd_is_under_test() {
        return;
    }
    check_corruption(|segment, records| segment[records[records.len() / 2].0 - 3] ^= 0x40);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn data_that_needs_features_which_detcd_lacks() {
    let reference = ReferenceEtcd::find();
    if etcd_is_under_test() {
        return;
    }
    let addresses = Addresses::reserve(1);
    let mut cluster = Cluster::prepare(&reference.etcd(), &addresses);
    let endpoint = addresses.members[0].client.to_string();
    let etcdctl = |args: &[&str]| {
        let args: Vec<_> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let output = etcdctl::run(&reference, Ctl::V36, &endpoint, &args, "");
        assert_eq!(output.code, Some(0), "{args:?}: {}", output.stderr);
        output.stdout
    };
    cluster.start_all();
    let leased = |key: &str, ttl: &str| {
        let granted = etcdctl(&["lease", "grant", ttl]);
        let lease = granted.split(' ').nth(1).expect("lease ID granted with TTL").to_owned();
        etcdctl(&["put", "--lease", &lease, key, "v"]);
        lease
    };
    let (long, _) = (leased("long", "3600"), leased("short", "5"));
    cluster.member(0).stop();

    // Leases survive the restart, and are revoked once they expire.
    let args = cluster.members[0].args().to_vec();
    let mut command = Command::new(detcd());
    let log = process::scratch();
    command.args(&args).stderr(process::handle(&log));
    let mut daemon = process::Process::spawn(command).expect("the daemon starts");
    let logged = |words: &str| (0..150).any(|_| process::text(&log).contains(words) || pause());
    assert!(logged("ready to serve"), "{}", process::text(&log));
    let time = etcdctl(&["lease", "timetolive", "--keys", &long]);
    assert!(time.contains("granted with TTL(3600s)") && time.contains("attached keys([long])"), "{time}");
    assert_eq!(etcdctl(&["get", "short"]), "short\nv\n");
    assert!((0..150).any(|_| etcdctl(&["get", "short"]).is_empty() || pause()), "the lease has not expired");
    assert_eq!(etcdctl(&["get", "long"]), "long\nv\n");
    daemon.signal(libc::SIGTERM);
    daemon.wait(END_BOUND).expect("it stops");
}

fn pause() -> bool {
    std::thread::sleep(Duration::from_millis(100));
    false
}

/// Changes the WAL of a stopped member with `corrupt`. The error must contain the file's name and an offset.
fn check_corruption(corrupt: impl Fn(&mut [u8], &[(usize, usize)])) {
    let (_cluster, start) = stopped_member(40);
    let path = files::with_extension(&start.data_dir.join("member/wal"), "wal").pop().expect("a segment");
    let mut segment = fs::read(&path).expect("the segment");
    let records = files::wal_records(&segment);
    assert!(records.len() > 40, "the log has only {} records", records.len());
    corrupt(&mut segment, &records);
    fs::write(&path, segment).expect("the segment");
    let name = path.file_name().expect("a name").to_string_lossy().into_owned();
    start.fails(&[&name, "offset"]);
}

/// Runs a one-member cluster, writes `puts` keys, and stops it. Returns the cluster, which owns the data directory, and
/// a [`Start`] that uses the same directory.
fn stopped_member(puts: usize) -> (Cluster, Start) {
    let addresses = Addresses::reserve(1);
    let mut cluster = Cluster::prepare(&detcd(), &addresses);
    cluster.start_all();
    put_keys(addresses.members[0].client, puts);
    cluster.member(0).stop();
    let (data_dir, args) = (cluster.members[0].data_dir.clone(), cluster.members[0].args().to_vec());
    (cluster, Start { addresses, args, env: Vec::new(), data_dir, _dir: None })
}
