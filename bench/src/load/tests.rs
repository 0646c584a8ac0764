//! Tests of the closed loop against a server in this process that counts the calls.
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::atomic::{AtomicI64, AtomicU32},
};

use bytes::Bytes;
use detcd_node::proto::{
    etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
        LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
        LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest,
        PutResponse, RangeResponse, RangeStreamResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
        compare::TargetUnion,
        kv_server::{Kv, KvServer},
        lease_server::{Lease, LeaseServer},
        request_op, response_op,
    },
    mvccpb::KeyValue,
};
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use hyper::server::conn::http2;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    service::TowerToHyperService,
};
use tonic::{Request, Response, Streaming, body::Body};
use tower::{Service, ServiceExt};

use super::*;
use crate::workload::KeyOrder;

/// A key-value store that fails some puts.
#[derive(Default)]
struct Server {
    /// Maps each key to `(value, number of puts, revision of the last put)`.
    puts: Mutex<BTreeMap<Bytes, (Bytes, u32, i64)>>,
    revision: AtomicI64,
    calls: AtomicU32,
    conflicts: AtomicU32,
    /// Every n-th put fails. With 0, no put fails.
    fail_every: u32,
}

#[tonic::async_trait]
impl Kv for Server {
    type RangeStreamStream = futures::stream::Empty<Result<RangeStreamResponse, Status>>;

    async fn range_stream(&self, _: Request<RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("no load uses it"))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let call = self.calls.fetch_add(1, Ordering::Relaxed) + 1;
        if self.fail_every != 0 && call.is_multiple_of(self.fail_every) {
            return Err(Status::unavailable("etcdserver: leader changed"));
        }
        let PutRequest { key, value, .. } = request.into_inner();
        let mut puts = self.puts.lock().unwrap();
        let entry = puts.entry(key).or_default();
        let revision = self.revision.fetch_add(1, Ordering::Relaxed) + 1;
        *entry = (value, entry.1 + 1, revision);
        let header = Some(ResponseHeader { revision, ..Default::default() });
        Ok(Response::new(PutResponse { header, ..Default::default() }))
    }

    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let RangeRequest { key, range_end, count_only, limit, .. } = request.into_inner();
        let puts = self.puts.lock().unwrap();
        let found =
            puts.iter().filter(|(k, _)| if range_end.is_empty() { **k == key } else { **k >= key && **k < range_end });
        let mut kvs: Vec<_> = found
            .map(|(k, (value, _, revision))| KeyValue {
                key: k.clone(),
                value: value.clone(),
                mod_revision: *revision,
                ..Default::default()
            })
            .collect();
        let count = kvs.len() as i64;
        let shown = if count_only {
            0
        } else if limit > 0 {
            limit.min(count)
        } else {
            count
        };
        kvs.truncate(shown as usize);
        Ok(Response::new(RangeResponse { count, kvs, more: shown < count, ..Default::default() }))
    }

    async fn delete_range(&self, _: Request<DeleteRangeRequest>) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    /// Executes a transaction that compares the revision of one key and has one operation for each outcome.
    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let TxnRequest { compare, mut success, mut failure } = request.into_inner();
        let known = self.puts.lock().unwrap().get(&compare[0].key).map_or(0, |(_, _, revision)| *revision);
        let succeeded = compare[0].target_union == Some(TargetUnion::ModRevision(known));
        let operation = if succeeded { success.remove(0) } else { failure.remove(0) };
        let (response, header) = match operation.request.unwrap() {
            request_op::Request::RequestPut(put) => {
                let put = self.put(Request::new(put)).await?.into_inner();
                (response_op::Response::ResponsePut(put.clone()), put.header)
            }
            request_op::Request::RequestRange(range) => {
                self.conflicts.fetch_add(1, Ordering::Relaxed);
                (response_op::Response::ResponseRange(self.range(Request::new(range)).await?.into_inner()), None)
            }
            other => panic!("no workload sends {other:?}"),
        };
        let responses = vec![ResponseOp { response: Some(response) }];
        Ok(Response::new(TxnResponse { header, succeeded, responses }))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}

/// A mock lease service that grants and renews leases.
#[derive(Default)]
struct Leases {
    granted: AtomicU32,
    streams: AtomicU32,
}

#[tonic::async_trait]
impl Lease for Leases {
    async fn lease_grant(&self, _: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        let id = i64::from(self.granted.fetch_add(1, Ordering::Relaxed)) + 1;
        Ok(Response::new(LeaseGrantResponse { id, ..Default::default() }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.streams.fetch_add(1, Ordering::Relaxed);
        let answer = |LeaseKeepAliveRequest { id }| LeaseKeepAliveResponse { id, ttl: 9, ..Default::default() };
        Ok(Response::new(request.into_inner().map_ok(answer).boxed()))
    }

    async fn lease_revoke(&self, _: Request<LeaseRevokeRequest>) -> Result<Response<LeaseRevokeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn lease_time_to_live(
        &self,
        _: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn lease_leases(&self, _: Request<LeaseLeasesRequest>) -> Result<Response<LeaseLeasesResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}

async fn serve(server: Arc<Server>) -> Endpoint {
    serve_calls(KvServer::from_arc(server)).await
}

/// Runs one of etcd's services.
async fn serve_calls<S>(service: S) -> Endpoint
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::loopback(listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service.clone().map_request(|r: http::Request<hyper::body::Incoming>| r.map(Body::new));
            let connection = http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
            tokio::spawn(connection);
        }
    });
    endpoint
}

