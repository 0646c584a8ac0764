//! An operator's usual tasks have the same results with detcd as with etcd.
//!
//! Three members with TLS hold keys like those of Kubernetes. A member is removed, and a new one is started with the
//! variables that `etcdctl member add` printed. A snapshot is saved, and etcd's tools check and restore it. Clients
//! without a valid certificate are rejected. The same commands run against both servers on the same ports, and stdout,
//! stderr and exit codes are compared as in [`super::etcdctl`].
use super::files::formats::read;
use bytes::Bytes;
use detcd_core::{proto::wire, types::Revision};
use detcd_node::proto::{
    etcdserverpb::{
        DeleteRangeRequest, HashKvRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        maintenance_client::MaintenanceClient, request_op::Request,
    },
    mvccpb::KeyValue,
};
use detcd_tests::support::{
    Address, Addresses, Certificates, Cluster, Ctl, Kind, ReferenceEtcd,
    binaries::etcd_is_under_test,
    clients::{
        calls::{kv, runtime},
        etcdctl::{self, etcdutl},
    },
    files,
    net::{
        grpc::{Channel, origin},
        http::Site,
    },
    process::{self, Output},
    script::{self, Outcome},
};
use std::{
    fs,
    path::Path,
    process::Command,
    sync::Arc,
    thread::{scope, sleep},
    time::{Duration, Instant},
};

const KEYS: usize = 10_000;
/// The number of writes in one transaction. A server's default limit is 128.
const BATCH: usize = 100;
/// The timeout both for a conf change to be accepted and for a new member to catch up. A conf change is refused until
/// the members have been connected for 5 s.
const HEALTHY_BOUND: Duration = Duration::from_secs(30);
/// A removed member must end by itself within this time.
const GONE_BOUND: Duration = Duration::from_secs(30);
const TOOL_BOUND: Duration = Duration::from_secs(30);

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_35_over_tls() {
    compare(Ctl::V35);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcdctl_36_over_tls() {
    compare(Ctl::V36);
}

fn compare(ctl: Ctl) {
    let reference = ReferenceEtcd::find();
    let (certificates, initial) = (Certificates::make(), Addresses::reserve_tls(3));
    let new_member = Address::reserve("m3", true);
    let [etcd, detcd] = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let mut cluster = Cluster::prepare_tls(&reference.server(kind), &initial, &certificates);
        // A low snapshot count causes checkpoints, after which the log is compacted, so that a new member needs a
        // snapshot.
        cluster.members.iter_mut().for_each(|member| member.set("snapshot-count", "20"));
        cluster.start_all();
        let certificates = &certificates;
        let mut tasks =
            Tasks { kind, reference: &reference, ctl, certificates, cluster, added: None, outcomes: Vec::new() };
        tasks.fill();
        tasks.check_cluster();
        tasks.replace_a_member(&new_member);
        let hash = tasks.save_and_restore();
        tasks.check_invalid_clients();
        (tasks.outcomes, hash)
    });
    let differences = script::differences(&etcd.0, &detcd.0);
    let count = etcd.0.len();
    assert!(differences.is_empty(), "{} of {count} differ\n{}", differences.len(), differences.join("\n"));
    assert_eq!(etcd.1, detcd.1, "the hash of the keys, in etcd and in detcd");
}

/// The operator's tasks on one server.
struct Tasks<'a> {
    kind: Kind,
    reference: &'a ReferenceEtcd,
    ctl: Ctl,
    certificates: &'a Arc<Certificates>,
    cluster: Cluster,
    /// The id of the added member, which depends on the time.
    added: Option<u64>,
    outcomes: Vec<Outcome>,
}

