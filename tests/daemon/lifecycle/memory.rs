//! Starting a member and copying its data need little more memory than running it.
use detcd_node::proto::etcdserverpb::{
    CompactionRequest, HashKvRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::calls::{kv, maintenance_of, make_leader, runtime},
    cluster::Member,
    files, process, wait,
};
use std::{fs, path::Path, process::Command};

const KEYS: usize = 15_000;
const VALUE_BYTES: usize = 10_000;
const PUTS_PER_TXN: usize = 50;
/// The most memory that a member may need while it starts or transfers a snapshot, as a multiple of its memory in
/// normal operation.
const RATIO_MAX: f64 = 1.15;

/// Starts a cluster whose first member leads.
pub fn start(binary: &Path, members: usize) -> Cluster {
    let mut cluster = Cluster::prepare(binary, &Addresses::reserve(members));
    cluster.start_all();
    if members > 1 {
        runtime().block_on(make_leader(&cluster, 0));
    }
    cluster
}

/// Puts `keys` keys. If `compacts` is true, it also compacts now and then to free old versions. Stops at the first
/// error.
fn write(member: &Member, keys: usize, compacts: bool) -> Result<(), tonic::Status> {
    let put = |key: usize| {
        let value = vec![key as u8 | 1; VALUE_BYTES].into();
        let put = PutRequest { key: format!("{key:08}").into(), value, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    runtime().block_on(async {
        let mut kv = kv(member.site()).await;
        for (number, first) in (1..).zip((0..keys).step_by(PUTS_PER_TXN)) {
            let success = (first..first + PUTS_PER_TXN).map(put).collect();
            let answer = kv.txn(TxnRequest { success, ..Default::default() }).await?.into_inner();
            if compacts && number % 6 == 0 {
                let revision = answer.header.expect("a header").revision;
                kv.compact(CompactionRequest { revision, physical: true }).await?;
            }
        }
        Ok(())
    })
}

/// Returns the member's revision and the hash of its data.
pub fn data(member: &Member) -> (i64, u32) {
    member.catch_up();
    let hashed = runtime().block_on(async { maintenance_of(member).await.hash_kv(HashKvRequest::default()).await });
    let hashed = hashed.expect("a hash").into_inner();
    (hashed.header.expect("a header").revision, hashed.hash)
}

/// Returns a field of `/proc/PID/status`, in KiB.
pub fn status(member: &mut Member, field: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{}/status", member.process_id())).expect("it runs");
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).expect("the field exists");
    line.trim_end_matches("kB").trim().parse().expect("a number")
}

/// Compares peaks of anonymous memory with the memory of a running member. It collects the peaks that are too high, so
/// that the test can report all of them at its end.
struct Peaks {
    running: f64,
    too_high: Vec<String>,
}

impl Peaks {
    fn new(member: &mut Member) -> Peaks {
        Peaks { running: status(member, "RssAnon"), too_high: Vec::new() }
    }

    /// Records the member's peak of anonymous memory since its start. The kernel tracks only the peak of all resident
    /// pages, so the pages of mapped files are subtracted.
    fn add(&mut self, member: &mut Member, what: &str) {
        let ratio = (status(member, "VmHWM") - status(member, "RssFile")) / self.running;
        let line = format!("{what}: {ratio:.2} times {} KiB", self.running);
        println!("{line}");
        self.too_high.extend((ratio > RATIO_MAX).then_some(line));
    }

    fn check(self) {
        assert!(self.too_high.is_empty(), "{:#?}", self.too_high);
    }
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn no_start_needs_much_more_memory_than_the_running_member() {
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = start(&detcd(), 1);
    let member = cluster.member(0);
    write(member, KEYS, false).expect("the writes succeed");
    let mut peaks = Peaks::new(member);
    let mut restart = |member: &mut Member, end: fn(&mut Member), what: &str| {
        let before = data(member);
        end(member);
        member.restart();
        assert_eq!(data(member), before, "{what}");
        peaks.add(member, what);
    };
    restart(member, Member::kill9, "from the log alone");
    restart(member, |member| _ = member.stop(), "from a snapshot");
    write(member, KEYS, true).expect("the writes succeed");
    restart(member, Member::kill9, "from a snapshot, and a log that overwrites and compacts all keys");
    peaks.check();
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_repair_and_a_backup_need_little_more_memory_than_the_running_member() {
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = start(&detcd(), 2);
    write(&cluster.members[0], KEYS, false).expect("the writes succeed");
    let right = data(&cluster.members[1]);
    let mut peaks = Peaks::new(cluster.member(1));
    cluster.member(1).kill9();
    // Reset the kernel's record of the member's peak memory. See `clear_refs` in proc(5).
    fs::write(format!("/proc/{}/clear_refs", cluster.member(0).process_id()), "5").expect("the peak can be reset");
    let mut source = Peaks::new(cluster.member(0));
    fs::write(cluster.members[1].data_dir.join("member/repair"), "").expect("a repair can be ordered");
    cluster.member(1).restart();
    cluster.members[1].wait_logged("repaired this member");
    assert_eq!(data(&cluster.members[1]), right);
    peaks.add(cluster.member(1), "a repair");
    let dir = files::temp_dir();
    let mut save = Command::new(detcd());
    save.args(["ctl", "--endpoints", &cluster.members[0].address.endpoint(), "snapshot", "save"]);
    save.arg(dir.path().join("backup"));
    assert_eq!(process::run(save, "", 4 * wait::BOUND).code, Some(0));
    source.add(cluster.member(0), "sending snapshots to a peer and a client");
    [peaks, source].into_iter().for_each(Peaks::check);
}
