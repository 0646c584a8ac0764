//! Tests the running daemon: its health, version and metrics over HTTP and gRPC, and how it stops.
use detcd_node::proto::{
    etcdserverpb::{
        PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
    health::{HealthCheckRequest, HealthListRequest, health_client::HealthClient},
};
use detcd_tests::support::{
    Addresses, Cluster, Ctl, Kind, ReferenceEtcd, binaries,
    clients::{
        calls::{kv, put_keys, runtime},
        etcdctl::{self, Background},
    },
    cluster::READY_BOUND,
    files,
    net::{
        grpc::{Channel, origin},
        http::{self, Response},
    },
    process::{self, Output, Process},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read, Write},
    net::TcpStream,
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Command, ExitStatus},
    thread::sleep,
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tonic::codegen::tokio_stream;

/// Metrics that the alerts of etcd-mixin and common dashboards use.
const METRICS: &[&str] = &[
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_failed_total",
    "etcd_server_id",
    "etcd_server_health_success",
    "etcd_network_peer_sent_failures_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "grpc_server_started_total",
    "grpc_server_handling_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_server_quota_backend_bytes",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_server_version",
    "grpc_server_handled_total",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "process_open_fds",
];

#[test]
fn a_signal_stops_it_and_it_starts_again() {
    let mut cluster = Cluster::start(1);
    for signal in [libc::SIGTERM, libc::SIGINT] {
        let status = cluster.member(0).stop_with(signal);
        assert!(is_clean(status, signal), "after signal {signal}: {status}");
        cluster.member(0).restart();
    }
    let mut three = Cluster::start(3);
    for number in 0..3 {
        let status = three.member(number).stop();
        assert!(is_clean(status, libc::SIGTERM), "member {number}: {status}");
    }
    three.start_all();
}

/// Returns whether the exit status is that of a clean stop. Besides exit code 0, this accepts what etcd does: it raises
/// the signal again and is terminated by it. A wrapper shell reports that as exit code 128 + signal.
fn is_clean(status: ExitStatus, signal: i32) -> bool {
    status.signal() == Some(signal) || status.code().is_some_and(|code| code == 0 || code == 128 + signal)
}

#[test]
fn unknown_environment_variables_only_cause_a_warning() {
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(1));
    // Kubernetes sets these variables if there is a service with the name etcd.
    cluster.member(0).add_env("ETCD_PORT", "tcp://10.0.0.1:2379");
    cluster.member(0).add_env("ETCD_SERVICE_HOST", "10.0.0.1");
    cluster.start_all();
    let log = cluster.member(0).log_text();
    for name in ["ETCD_PORT", "ETCD_SERVICE_HOST"] {
        assert!(log.contains(name), "the log does not mention {name}");
    }
}

#[test]
fn version_is_printed_in_etcds_format() {
    let mut command = Command::new(binaries::detcd());
    command.arg("--version");
    let output = process::run(command, "", Duration::from_secs(10));
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    let lines: Vec<_> = output.stdout.lines().collect();
    let names = ["etcd Version: ", "Git SHA: ", "Go Version: ", "Go OS/Arch: "];
    assert_eq!(lines.len(), names.len(), "{output:?}");
    for (line, name) in lines.iter().zip(names) {
        assert!(
            line.strip_prefix(name).is_some_and(|value| !value.is_empty()),
            "{line:?} does not begin with {name:?} and a value"
        );
    }
    let version: Vec<_> = lines[0][names[0].len()..].split('.').map(str::parse::<u32>).collect();
    // Clients look at the minor version to see what the server supports.
    assert!(matches!(version[..], [Ok(3), Ok(6), Ok(_)]), "{}", lines[0]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn http_responses_equal_etcds() {
    let reference = ReferenceEtcd::find();
    let requests = [
        ("GET", "/health"),
        ("GET", "/health?serializable=true"),
        ("GET", "/health?exclude=NOSPACE"),
        ("POST", "/health"),
        ("GET", "/livez"),
        ("GET", "/livez?verbose"),
        ("GET", "/livez?exclude=serializable_read&verbose"),
        ("GET", "/livez/linearizable_read"),
        ("POST", "/livez"),
        ("GET", "/readyz"),
        ("GET", "/readyz?verbose=1"),
        ("GET", "/readyz?exclude=non_learner&verbose"),
        ("GET", "/readyz/linearizable_read?verbose"),
        ("GET", "/readyz/nothing"),
        ("GET", "/version"),
        ("POST", "/version"),
        ("GET", "/nothing-here"),
    ];
    let addresses = Addresses::reserve(1);
    let [etcd, detcd] = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let cluster = Cluster::start_kind(kind, &reference, &addresses);
        let client = cluster.members[0].address.client;
        requests
            .map(|(method, path)| http::request(client, method, path).map(compared_parts).map_err(|e| e.to_string()))
    });
    let all = requests.iter().zip(etcd.iter().zip(&detcd));
    let different: Vec<_> = all.filter(|(_, (etcd, detcd))| etcd != detcd).collect();
    assert!(different.is_empty(), "request, (etcd's response, detcd's response): {different:#?}");
}

