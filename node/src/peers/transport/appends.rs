//! In addition to the main message stream, an etcd member dials a second stream, which carries appends in a more
//! compact encoding: `GET /raft/stream/msgapp/ID`. See `server/etcdserver/api/rafthttp/stream.go`.
//!
//! This member sends its appends on the first stream, as etcd allows. But without the second one, etcd counts this
//! member as inactive, and rejects conf changes. So this member serves the stream, but sends only keep-alives on it.
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use super::snapshot::StreamedBody;
use crate::{peers::Peer, runtime::host::Clock};

pub const PATH: &str = "/raft/stream/msgapp/";
const KEEP_ALIVE: &[u8] = &[0];
/// The interval between keep-alives. etcd gives up on a stream after 5 s of silence.
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns a stream of keep-alives that lasts as long as the peer is a member.
pub fn stream(clock: Arc<dyn Clock>, peer: Arc<Peer>) -> StreamedBody {
    let keep_alives = stream::unfold(Duration::ZERO, move |pause| {
        let (paused, peer) = (clock.sleep(pause), peer.clone());
        async move {
            paused.await;
            (!peer.gone.load(Relaxed)).then(|| (Ok(Frame::data(Bytes::from_static(KEEP_ALIVE))), INTERVAL))
        }
    });
    StreamBody::new(keep_alives).boxed_unsync()
}