fn plan(endpoint: Endpoint, workload: Workload, until: Until) -> Plan {
    Plan {
        endpoints: vec![endpoint],
        workload,
        clients: 7,
        connections: 3,
        until,
        warmup: Duration::ZERO,
        data: Data::new(500, KeyOrder::Sequential, 256),
        pids: vec![std::process::id()],
    }
}

#[tokio::test]
async fn a_run_with_a_total_repeats_failed_calls() {
    let server = Arc::new(Server { fail_every: 200, ..Default::default() });
    let endpoint = serve(server.clone()).await;
    let figures = run(&plan(endpoint, Workload::Put, Until::Total(1_000))).await.unwrap();
    assert_eq!((figures.operations, figures.failed_calls), (1_000, 5));
    let puts = server.puts.lock().unwrap();
    assert_eq!(puts.len(), 500);
    assert!(puts.values().all(|(value, times, _)| value.len() == 256 && *times == 2));
}

#[tokio::test]
async fn keys_are_written_once_before_they_are_read() {
    let server = Arc::new(Server::default());
    let endpoint = serve(server.clone()).await;
    for workload in [Workload::Get, Workload::SerializableGet, Workload::Range] {
        let figures = run(&plan(endpoint.clone(), workload, Until::Total(100))).await.unwrap();
        assert_eq!((figures.operations, figures.failed_calls), (100, 0));
    }
    assert_eq!(server.calls.load(Ordering::Relaxed), 500, "the keys are written once");
    run(&plan(endpoint, Workload::Mixed, Until::Total(100))).await.unwrap();
    assert_eq!(server.calls.load(Ordering::Relaxed), 550);
}

#[tokio::test]
async fn transactions_know_the_revisions_of_their_keys() {
    for workload in [Workload::Txn, Workload::Kubernetes] {
        let server = Arc::new(Server::default());
        let figures = run(&plan(serve(server.clone()).await, workload, Until::Total(1_000))).await.unwrap();
        assert_eq!((figures.operations, figures.failed_calls), (1_000, 0));
        // A conflict can only arise when clients write the same key at the same time.
        let conflicts = server.conflicts.load(Ordering::Relaxed);
        assert!(conflicts < 100, "{conflicts} conflicts of {}", workload.name());
    }
}

#[tokio::test]
async fn leases_are_renewed_on_streams_that_stay_open() {
    let server = Arc::new(Leases::default());
    let endpoint = serve_calls(LeaseServer::from_arc(server.clone())).await;
    let figures = run(&plan(endpoint, Workload::KeepAlive, Until::Total(1_000))).await.unwrap();
    assert_eq!((figures.operations, figures.failed_calls), (1_000, 0));
    assert_eq!(server.streams.load(Ordering::Relaxed), 7, "there is one for each client");
}

#[tokio::test]
async fn a_timed_run_ends_in_time_and_has_all_results() {
    let endpoint = serve(Arc::default()).await;
    let figures = run(&plan(endpoint, Workload::Put, Until::Elapsed(Duration::from_secs(2)))).await.unwrap();
    assert!(figures.seconds >= 2.0 && figures.seconds < 20.0);
    assert!(figures.operations > 0 && figures.p50_ms > 0.0 && figures.p50_ms <= figures.p99_ms);
    assert!(figures.server.unwrap().resident_mb > 0.0);
}

#[tokio::test]
async fn a_run_with_many_failed_calls_fails() {
    let endpoint = serve(Arc::new(Server { fail_every: 2, ..Default::default() })).await;
    let failure = run(&plan(endpoint, Workload::Put, Until::Total(20))).await.unwrap_err().to_string();
    assert!(
        failure.contains("20 succeeded: a call failed with Unavailable, \"etcdserver: leader changed\""),
        "{failure}"
    );
}

#[tokio::test]
async fn an_error_names_the_server_that_does_not_listen() {
    let endpoint: Endpoint = "127.0.0.1:1".parse().unwrap();
    let failure = run(&plan(endpoint, Workload::Put, Until::Total(1))).await.unwrap_err().to_string();
    assert!(failure.starts_with("cannot connect to 127.0.0.1:1: Connection refused"), "{failure}");
    assert!(failure.ends_with("is a server running?"), "{failure}");
}

#[test]
fn connections_are_distributed_evenly() {
    #[track_caller]
    fn check(connections: usize, clients: usize, expected: &[&[usize]]) {
        let numbers: Vec<_> = (0..connections).collect();
        let shares: Vec<_> = (0..clients).map(|client| share(client, clients, &numbers)).collect();
        assert_eq!(shares, expected);
    }
    check(3, 1, &[&[0, 1, 2]]);
    check(3, 2, &[&[0, 2], &[1]]);
    check(2, 2, &[&[0], &[1]]);
    check(2, 5, &[&[0], &[1], &[0], &[1], &[0]]);
}