/// Returns the parts of a response that must equal etcd's: status, the headers that clients use, and the body.
fn compared_parts(response: Response) -> (u16, Vec<Option<String>>, String) {
    let header = |name: &str| response.headers.get(name).cloned();
    let body = match serde_json::from_str::<BTreeMap<String, String>>(&response.body) {
        Ok(mut object) if object.contains_key("etcdserver") => {
            // The versions are not compared. detcd's server version differs from etcd's, and the cluster version is
            // only known some time after the start.
            ["etcdserver", "etcdcluster", "storage"].into_iter().for_each(|name| {
                object.entry(name.to_owned()).and_modify(|version| version.clear());
            });
            format!("{object:?}")
        }
        // etcd lists its checks in no fixed order.
        _ if response.body.starts_with('[') => {
            let mut lines: Vec<_> = response.body.lines().collect();
            lines.sort_unstable();
            lines.join("\n")
        }
        _ => response.body.clone(),
    };
    (response.status, vec![header("content-type"), header("allow")], body)
}

#[test]
fn metrics_are_complete_and_well_formed() {
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(3));
    cluster.members.iter_mut().for_each(|member| member.set("metrics", "extensive"));
    cluster.start_all();
    let client = cluster.member(0).address.client;
    let response = http::get(client, "/metrics").expect("a response");
    assert_eq!(response.status, 200);
    assert!(response.headers["content-type"].starts_with("text/plain"), "{:?}", response.headers);
    let mut names = BTreeSet::new();
    for line in response.body.lines().filter(|line| !line.starts_with('#')) {
        let (sample, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("not a sample: {line}"));
        assert!(value.parse::<f64>().is_ok(), "not a number: {line}");
        let labelled = sample.split_once('{').is_none_or(|(_, labels)| labels.ends_with('}'));
        assert!(labelled, "labels are not closed: {line}");
        names.insert(sample.split('{').next().expect("a name"));
    }
    let missing: Vec<_> = METRICS.iter().filter(|name| !names.contains(*name)).collect();
    assert!(missing.is_empty(), "missing metrics: {missing:?}");
    assert_eq!(http::metric(client, "etcd_server_has_leader"), Some(1.0));
    let leads =
        |number: usize| http::metric(cluster.members[number].address.client, "etcd_server_is_leader") == Some(1.0);
    assert_eq!((0..3).filter(|number| leads(*number)).count(), 1);
}

#[test]
fn a_new_member_answers_serializable_reads_only_after_it_has_caught_up() {
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(3));
    let read = |cluster: &Cluster, bound: Duration| {
        let range = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        let call = async { kv(cluster.members[0].site()).await.range(range).await };
        runtime().block_on(async { timeout(bound, call).await.is_ok_and(|answer| answer.is_ok()) })
    };
    cluster.member(0).launch();
    cluster.member(0).wait_logged("this member");
    assert!(!read(&cluster, Duration::from_secs(1)), "its empty store is not the cluster's");
    cluster.member(1).launch();
    cluster.member(0).wait_ready();
    assert!(read(&cluster, READY_BOUND));
    cluster.member(1).kill9();
    assert!(read(&cluster, READY_BOUND), "it needs no quorum any more");
}

