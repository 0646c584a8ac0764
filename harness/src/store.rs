//! The library makes these calls to the cluster itself. Each call is retried until a member answers.
use std::{future::Future, time::Duration};

use detcd_node::proto::etcdserverpb::{
    CompactionRequest, LeaseRevokeRequest, RangeRequest, RangeResponse, kv_client::KvClient, lease_client::LeaseClient,
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};

use crate::world::World;

/// A call is retried if its member has not answered after this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(100);

pub struct Store(Channel);

impl Store {
    pub fn of(world: &World) -> Store {
        Store(world.network().channel())
    }

    /// Reads these keys with a linearizable read.
    pub async fn range(&self, key: &[u8], end: &[u8]) -> RangeResponse {
        let request = RangeRequest { key: key.to_vec().into(), range_end: end.to_vec().into(), ..Default::default() };
        let call = || {
            let mut client = KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
            let request = request.clone();
            async move { client.range(request).await }
        };
        answered(call).await.0.expect("every store answers this request")
    }

    pub async fn revision(&self) -> i64 {
        let answer = self.range(b"\0", b"").await;
        answer.header.expect("every answer has a header").revision
    }

    /// Compacts the store at this revision.
    pub async fn compact(&self, revision: i64) {
        let call = || {
            let mut client = KvClient::new(self.0.clone());
            async move { client.compact(CompactionRequest { revision, physical: true }).await }
        };
        // The error is ignored. The store refuses the call if it is already compacted at this revision, perhaps by an
        // earlier attempt that got no answer.
        let _ = answered(call).await.0;
    }

    /// Revokes a lease, and returns whether it existed. "Not found" on a retry counts as success, because the attempt
    /// that got no answer may have revoked it.
    pub async fn revoke(&self, lease: i64) -> bool {
        let call = || {
            let mut client = LeaseClient::new(self.0.clone());
            async move { client.lease_revoke(LeaseRevokeRequest { id: lease }).await }
        };
        match answered(call).await {
            (Err(status), is_repeated) => is_repeated && status.code() == Code::NotFound,
            (Ok(_), _) => true,
        }
    }
}

/// Retries a call until the store answers or refuses it. Also returns whether that took more than one attempt.
async fn answered<T, F>(call: impl Fn() -> F) -> (Result<T, Status>, bool)
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut is_repeated = false;
    loop {
        match timeout(CALL_TIMEOUT, call()).await {
            Ok(Ok(answer)) => return (Ok(answer.into_inner()), is_repeated),
            Ok(Err(status)) if matches!(status.code(), Code::OutOfRange | Code::NotFound | Code::InvalidArgument) => {
                return (Err(status), is_repeated);
            }
            _ => sleep(RETRY).await,
        }
        is_repeated = true;
    }
}