impl Tasks<'_> {
    /// Writes all keys, then writes some again and deletes others, so that keys differ in revisions and versions.
    fn fill(&self) {
        let put = |number: usize, round: usize| {
            Request::RequestPut(PutRequest {
                key: key(number),
                value: value(number, round).into(),
                ..Default::default()
            })
        };
        let delete =
            |number: usize| Request::RequestDeleteRange(DeleteRangeRequest { key: key(number), ..Default::default() });
        let again = (0..KEYS).filter(|number| number % 31 == 0).map(|number| put(number, 1));
        let gone = (KEYS..KEYS + BATCH).map(delete);
        let writes: Vec<_> = (0..KEYS + BATCH).map(|number| put(number, 0)).chain(again).chain(gone).collect();
        runtime().block_on(async {
            let mut kv = kv(self.site(0)).await;
            for batch in writes.chunks(BATCH) {
                let success = batch.iter().map(|write| RequestOp { request: Some(write.clone()) }).collect();
                kv.txn(TxnRequest { success, ..Default::default() }).await.expect("a transaction");
            }
        });
    }

    fn check_cluster(&mut self) {
        self.run_and_record(&[0], "member list");
        self.run_and_record(&[0], "member list -w table");
        self.run_and_record(&[0, 1, 2], "endpoint health");
        self.await_storage_version();
        self.run_and_record(&[0, 1, 2], "endpoint status -w table");
        self.read(0);
    }

    /// Lists all keys and reads some of them from this member.
    fn read(&mut self, member: usize) {
        let keys = self.run_and_record(&[member], "get / --prefix --keys-only").stdout;
        // etcdctl prints an empty line after each key.
        assert_eq!(keys.lines().filter(|line| line.starts_with("/registry/")).count(), KEYS);
        for number in [0, 31, KEYS - 1] {
            let key = String::from_utf8(key(number).to_vec()).expect("keys are text");
            let args = [self.cluster.ctl_flags(), vec!["get".to_owned(), key.clone()]].concat();
            let output = etcdctl::run_for_bytes(self.reference, self.ctl, &self.endpoints(&[member]), &args);
            let expected = [key.as_bytes(), b"\n", &value(number, usize::from(number % 31 == 0)), b"\n"].concat();
            assert!(output.stdout == expected, "{key}: {:?} {}", output.code, output.stderr);
            self.run_and_record(&[member], &format!("get {key} -w json"));
        }
    }

    fn replace_a_member(&mut self, new_member: &Address) {
        const REMOVED: usize = 2;
        let list = self.run_and_record(&[0], "member list").stdout;
        let id_of = |member: usize| {
            let url = self.cluster.members[member].address.peer_url();
            let row = list.lines().find(|row| row.contains(&url)).expect("every member has a row");
            row.split(", ").next().expect("ids come first").to_owned()
        };
        // With etcdctl 3.5 the removed member is the leader, and with 3.6 it is a follower.
        let (id, leader) = (id_of(REMOVED), id_of(if self.ctl == Ctl::V35 { REMOVED } else { 1 }));
        let moved = self.run(&[0, 1, 2], &format!("move-leader {leader}"));
        assert_eq!(moved.code, Some(0), "{moved:?}");
        // etcd may lose a member's requests until that member knows the new leader.
        self.cluster.catch_up();
        let words = format!("member remove {id}");
        let output = self.run_when_connected(&words);
        self.record(&words, output);
        let ended = self.cluster.member(REMOVED).wait_ended(GONE_BOUND);
        assert!(ended.is_some(), "the removed member still runs after {GONE_BOUND:?}: {:?}", self.outcomes.last());
        // etcd loses requests while there is no leader.
        self.run_until(&[0, 1], "endpoint health", |output| output.code == Some(0));
        self.run_and_record(&[1], "member list");
        // The member is already gone, so removing it again must fail as it does with etcd.
        self.run_and_record(&[0], &words);
        self.run_and_record(&[0, 1], "endpoint health");
        self.run_and_record(&[0, 1], "endpoint status -w table");

        let added = self.add(new_member);
        self.run_and_record(&[1], "member list");
        self.run_and_record(&[1], "member list -w table");
        // etcd refuses to add another member until the member that was just added has started, because the quorum could
        // be lost.
        self.run_and_record(&[0], "member add m4 --peer-urls=https://127.0.0.1:1");
        let joining: Vec<_> = added.lines().filter_map(|line| line.split_once('=')).collect();
        assert_eq!(joining.len(), 4, "{added}");
        let unquoted = |(name, value): (&str, &str)| (name.to_owned(), value.trim_matches('"').to_owned());
        let joining: Vec<_> = joining.into_iter().map(unquoted).collect();
        self.cluster.add(new_member, &joining).restart();
        self.caught_up(3);
        self.run_and_record(&[0, 1, 3], "endpoint health");
        self.run_and_record(&[3], "member list");
        self.run_and_record(&[3], "member list -w table");
        self.await_storage_version();
        self.run_and_record(&[0, 1, 3], "endpoint status -w table");
        self.read(3);
        self.run_and_record(&[3], "put /registry/last-write by-the-new-member");
        self.run_and_record(&[0], "get /registry/last-write");
        self.run_and_record(&[0], "del /registry/last-write");
    }

    /// Adds a member and returns what etcdctl prints for it.
    fn add(&mut self, new_member: &Address) -> String {
        let words = format!("member add {} --peer-urls={}", new_member.name, new_member.peer_url());
        let mut output = self.run_when_connected(&words);
        let printed = output.stdout.clone();
        let id = printed.strip_prefix("Member").and_then(|rest| rest.split("added").next()).map(str::trim);
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        self.added = Some(id.unwrap_or_else(|| panic!("no member was added: {output:?}")));
        // Sort the members by name. etcdctl lists them by id, and the new member's id differs between the two servers.
        output.stdout = output.stdout.lines().map(|line| sort_members(line) + "\n").collect();
        self.record(&words, output);
        printed
    }

    /// Repeats a conf change while the server rejects it because members were not connected long enough.
    fn run_when_connected(&self, words: &str) -> Output {
        self.run_until(&[0], words, |output| !output.stderr.contains("unhealthy cluster"))
    }

    fn run_until(&self, members: &[usize], words: &str, done: impl Fn(&Output) -> bool) -> Output {
        let start = Instant::now();
        loop {
            let output = self.run(members, words);
            if done(&output) || start.elapsed() > HEALTHY_BOUND {
                return output;
            }
            sleep(Duration::from_millis(200));
        }
    }

    /// Waits until the new member's own data equals that of the others.
    fn caught_up(&self, member: usize) {
        let all = |member: usize, serializable: bool| {
            runtime().block_on(everything(self.site(member), serializable)).expect("a response")
        };
        let there = all(0, false);
        let start = Instant::now();
        while all(member, true) != there {
            assert!(start.elapsed() < HEALTHY_BOUND, "the new member has not caught up");
            sleep(Duration::from_millis(50));
        }
        // etcd keeps more of its log, so its new member may not need a snapshot.
        if self.kind == Kind::Detcd && !etcd_is_under_test() {
            self.cluster.members[member].wait_logged("applied snapshot");
        }
    }

    /// Saves a snapshot, checks it with etcd's tools and restores an etcd from it. Returns the hash of its keys.
    fn save_and_restore(&mut self) -> u32 {
        let dir = files::temp_dir();
        let file = dir.path().join("saved.db");
        // The snapshot is saved from the new member, which itself received its data in a snapshot.
        let args = ["snapshot", "save", file.to_str().expect("UTF-8")].map(str::to_owned);
        let mut output = self.run_args(&[3], &args);
        // The path is different in each run.
        for text in [&mut output.stdout, &mut output.stderr] {
            *text = text.replace(file.to_str().expect("UTF-8"), "FILE");
        }
        self.record("snapshot save FILE", output);
        let bytes = Bytes::from(fs::read(&file).unwrap_or_else(|e| panic!("nothing was saved: {e}")));
        let (state_machine, status, _) = read(bytes);
        self.snapshot_status(&file, status.hash, |ctl| match ctl {
            Ctl::V35 => (status.revision, status.rows),
            Ctl::V36 | Ctl::Ours => (status.revision, status.live_keys),
        });
        assert_eq!(status.live_keys as usize, KEYS);

        let (mut restored, site) = self.restored(&file);
        restored.start_all();
        let hash = state_machine.store.hash(Revision(0)).expect("the revision is readable").hash;
        runtime().block_on(async {
            let expected = everything(self.site(0), false).await.expect("a response");
            let restored = everything(site.clone(), false).await.expect("a response");
            assert_eq!(restored.0, expected.0, "the revision");
            assert!(restored.1 == expected.1, "{} keys restored of {}", restored.1.len(), expected.1.len());
            let channel = Channel::connect(&site).await.expect("a connection");
            let mut maintenance = MaintenanceClient::with_origin(channel, origin(&site));
            let response = maintenance.hash_kv(HashKvRequest { revision: 0 }).await.expect("a hash").into_inner();
            assert_eq!(response.hash, hash, "the hash of the restored etcd, and detcd's hash of the file");
        });
        hash
    }

    /// Runs `snapshot status` of etcd 3.5 and 3.6 on the file, and checks that the output matches what detcd reads from
    /// the file. Also records the output for the later comparison between the two servers.
    fn snapshot_status(&mut self, file: &Path, hash: u32, expected: impl Fn(Ctl) -> (Revision, u64)) {
        let words = ["snapshot", "status", file.to_str().expect("UTF-8"), "-w", "table"];
        for ctl in [Ctl::V35, Ctl::V36] {
            let tool = match ctl {
                Ctl::V35 => self.reference.etcdctl(ctl),
                Ctl::V36 | Ctl::Ours => self.reference.etcdutl(),
            };
            let mut command = Command::new(tool);
            command.args(words);
            let output = process::run(command, "", TOOL_BOUND);
            let mut rows = output.stdout.lines().filter(|line| line.starts_with('|'));
            let row = rows.next_back().unwrap_or_else(|| panic!("no table: {output:?}"));
            let cells: Vec<_> = row.trim_matches('|').split('|').map(str::trim).collect();
            let (revision, keys) = expected(ctl);
            assert_eq!(cells[..3], [format!("{hash:x}"), revision.0.to_string(), keys.to_string()], "{ctl:?}");
            self.record("snapshot status FILE -w table", output);
        }
    }

    /// Restores the file with `etcdutl snapshot restore`, for an etcd that is not started yet.
    fn restored(&self, file: &Path) -> (Cluster, Site) {
        let addresses = Addresses::reserve(1);
        let cluster = Cluster::prepare(&self.reference.etcd(), &addresses);
        let address = &addresses.members[0];
        let flags = [
            ["--name", &address.name],
            ["--data-dir", cluster.members[0].data_dir.to_str().expect("UTF-8")],
            ["--initial-cluster", &addresses.initial_cluster()],
            ["--initial-cluster-token", "detcd-tests"],
            ["--initial-advertise-peer-urls", &address.peer_url()],
        ];
        let restore = ["snapshot", "restore", file.to_str().expect("UTF-8")];
        etcdutl(self.reference, &[&restore[..], flags.as_flattened()].concat());
        (cluster, address.client.into())
    }

    /// Checks that every member rejects all commands from three kinds of clients: those without a certificate, those
    /// with a certificate from another authority, and those without TLS.
    fn check_invalid_clients(&mut self) {
        let clients = [
            ("no certificate", self.certificates.ctl_flags(None), "https"),
            ("an unknown CA", self.certificates.ctl_flags(Some(&self.certificates.stranger)), "https"),
            ("no TLS", Vec::new(), "http"),
        ];
        let commands = ["member list", "put /registry/stranger x", "get / --prefix --keys-only", "endpoint health"];
        let mut outputs = Vec::new();
        scope(|scope| {
            let mut runs = Vec::new();
            for (client, flags, scheme) in &clients {
                for (member, words) in [0, 1, 3].into_iter().flat_map(|member| commands.map(|words| (member, words))) {
                    let endpoint = format!("{scheme}://{}", self.cluster.members[member].address.client);
                    let bounds = ["--dial-timeout=1s", "--command-timeout=1s"].map(str::to_owned);
                    let words: Vec<_> = words.split(' ').map(str::to_owned).collect();
                    let args = [flags.clone(), bounds.to_vec(), words.clone()].concat();
                    let (reference, ctl) = (self.reference, self.ctl);
                    let run = scope.spawn(move || etcdctl::run(reference, ctl, &endpoint, &args, ""));
                    runs.push((format!("with {client}, @{member} {}", words.join(" ")), words, run));
                }
            }
            for (text, words, run) in runs {
                outputs.push((text, words, run.join().expect("no panic")));
            }
        });
        for (text, args, mut output) in outputs {
            assert!(output.code.is_some_and(|code| code != 0), "{text}: {output:?}");
            assert!(!output.stdout.contains("/registry/"), "{text}: {output:?}");
            // Log lines are not compared. They contain the error of the last connection, which may be a TLS alert or a
            // closed connection.
            output.stderr = output.stderr.lines().filter(|line| !line.starts_with('{')).map(str::to_owned).collect();
            self.outcomes.push(Outcome { line: self.outcomes.len(), text, args, output, lines: None });
        }
        self.run_and_record(&[0], "get /registry/stranger");
    }

    fn site(&self, member: usize) -> Site {
        self.cluster.members[member].site()
    }

    fn endpoints(&self, members: &[usize]) -> String {
        members.iter().map(|&member| self.cluster.members[member].address.endpoint()).collect::<Vec<_>>().join(",")
    }

    /// Runs a command against these members, and keeps its output for the comparison.
    fn run_and_record(&mut self, members: &[usize], words: &str) -> Output {
        let output = self.run(members, words);
        self.record(words, output.clone());
        output
    }

    fn run(&self, members: &[usize], words: &str) -> Output {
        let args: Vec<_> = words.split(' ').map(str::to_owned).collect();
        self.run_args(members, &args)
    }

    fn run_args(&self, members: &[usize], args: &[String]) -> Output {
        if script::shows_local_state(args) {
            self.cluster.catch_up();
        }
        let args = [self.cluster.ctl_flags(), args.to_vec()].concat();
        etcdctl::run(self.reference, self.ctl, &self.endpoints(members), &args, "")
    }

    fn record(&mut self, words: &str, mut output: Output) {
        if let Some(id) = self.added {
            for text in [&mut output.stdout, &mut output.stderr] {
                let hidden = [format!("{id:16x}"), format!("{id:x}"), id.to_string()];
                *text = hidden.iter().fold(text.clone(), |text, id| text.replace(id, "ADDED"));
            }
            if words.starts_with("member list") {
                let mut lines: Vec<_> = output.stdout.lines().collect();
                lines.sort_unstable();
                output.stdout = lines.iter().map(|line| format!("{line}\n")).collect();
            }
        }
        let args = words.split(' ').map(str::to_owned).collect();
        self.outcomes.push(Outcome { line: self.outcomes.len(), text: words.to_owned(), args, output, lines: None });
    }

    fn await_storage_version(&self) {
        self.cluster.members.iter().filter(|member| member.runs()).for_each(script::await_storage_version);
    }
}

