//! Renews leases. Like etcd's clients, a client keeps its keep-alive stream open, and sends later renewals over it.
use detcd_node::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, lease_client::LeaseClient};
use futures::{FutureExt, channel::mpsc};
use tonic::Status;

use super::{super::channel::KeepAliveStream, Wire};

pub async fn renew(wire: &Wire, lease: i64) -> Result<LeaseKeepAliveResponse, Status> {
    let request = LeaseKeepAliveRequest { id: lease };
    // A stream has one token and one set of options for all its renewals. The gateway answers a stream only once the
    // client has ended it.
    let is_plain = wire.channel.token.is_none() && !wire.requires_leader && !wire.channel.uses_gateway;
    let idle = &wire.channel.keep_alive_stream;
    let reused = idle.lock().take_if(|_| is_plain).and_then(|mut stream| {
        let has_ended = stream.responses.message().now_or_never().is_some();
        (!has_ended && stream.requests.unbounded_send(request).is_ok()).then_some(stream)
    });
    let mut stream = match reused {
        Some(stream) => stream,
        None => open(wire, request, is_plain).await?,
    };
    let response = stream.responses.message().await?.ok_or_else(|| Status::internal("the renewal has no answer"))?;
    if is_plain {
        *idle.lock() = Some(stream);
    }
    Ok(response)
}

async fn open(wire: &Wire, first: LeaseKeepAliveRequest, stays_open: bool) -> Result<KeepAliveStream, Status> {
    let (requests, receiver) = mpsc::unbounded();
    requests.unbounded_send(first).expect("the receiver exists");
    if !stays_open {
        requests.close_channel();
    }
    let responses = wire.client(LeaseClient::with_origin).lease_keep_alive(wire.marked(receiver)).await?.into_inner();
    Ok(KeepAliveStream { requests, responses })
}
