//! Tests of the daemon as a process, with files, sockets and clients as users have them.
mod addresses;
mod alerts;
mod auth;
mod churn;
mod conf_changes;
mod connections;
mod copies;
mod corruption;
mod daemon;
mod data_directories;
mod deploy;
mod differential;
mod entries;
mod etcdctl;
mod formats;
mod gateway;
mod kill9;
mod last_copy;
mod load;
mod locks;
mod metrics;
mod mixed;
mod needs;
mod operator;
mod questions;
mod quota;
mod recordings;
mod repair;
mod restarts;
mod runbook;
mod scenarios;
mod security;
mod start_errors;
mod takeover;
mod tls;
mod tools;
mod upgrade;

use detcd_node::proto::etcdserverpb::{PutRequest, kv_client::KvClient};
use detcd_tests::harness::grpc::{Channel, origin};
use std::net::SocketAddr;
use tokio::runtime::{Builder, Runtime};
use tonic::Code;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// Puts the keys k0, k1 and so on, one after the other. Repeats a put that was lost with a leader or a connection: the
/// member reports this as a timeout.
fn put_keys(member: SocketAddr, count: usize) {
    runtime().block_on(async {
        let channel = Channel::connect(member).await.expect("a connection");
        let mut kv = KvClient::with_origin(channel, origin(member));
        for number in 0..count {
            let request = PutRequest { key: format!("k{number}").into(), value: "v".into(), ..Default::default() };
            let mut attempts = 1;
            while let Err(status) = kv.put(request.clone()).await {
                assert!(status.code() == Code::Unavailable && attempts < 3, "attempt {attempts}: {status}");
                attempts += 1;
            }
        }
    });
}
