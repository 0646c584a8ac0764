//! A member that is being repaired calls `GET /detcd/snapshot` to fetch a peer's data. The answer is a snapshot file
//! and its checksum.
use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use detcd_core::{
    format::wal::Metadata,
    replica::Snapshot,
    state_machine::StateMachine,
    types::{Index, MemberId},
};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;

use crate::{
    config::{Config, ETCD_VERSION, parse_url},
    peers::{
        Context,
        client::{AskError, connect, in_time, read_answer},
        hex, identity,
        transport::{snapshot, snapshot::StreamedBody},
    },
    runtime::host::Host,
    storage::{
        directory_id::DirectoryId,
        snapshots::{Download, Pieces, SnapshotEncoder, Snapshots},
    },
};

pub const PATH: &str = "/detcd/snapshot";
/// The header with the lowest snapshot index that the asking member can use, in hexadecimal.
const INDEX: &str = "X-Detcd-Index";
const REASON_BYTES_MAX: usize = 4 << 10;

/// Answers a peer's request for a snapshot. An error says why this member cannot provide one now.
pub async fn answer(context: &Context, headers: &HeaderMap) -> Result<StreamedBody, String> {
    let view = context.handle.view().await.map_err(|error| error.to_string())?;
    if view.applied() < Index(hex(headers, INDEX).unwrap_or_default()) {
        return Err(format!("it has applied only {} entries", view.applied()));
    }
    // Refuse while an applied conf change is not yet durable here, because no other member may learn of the change from
    // this member before that.
    if view.membership.configuration() != context.table.lock().membership.configuration() {
        return Err("its members are just changing".to_owned());
    }
    let encoder = SnapshotEncoder::of(Snapshot(Box::new(StateMachine::clone(&view)))).await;
    Ok(snapshot::body(None, encoder, true, Arc::default()))
}

/// The member that is being repaired.
pub struct Asker<'a> {
    pub host: &'a Host,
    pub config: &'a Config,
    pub ids: Metadata,
    pub directory: &'a DirectoryId,
}

impl Asker<'_> {
    /// Downloads a snapshot whose index is at least `from`. Also returns the id of the member that sent it.
    pub async fn fetch(&self, url: &str, from: Index, into: &Snapshots) -> Result<(MemberId, Download), String> {
        let patience = Duration::from_millis(self.config.limits.snapshot_stall_timeout_ms);
        let (head, body) = self.ask(url, from, patience).await.map_err(|error| error.to_string())?.into_parts();
        let source = hex(&head.headers, "X-Server-From").map(MemberId).ok_or("it does not say which member it is")?;
        if let Some(conflict) = identity::conflict(self.ids.member, self.directory, source, &head.headers) {
            return Err(conflict.to_string());
        }
        let download = Download::receive(into, &mut Source { host: self.host, body, patience }).await;
        Ok((source, download.map_err(|error| error.to_string())?))
    }

    async fn ask(&self, url: &str, from: Index, patience: Duration) -> Result<Response<Incoming>, AskError> {
        let (address, _) = parse_url(url).unwrap_or_default();
        let request = Request::get(PATH)
            .header("Host", address)
            .header("X-Server-From", self.ids.member.to_string())
            .header("X-Server-Version", ETCD_VERSION)
            .header("X-Etcd-Cluster-ID", self.ids.cluster.to_string())
            .header(identity::IDENTITIES, identity::identities(self.ids.member, self.directory, |_| false))
            .header(INDEX, format!("{:x}", from.0));
        let request = request.body(Empty::<Bytes>::new()).map_err(|error| AskError::Answer(error.to_string()))?;
        let mut connection = in_time(self.host, patience, connect(self.host, url)).await?;
        // Allow extra time, because the peer first walks through all its data to find the size of the file.
        let answered = async { Ok(connection.send_request(request).await?) };
        let answer = in_time(self.host, 3 * patience, answered).await?;
        let status = answer.status();
        if status == StatusCode::OK {
            return Ok(answer);
        }
        let reason = in_time(self.host, patience, read_answer(answer, REASON_BYTES_MAX)).await?.into_body();
        Err(AskError::rejected(status, &reason))
    }
}

struct Source<'a> {
    host: &'a Host,
    body: Incoming,
    patience: Duration,
}

impl Pieces for Source<'_> {
    async fn next(&mut self) -> Option<Result<Bytes, String>> {
        let frame = in_time(self.host, self.patience, async { Ok(self.body.frame().await.transpose()?) }).await;
        Some(frame.transpose()?.map(|frame| frame.into_data().unwrap_or_default()).map_err(|error| error.to_string()))
    }
}