#[test]
fn large_requests_are_served_if_the_operator_allows_them() {
    const BYTES: usize = 30 << 20;
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(3));
    cluster.members.iter_mut().for_each(|member| member.set("max-request-bytes", "33554432"));
    cluster.start_all();
    runtime().block_on(async {
        let (value, mut kvs) = (vec![b'x'; BYTES], Vec::new());
        for member in &cluster.members {
            kvs.push(kv(member.site()).await);
        }
        // At least two of the members pass the request on to the leader.
        for kv in &mut kvs {
            let put = PutRequest { key: "large".into(), value: value.clone().into(), ..Default::default() };
            kv.put(put).await.expect("a put");
        }
        for kv in &mut kvs {
            let range = RangeRequest { key: "large".into(), ..Default::default() };
            let found = kv.range(range).await.expect("a range").into_inner().kvs;
            assert_eq!((found[0].value.len(), found[0].version), (BYTES, 3));
        }
        let put = PutRequest { key: "larger".into(), value: vec![b'x'; 33 << 20].into(), ..Default::default() };
        kvs[0].put(put).await.expect_err("it is too large");
    });
}

/// etcdctl 3.6 sends the socket's path as the `:authority` of its requests, although that is not a valid host name.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_reaches_it_by_a_unix_socket() {
    let reference = ReferenceEtcd::find();
    let directory = files::temp_dir();
    let socket = format!("unix://{}/etcd.sock", directory.path().display());
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(1));
    let tcp = cluster.endpoints();
    cluster.member(0).set("listen-client-urls", &format!("http://{tcp},{socket}"));
    cluster.start_all();
    for ctl in [Ctl::V35, Ctl::V36] {
        let put = ["put", "k", ctl.release()].map(str::to_owned);
        let Output { code, stdout, stderr, .. } = etcdctl::run(&reference, ctl, &socket, &put, "");
        assert_eq!((code, stdout.as_str()), (Some(0), "OK\n"), "{stderr}");
    }
}

#[test]
fn the_grpc_health_service_reports_serving() {
    const SERVING: i32 = 1;
    let mut cluster = Cluster::start(1);
    let client = cluster.member(0).address.client;
    runtime().block_on(async {
        let channel = Channel::connect(client).await.expect("a connection");
        let mut health = HealthClient::with_origin(channel, origin(client));
        let check = |service: &str| HealthCheckRequest { service: service.to_owned() };
        assert_eq!(health.check(check("")).await.expect("a response").into_inner().status, SERVING);
        let unknown = health.check(check("no.such.Service")).await.expect_err("an unknown service");
        assert_eq!(unknown.code(), tonic::Code::NotFound);
        let statuses = health.list(HealthListRequest {}).await.expect("a response").into_inner().statuses;
        assert_eq!(statuses.iter().map(|(name, health)| (&**name, health.status)).collect::<Vec<_>>(), [("", SERVING)]);
    });
}

/// Starts a cluster of one member, whose process `configure` can change, and waits until it serves.
fn start_with(configure: impl FnOnce(&mut Command)) -> (Cluster, Process) {
    let cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(1));
    let mut command = Command::new(binaries::detcd());
    command.args(cluster.members[0].args()).stderr(process::scratch());
    configure(&mut command);
    let mut process = Process::spawn(command).expect("the binary starts");
    let start = Instant::now();
    while !http::get(cluster.members[0].address.client, "/health").is_ok_and(|response| response.status == 200) {
        assert_eq!(process.ended(), None, "the daemon ended");
        assert!(start.elapsed() < READY_BOUND, "the daemon does not serve");
        sleep(Duration::from_millis(10));
    }
    (cluster, process)
}

#[test]
fn a_log_that_cannot_be_written_does_not_stop_it() {
    let full = File::options().write(true).open("/dev/full").expect("/dev/full can be opened");
    let (cluster, mut process) = start_with(|command| {
        command.stderr(full);
    });
    put_keys(cluster.members[0].address.client, 10);
    assert_eq!(process.ended(), None, "the daemon ended");
}

#[test]
fn the_limit_of_open_files_is_raised_to_the_maximum() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call writes to `limit` only.
    assert_eq!(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) }, 0);
    let few = libc::rlimit { rlim_cur: 100, ..limit };
    // SAFETY: the call only reads `few`.
    let lower = move || match unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &few) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };
    let (cluster, _process) = start_with(|command| {
        // SAFETY: the closure allocates nothing and takes no lock.
        unsafe { command.pre_exec(lower) };
    });
    let files_max = http::metric(cluster.members[0].address.client, "process_max_fds");
    assert_eq!(files_max, Some(limit.rlim_max as f64));
}

