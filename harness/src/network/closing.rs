//! Closes a service's connection when its member's process is killed, as the kernel of the member's machine does.
//!
//! In the simulated network a process that dies closes nothing. A client without pings would then wait for a killed member, which it
//! does not do in production.
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use detcd_sim_core::{
    history::{Event, Stamped},
    world::addresses::{NodeNumber, node_ip},
};
use futures::{
    FutureExt,
    future::{BoxFuture, MaybeDone, maybe_done, pending},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};

use super::Network;
use crate::runtime::{Connection, WeakConnection};

/// The time between two looks at the member.
const LOOK: Duration = Duration::from_millis(20);

/// A connection that ends when the process of its member ends.
pub struct Closing {
    connection: Connection,
    closed: MaybeDone<BoxFuture<'static, ()>>,
}

impl Closing {
    pub fn new(connection: Connection, network: &Network, member: usize) -> Closing {
        let opened = network.inside.recorder.with(|record| record.history.len());
        // A task of its own, so that a look does not wake the client.
        let task = tokio::spawn(is_closed(network.clone(), NodeNumber(member), opened, connection.downgrade()));
        let closed = async {
            if !task.await.unwrap_or(false) {
                pending::<()>().await;
            }
        };
        Closing { connection, closed: maybe_done(closed.boxed()) }
    }
}

/// Returns true when the close of the connection arrives, and false if none will. `seen` events were before the connection.
async fn is_closed(network: Network, member: NodeNumber, mut seen: usize, connection: WeakConnection) -> bool {
    let power_loss = |stamped: &Stamped| match stamped.event {
        Event::Killed { node, power_loss } if node == member => Some(power_loss),
        Event::Exited { node, .. } if node == member => Some(false),
        _ => None,
    };
    let mut stop = None;
    while !connection.has_ended() && stop != Some(true) {
        if stop.is_some() && !network.inside.cluster.net.is_cut(node_ip(member.0), network.ip) {
            return true;
        }
        sleep(LOOK).await;
        // The member may have started again since, so only the history tells.
        network.inside.recorder.with(|record| {
            stop = stop.or_else(|| record.history.iter().skip(seen).find_map(power_loss));
            seen = record.history.len();
        });
    }
    false
}

impl AsyncRead for Closing {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(result) = Pin::new(&mut self.connection).poll_read(cx, into) {
            return Poll::Ready(result);
        }
        ready!(self.closed.poll_unpin(cx));
        Poll::Ready(Ok(())) // no bytes mean the end of the stream
    }
}

impl AsyncWrite for Closing {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}
