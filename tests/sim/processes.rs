//! Processes that end by themselves, and faults that overlap on one machine.
use std::{
    future::Future,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_core::limits::ANSWER_TIMEOUT_MS;
use detcd_history::{ExitKind, NodeNumber};
use detcd_node::{
    config::Config,
    proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient},
};
use detcd_sim_core::workload::Channel;
use detcd_world::{
    addresses::client_ip,
    clock::Delay,
    cluster::{Cluster, ClusterOptions, Wrap},
    disk::{DiskTiming, FaultSpan, IoKind, Paths},
    executor::{self, Executor},
    net::NetParams,
    seed::Seed,
};
use prost::Message;
use tonic::body::Body;
use tower::Service;

const NODE: NodeNumber = NodeNumber(1);

/// A cluster of one node, whose process also runs a task that nothing waits for.
struct TestCluster {
    cluster: Cluster,
    /// A counter that the task increments every 10 ms.
    count: Arc<AtomicU64>,
}

impl TestCluster {
    async fn wait(&self, ms: u64) {
        self.cluster.time.sleep_until(self.cluster.time.now() + Duration::from_millis(ms)).await;
    }

    /// Returns whether the process increments its counter within a second. A second is enough even if the process must
    /// first start and read its whole log.
    async fn makes_progress(&self) -> bool {
        let before = self.count.load(Relaxed);
        self.wait(1_000).await;
        self.count.load(Relaxed) > before
    }
}

fn options() -> ClusterOptions {
    let config = Config::new("n1", "/data");
    ClusterOptions {
        is_monitored: false,
        pre_vote: true,
        learners_max: 1,
        varies_flags: false,
        signs_tokens: false,
        nodes: 1,
        spares: 0,
        net: NetParams::default(),
        disk: DiskTiming::default(),
        heartbeat_ms: config.heartbeat_ms,
        election_ms: config.election_ms,
        segment_bytes: config.segment_bytes,
        checkpoint_bytes: config.checkpoint_bytes,
        limits: config.limits,
        request_bytes_max: config.request_bytes_max,
        files_kept: config.segments_kept,
        long_reads: config.long_reads,
        watch_progress_ms: config.watch_progress_ms,
        turn: Delay::ZERO,
        computation: Duration::ZERO,
        drift_ppm_max: 0,
        upkeep: Default::default(),
        advertised: Vec::new(),
    }
}

fn simulate<F: Future>(test: impl FnOnce(TestCluster) -> F) -> F::Output {
    Executor::new(1).block_on(async {
        let count = Arc::new(AtomicU64::new(0));
        let counted = count.clone();
        let wrap: Wrap = Arc::new(move |_, replica| {
            let counted = counted.clone();
            executor::spawn(async move {
                loop {
                    executor::sleep(Duration::from_millis(10)).await;
                    counted.fetch_add(1, Relaxed);
                }
            });
            Box::new(replica)
        });
        let cluster = Cluster::start(&options(), Seed(1), Arc::new(()), wrap);
        test(TestCluster { cluster, count }).await
    })
}

#[test]
fn an_exited_process_runs_no_tasks_and_writes_nothing() {
    simulate(|test| async move {
        let disk = test.cluster.node(NODE).machine.disk.clone();
        assert!(test.makes_progress().await);
        test.cluster.allow_exit(NODE, &[ExitKind::Disk]);
        let fault = disk.fail_io(IoKind::Sync, FaultSpan::Until(Duration::MAX), Paths::under("/data/member/wal"));
        let channel = Channel::connect(&*test.cluster.net.host(client_ip(1)), NODE).await.unwrap();
        let mut kv = KvClient::with_origin(channel, Channel::origin(NODE));
        kv.put(PutRequest { key: vec![1].into(), ..Default::default() }).await.expect_err("the write is not durable");
        assert_eq!(test.cluster.exit(NODE).expect("the process cannot sync its log").kind, ExitKind::Disk);
        let log = || disk.contents(Path::new("/data/member/wal/0000000000000000-0000000000000000.wal")).unwrap();
        let written = log();
        assert!(!test.makes_progress().await, "the process's tasks are gone");
        assert!(log() == written, "the process wrote after its end");
        assert_eq!(disk.stats().kills, 1, "the process has lost access to its disk");
        assert!(!test.cluster.kill(NODE, Seed(1)), "an exited process cannot be killed");
        disk.remove_fault(fault);
        test.cluster.restart_exited(NODE);
        test.wait(100).await;
        assert!(test.cluster.is_running(NODE) && test.makes_progress().await);
    });
}

#[test]
fn a_paused_process_continues_when_the_last_pause_ends() {
    simulate(|test| async move {
        let cluster = &test.cluster;
        let [first, second] = [cluster.pause(NODE).unwrap(), cluster.pause(NODE).unwrap()];
        assert!(cluster.resume(NODE, first));
        assert!(cluster.is_paused(NODE) && !test.makes_progress().await);
        assert!(cluster.resume(NODE, second) && test.makes_progress().await);
        let third = cluster.pause(NODE).unwrap();
        assert!(cluster.kill(NODE, Seed(1)));
        assert_eq!(cluster.pause(NODE), None);
        cluster.restart(NODE);
        assert!(!cluster.resume(NODE, third) && test.makes_progress().await, "the new process was never paused");
    });
}

#[test]
fn a_machine_starts_no_process_until_the_last_block_ends() {
    simulate(|test| async move {
        let cluster = &test.cluster;
        for _ in 0..2 {
            cluster.block_start(NODE);
        }
        assert!(cluster.power_off(NODE, &mut Seed(1).rng()));
        for _ in 0..2 {
            cluster.restart(NODE);
            assert!(!cluster.is_running(NODE) && !test.makes_progress().await);
            cluster.unblock_start(NODE);
        }
        cluster.restart(NODE);
        assert!(cluster.is_running(NODE) && test.makes_progress().await);
    });
}

/// The answer has 12 MB, which is more than a client's HTTP/2 library buffers before the client reads.
#[test]
fn a_client_that_does_not_read_its_answer_loses_the_connection() {
    simulate(|test| async move {
        test.wait(2_000).await;
        let net = test.cluster.net.host(client_ip(1));
        let mut channel = Channel::connect(&*net, NODE).await.unwrap();
        let mut kv = KvClient::with_origin(channel.clone(), Channel::origin(NODE));
        for key in 0..12u8 {
            let value = vec![key; 1 << 20].into();
            kv.put(PutRequest { key: vec![key].into(), value, ..Default::default() }).await.unwrap();
        }
        let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() }.encode_to_vec();
        let frame = [&[0][..], &(all.len() as u32).to_be_bytes(), &all].concat();
        let request = http::Request::post(format!("{}etcdserverpb.KV/Range", Channel::origin(NODE)))
            .header("content-type", "application/grpc")
            .body(Body::new(String::from_utf8(frame).unwrap()));
        let unread = channel.call(request.unwrap()).await.unwrap();
        let small = RangeRequest { key: vec![99].into(), ..Default::default() };
        test.wait(ANSWER_TIMEOUT_MS - 1_000).await;
        kv.range(small.clone()).await.expect("the client has some time to read");
        test.wait(2 * ANSWER_TIMEOUT_MS).await;
        kv.range(small.clone()).await.expect_err("the member has closed the connection");
        drop(unread);
        let channel = Channel::connect(&*net, NODE).await.unwrap();
        KvClient::with_origin(channel, Channel::origin(NODE)).range(small).await.expect("others are served");
    });
}
