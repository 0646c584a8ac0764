//! A process's handle to one end of a connection.
use std::{
    io,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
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

    /// Returns the port of the connecting end. If its process chose none, the port is from Linux's default ephemeral
    /// range (`ip_local_port_range` in `ip(7)`).
    pub fn source_port(&self) -> u16 {
        self.shared.with(|state| {
            let (conn, _) = state.conn(self.conn);
            conn.source_port.unwrap_or(32_768 + (conn.number % 28_000) as u16)
        })
    }

    /// Returns `Ready` if a write would not block.
    pub fn poll_writable(&self, cx: &Context<'_>) -> Poll<()> {
        self.shared.with(|state| {
            let (conn, fabric) = state.conn(self.conn);
            conn.poll_writable(self.side, cx.waker(), fabric)
        })
    }

    /// Returns `Ready` once this end has been reset or has timed out, even if the other end had already shut down.
    pub fn poll_failure(&self, cx: &Context<'_>) -> Poll<io::Error> {
        self.shared.with(|state| {
            let (conn, fabric) = state.conn(self.conn);
            conn.poll_failure(self.side, cx.waker(), fabric)
        })
    }

    /// Chooses whether closing this end resets the connection, even if no bytes are unread.
    pub fn set_resets_at_close(&self, resets: bool) {
        self.shared.with(|state| state.conn(self.conn).0.set_resets_at_close(self.side, resets));
    }

    /// Sets how long this end waits for an acknowledgement (`TCP_USER_TIMEOUT` in `tcp(7)`).
    pub fn set_user_timeout(&self, timeout: Option<Duration>) {
        self.shared.with(|state| {
            let (conn, fabric) = state.conn(self.conn);
            conn.set_user_timeout(self.side, timeout, fabric);
        });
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
