//! Renews a lease on a stream that stays open, as etcd's own client does.
use std::{collections::VecDeque, sync::Mutex};

use detcd_node::proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures::{
    channel::mpsc::{UnboundedSender, unbounded},
    future::try_join_all,
};
use tonic::{Status, Streaming};

use crate::client::Connection;

/// The TTL of the leases. It exceeds the longest possible time between two renewals on one stream, so that no lease
/// expires.
const TTL_SECONDS: i64 = 600;

/// A pool of idle keep-alive streams. Calls take streams from it in turn.
#[derive(Default)]
pub struct Streams(Mutex<VecDeque<Stream>>);

impl Streams {
    /// Opens `count` streams, spread over the connections.
    pub async fn open(connections: &[Connection], count: usize) -> Result<Streams, Status> {
        let open = connections.iter().cycle().take(count).map(Stream::open);
        Ok(Streams(Mutex::new(try_join_all(open).await?.into())))
    }

    fn take(&self) -> Option<Stream> {
        self.0.lock().expect("no panic happens while the lock is held").pop_front()
    }

    fn give_back(&self, stream: Stream) {
        self.0.lock().expect("no panic happens while the lock is held").push_back(stream);
    }
}

/// A lease and the stream that renews it.
struct Stream {
    lease: i64,
    requests: UnboundedSender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl Stream {
    async fn open(connection: &Connection) -> Result<Stream, Status> {
        let mut client = connection.lease.clone();
        let lease = client.lease_grant(LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 }).await?.into_inner().id;
        let (requests, receiver) = unbounded();
        // Send a request first, because etcd sends no response on a stream until it has received one.
        send(&requests, lease)?;
        let responses = client.lease_keep_alive(receiver).await?.into_inner();
        let mut stream = Stream { lease, requests, responses };
        stream.receive().await?;
        Ok(stream)
    }

    async fn receive(&mut self) -> Result<(), Status> {
        match self.responses.message().await? {
            Some(response) if response.ttl > 0 => Ok(()),
            Some(_) => Err(Status::data_loss("a renewed lease does not exist")),
            None => Err(Status::unavailable("the server ended a stream of renewals")),
        }
    }
}

fn send(requests: &UnboundedSender<LeaseKeepAliveRequest>, lease: i64) -> Result<(), Status> {
    let sent = requests.unbounded_send(LeaseKeepAliveRequest { id: lease });
    sent.map_err(|_| Status::unavailable("a stream of renewals is closed"))
}

pub async fn call(connection: &Connection, streams: &Streams) -> Result<(), Status> {
    // Open a new stream if none is free. That happens only after a stream has failed and was dropped.
    let mut stream = match streams.take() {
        Some(stream) => stream,
        None => Stream::open(connection).await?,
    };
    send(&stream.requests, stream.lease)?;
    stream.receive().await?;
    streams.give_back(stream);
    Ok(())
}