/// Sorts the members in `ETCD_INITIAL_CLUSTER="b=1,a=2"` by name.
fn sort_members(line: &str) -> String {
    let Some(list) = line.strip_prefix("ETCD_INITIAL_CLUSTER=") else { return line.to_owned() };
    let mut members: Vec<_> = list.trim_matches('"').split(',').collect();
    members.sort_unstable();
    format!("ETCD_INITIAL_CLUSTER=\"{}\"", members.join(","))
}

/// Returns the store's revision and all keys.
async fn everything(site: Site, serializable: bool) -> Result<(i64, Vec<KeyValue>), tonic::Status> {
    let all = Bytes::from_static(b"\0");
    let request = RangeRequest { key: all.clone(), range_end: all, serializable, ..Default::default() };
    let response = kv(site).await.range(request).await?.into_inner();
    Ok((response.header.expect("a header").revision, response.kvs))
}

/// Returns a key like those of a Kubernetes API server, which are grouped by kind and mostly by namespace.
fn key(number: usize) -> Bytes {
    const KINDS: [&str; 9] = [
        "pods",
        "configmaps",
        "secrets",
        "events",
        "leases",
        "services/specs",
        "services/endpoints",
        "replicasets",
        "minions",
    ];
    let kind = KINDS[number % KINDS.len()];
    let namespace = if kind == "minions" { String::new() } else { format!("namespace-{}/", number % 37) };
    format!("/registry/{kind}/{namespace}{kind}-{:x}-{number}", number * 2_654_435_761 % 1_048_576).into()
}

/// Returns a value like those of a Kubernetes API server: magic bytes, then the protobuf
/// `{1: {1: version, 2: kind}, 2: object}`. The object contains all byte values, including line feeds and invalid
/// UTF-8.
fn value(number: usize, round: usize) -> Vec<u8> {
    let kind = field(1, &[field(1, b"v1"), field(2, b"Pod")].concat());
    let bytes = (0..200 + number * 7 % 1_500).map(|at| ((at * (number + 3) + round) ^ (at >> 3)) as u8);
    [b"k8s\0".as_slice(), &kind, &field(2, &bytes.collect::<Vec<_>>())].concat()
}

/// Encodes a protobuf field of type bytes.
fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_delimited(number, bytes, &mut out);
    out
}
