//! A process's handle to one end of a connection.
use std::{
    io,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Backoff, Shared, conn::Side, state::ConnIndex};

pub struct SimStream {
    pub(super) shared: Arc<Shared>,
    pub(super) conn: ConnIndex,
    pub(super) side: Side,
}

impl SimStream {
    /// The machine at the other end.
    pub fn peer(&self) -> IpAddr {
        self.shared.with(|state| state.conn(self.conn).0.host(1 - self.side))
    }

    /// The connection's number in the network, counted from 1.
    pub fn number(&self) -> u64 {
        self.shared.with(|state| state.conn(self.conn).0.number)
    }

    /// From now on, if the process at either end dies and its machine stays on, the other end is told, as on Linux.
    pub fn close_at_death(&self) {
        self.shared.with(|state| state.conn(self.conn).0.closes_at_death = true);
    }

    /// Sets how this end sends keepalive probes while the connection is idle.
    pub fn set_probe(&self, probe: Backoff) {
        self.shared.with(|state| state.conn(self.conn).0.set_probe(self.side, probe));
    }
}

impl AsyncRead for SimStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.shared.with(|state| {
            let (conn, fabric) = state.conn(self.conn);
            conn.poll_read(self.side, buffer, cx.waker(), fabric)
        })
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.shared.with(|state| {
            let (conn, fabric) = state.conn(self.conn);
            conn.poll_write(self.side, data, cx.waker(), fabric)
        })
    }

    /// There is nothing to flush, because written bytes are already in flight.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shared.with(|state| {
            let (conn, fabric) = state.conn(self.conn);
            conn.shut_down(self.side, fabric);
        });
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        self.shared.with(|state| state.close(self.conn, self.side));
    }
}
