//! Produces the messages of `Maintenance/Snapshot`: a backend file, and then its SHA-256 in a separate message.
//!
//! Hashing is slower than encoding, so the work is pipelined. While a chunk is being sent, one thread hashes it and
//! another thread encodes the next chunk.
use std::io;

use bytes::Bytes;
use detcd_core::replica::Snapshot;
use futures::{Stream, stream};
use sha2::{Digest, Sha256};
use tokio::sync::oneshot::Receiver;
use tonic::Status;

use crate::{
    long_work::budget::Budget,
    proto::etcdserverpb::SnapshotResponse,
    runtime::tasks::spawn_blocking,
    storage::snapshots::{Backup, SnapshotEncoder, Snapshots},
};

/// The number of bytes of the snapshot in one message, as in etcd.
const MESSAGE_BYTES: usize = 32 << 10;

struct Sending {
    backup: Backup,
    remaining: u64,
    /// The part of the last chunk that is not sent yet.
    chunk: Bytes,
    /// Receives the SHA-256 state of the chunks so far from the thread that hashes them. `None` after the last message.
    hashing: Option<Receiver<Sha256>>,
    version: String,
}

pub async fn messages(
    snapshot: Snapshot,
    encoders: Budget,
    directory: &Snapshots,
) -> impl Stream<Item = Result<SnapshotResponse, Status>> + Send + use<> {
    let version = snapshot.0.cluster_version.as_deref().unwrap_or_default().to_owned();
    let encoder = SnapshotEncoder::for_client(snapshot, encoders).await;
    let remaining = encoder.total_len();
    let hashing = Some(spawn_blocking(Sha256::new));
    let sending = Sending { remaining, backup: Backup::new(encoder, directory), chunk: Bytes::new(), hashing, version };
    stream::try_unfold(sending, |mut sending| async move {
        let failed = |error| Status::unavailable(format!("the member's disk has failed during the backup: {error}"));
        let Some(blob) = sending.next_blob().await.map_err(failed)? else { return Ok(None) };
        let version = sending.version.clone();
        Ok(Some((SnapshotResponse { remaining_bytes: sending.remaining, blob, version, header: None }, sending)))
    })
}

impl Sending {
    async fn next_blob(&mut self) -> io::Result<Option<Bytes>> {
        if self.chunk.is_empty() {
            let Some(hashing) = self.hashing.take() else { return Ok(None) };
            let mut sha256 = hashing.await.expect("hashing does not panic, and the runtime is running");
            let Some(chunk) = self.backup.next().await?.map(Bytes::from) else {
                return Ok(Some(Bytes::copy_from_slice(&sha256.finalize())));
            };
            self.chunk = chunk.clone();
            self.hashing = Some(spawn_blocking(move || {
                sha256.update(chunk);
                sha256
            }));
        }
        let blob = self.chunk.split_to(MESSAGE_BYTES.min(self.chunk.len()));
        self.remaining -= blob.len() as u64;
        Ok(Some(blob))
    }
}
