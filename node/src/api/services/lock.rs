//! The service `v3lockpb.Lock`. See `contenders.rs`. etcd serves it in `server/etcdserver/api/v3lock/lock.go`.
use bytes::Bytes;
use detcd_core::{
    error::RequestError,
    mvcc::KeyRange,
    state_machine::{
        auth::Action,
        command::{Command, Delete},
    },
};
use tonic::{Request, Response, Status, async_trait};

use super::contenders::{Contender, Entry, keys_below, without_code};
use crate::{
    api::{Api, grpc::status::status, trace},
    gate::Credentials,
    proto::{
        etcdserverpb::ResponseHeader,
        v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server::Lock},
    },
    runtime::host::BoxFuture,
};

#[async_trait]
impl Lock for Api {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let interruption = self.interruption(request.metadata());
        let who = self.credentials(request.metadata());
        let LockRequest { name, lease } = request.into_inner();
        let (contender, header) = self.acquire(&who, &name, lease, interruption).await.map_err(without_code)?;
        Ok(Response::new(LockResponse { header: Some(header), key: contender.key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        self.check_leader(request.metadata()).await?;
        let trace = trace(request.metadata());
        let who = self.credentials(request.metadata());
        let range = KeyRange::single(request.into_inner().key);
        if range.start.is_empty() {
            return Err(without_code(status(RequestError::EmptyKey)));
        }
        let delete = Command::Delete(Delete { range, previous: false });
        let (header, _) = self.apply(&who, delete, trace).await.map_err(|error| without_code(status(error)))?;
        Ok(Response::new(UnlockResponse { header: Some(header) }))
    }
}

impl Api {
    async fn acquire(
        &self,
        who: &Credentials,
        name: &[u8],
        lease: i64,
        interruption: BoxFuture<'static, RequestError>,
    ) -> Result<(Contender, ResponseHeader), Status> {
        // As in etcd, check permissions first, so that a client without permission to read the lock's keys does not put
        // a key that blocks the other contenders.
        if self.overview.auth().is_enabled() {
            self.gate.view_across_elections(who, Action::Read(&keys_below(name))).await.map_err(status)?;
        }
        let Entry { contender, .. } = self.enter(who, name, lease, Bytes::new()).await?;
        let turn = self.wait_for_turn(who, name, &contender, interruption).await?;
        // Clients use this revision as a fencing token. The revision at which the contender entered would not do,
        // because another contender may have held the lock then.
        let revision = turn.held_at.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        turn.take();
        Ok((contender, self.header_at(revision)))
    }
}
