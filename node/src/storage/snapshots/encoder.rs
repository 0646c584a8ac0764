//! Encodes a snapshot as the bytes of a backend file, chunk by chunk and on a blocking thread.
use detcd_core::{format::bbolt::Writer, replica::Snapshot, state_machine::backend::View};
use tokio::sync::oneshot::Receiver;

use crate::{
    long_work::{background, budget::Budget},
    runtime::tasks,
};

/// The size of a chunk. Encoding one takes about half a millisecond, which is how long a put may have to wait for the
/// CPU.
const CHUNK_BYTES: usize = 256 << 10;
/// The size of a chunk when a client or a shutdown waits for the snapshot. It is larger because three threads wake each
/// other after each chunk, which is slow on a busy machine.
const LARGE_CHUNK_BYTES: usize = 2 << 20;

pub struct SnapshotEncoder {
    /// The state of the encoding, or `None` while a chunk is being encoded.
    encoding: Option<Box<Encoding>>,
    /// The chunk that is being encoded while the one before it is sent.
    ahead: Option<Receiver<Encoded>>,
    total_len: u64,
    /// The budget of threads that the snapshots of all clients share.
    limit: Option<Budget>,
}

type Encoded = (Box<Encoding>, Option<Vec<u8>>);

struct Encoding {
    writer: Writer<View>,
    chunk_bytes: usize,
}

impl SnapshotEncoder {
    /// Returns an encoder for a member that keeps running, to write a checkpoint or to send to a peer.
    pub async fn of(snapshot: Snapshot) -> SnapshotEncoder {
        SnapshotEncoder::start(move || View::of_running_member(*snapshot.0), CHUNK_BYTES, None).await
    }

    /// Returns an encoder for the last checkpoint before a member stops.
    pub async fn of_stopping_member(snapshot: Snapshot) -> SnapshotEncoder {
        SnapshotEncoder::start(move || View::new(*snapshot.0), LARGE_CHUNK_BYTES, None).await
    }

    pub async fn for_client(snapshot: Snapshot, limit: Budget) -> SnapshotEncoder {
        SnapshotEncoder::start(move || View::new(*snapshot.0), LARGE_CHUNK_BYTES, Some(limit)).await
    }

    async fn start(
        view: impl FnOnce() -> View + Send + 'static,
        chunk_bytes: usize,
        limit: Option<Budget>,
    ) -> SnapshotEncoder {
        let begin = move || Box::new(Encoding { writer: Writer::new(view()), chunk_bytes });
        let encoding = match &limit {
            Some(limit) => limit.run(begin).await,
            None => background::run(begin).await,
        };
        SnapshotEncoder { total_len: encoding.writer.total_len(), encoding: Some(encoding), ahead: None, limit }
    }

    /// Returns the length of the file in bytes.
    pub fn total_len(&self) -> u64 {
        self.total_len
    }

    pub async fn next(&mut self) -> Option<Vec<u8>> {
        let encoded = self.ahead.take().unwrap_or_else(|| self.begin_chunk());
        let (encoding, chunk) = encoded.await.expect("the work does not panic, and the runtime is running");
        self.encoding = Some(encoding);
        chunk
    }

    /// Returns the next chunk, and starts encoding the one after it in the background.
    pub async fn next_and_go_on(&mut self) -> Option<Vec<u8>> {
        let chunk = self.next().await?;
        self.ahead = Some(self.begin_chunk());
        Some(chunk)
    }

    fn begin_chunk(&mut self) -> Receiver<Encoded> {
        let mut encoding = self.encoding.take().expect("only one chunk is encoded at a time");
        let encode = move || {
            let chunk = encoding.writer.next_chunk(encoding.chunk_bytes);
            (encoding, chunk)
        };
        match &self.limit {
            Some(limit) => limit.spawn(encode),
            None => tasks::spawn_blocking(encode),
        }
    }
}

impl Drop for SnapshotEncoder {
    fn drop(&mut self) {
        // Free the snapshot on another thread, because it may hold a lot of memory that nothing else uses.
        background::discard((self.encoding.take(), self.ahead.take()));
    }
}