#[test]
fn a_client_that_does_not_answer_pings_is_disconnected() {
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(1));
    cluster.member(0).set("grpc-keepalive-interval", "1s");
    cluster.member(0).set("grpc-keepalive-timeout", "1s");
    cluster.start_all();
    let mut silent = TcpStream::connect(cluster.member(0).address.client).expect("a connection");
    silent.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    // Send the HTTP/2 preface and an empty SETTINGS frame.
    silent.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("a connection");
    let end = silent.read_to_end(&mut Vec::new());
    let timed_out = |error: &io::Error| matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut);
    assert!(!end.as_ref().is_err_and(timed_out), "the connection is still open: {end:?}");
}

#[test]
fn a_watch_continues_after_the_client_ends_its_request_stream() {
    let mut cluster = Cluster::start(1);
    let (client, runtime) = (cluster.member(0).address.client, runtime());
    let mut responses = runtime.block_on(async {
        let channel = Channel::connect(client).await.expect("a connection");
        let create = WatchCreateRequest { key: "k0".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let answer = WatchClient::with_origin(channel, origin(client)).watch(tokio_stream::iter([request])).await;
        answer.expect("a stream").into_inner()
    });
    let mut next = || runtime.block_on(async { timeout(Duration::from_secs(10), responses.message()).await });
    assert!(next().expect("a response in time").expect("no error").expect("the stream goes on").created);
    put_keys(client, 1);
    assert_eq!(next().expect("a response in time").expect("no error").expect("the stream goes on").events.len(), 1);
}

/// A client requires a leader by sending the metadata `hasleader`. A watch without that metadata continues.
#[test]
fn a_watch_that_needs_a_leader_ends_when_there_is_none() {
    let mut cluster = Cluster::start(2);
    let (client, runtime) = (cluster.member(0).address.client, runtime());
    let open = |needs_leader: bool| {
        runtime.block_on(async {
            let channel = Channel::connect(client).await.expect("a connection");
            let create = WatchCreateRequest { key: "k0".into(), ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([request]), tokio_stream::pending());
            let mut request = tonic::Request::new(requests);
            if needs_leader {
                request.metadata_mut().insert("hasleader", "true".parse().expect("plain text"));
            }
            let answer = WatchClient::with_origin(channel, origin(client)).watch(request).await;
            let mut responses = answer.expect("a stream").into_inner();
            assert!(responses.message().await.expect("no error").expect("a response").created);
            responses
        })
    };
    let (mut needs_leader, mut other) = (open(true), open(false));
    cluster.member(1).kill9();
    let ended = runtime.block_on(async { timeout(Duration::from_secs(20), needs_leader.message()).await });
    let status = ended.expect("it ends").expect_err("it ends with an error");
    assert_eq!((status.code(), status.message()), (tonic::Code::Unavailable, "etcdserver: no leader"));
    let silent = runtime.block_on(async { timeout(Duration::from_secs(1), other.message()).await });
    assert!(silent.is_err(), "the other watch got {silent:?}");
}

/// If the watch failed instead of waiting for the first leader, a member's restart would end the watches of
/// kube-apiserver.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_watch_that_needs_a_leader_waits_for_the_first_one() {
    let reference = ReferenceEtcd::find();
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(3));
    cluster.member(0).launch();
    let endpoint = cluster.member(0).address.endpoint();
    let watch = ["watch", "k0"].map(str::to_owned);
    let watch = Background::start(&reference, Ctl::V36, &endpoint, &watch, "");
    sleep(Duration::from_secs(1));
    cluster.start_all();
    let (client, begun) = (cluster.member(0).address.client, Instant::now());
    while http::metric(client, "etcd_debugging_mvcc_watcher_total") != Some(1.0) {
        assert!(begun.elapsed() < READY_BOUND, "the watch has not begun");
        sleep(Duration::from_millis(10));
    }
    put_keys(client, 1);
    assert_eq!(watch.finish(3).stdout, "PUT\nk0\nv\n");
}

#[test]
fn a_stop_does_not_wait_for_idle_clients() {
    // This test does not apply to etcd, which waits for idle connections when it stops.
    if binaries::etcd_is_under_test() {
        return;
    }
    let mut cluster = Cluster::start(1);
    let idle = TcpStream::connect(cluster.member(0).address.client).expect("a connection");
    let status = cluster.member(0).stop();
    assert!(is_clean(status, libc::SIGTERM), "{status}");
    drop(idle);
}
