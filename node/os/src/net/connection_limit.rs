//! Limits the number of accepted connections, so that the member keeps the file descriptors that it needs for its WAL
//! and its own connections. Beyond the limit callers wait to be accepted, as in etcd.
use std::{
    io,
    ops::{Deref, DerefMut},
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use detcd_core::limits::{FILE_DESCRIPTORS_RESERVED, PEER_CONNECTIONS_MAX, TLS_HANDSHAKES_MAX};
use detcd_node::runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Origin};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The time between two log lines about a listener that is at its limit.
const LOG_PAUSE: Duration = Duration::from_secs(60);

pub struct ConnectionLimit {
    clients: Permits,
    peers: Permits,
}

#[derive(Clone)]
struct Permits {
    free: Arc<Semaphore>,
    limit: usize,
}

impl ConnectionLimit {
    pub fn for_files(files_max: u64) -> ConnectionLimit {
        let peers = PEER_CONNECTIONS_MAX.min(files_max / 8);
        // Also reserve descriptors for TLS handshakes in progress, which hold no permit yet. There are two listeners:
        // one for clients and one for peers.
        let reserved = FILE_DESCRIPTORS_RESERVED + peers + 2 * TLS_HANDSHAKES_MAX as u64;
        let clients = files_max.saturating_sub(reserved).max(files_max / 2);
        ConnectionLimit { clients: permits(clients), peers: permits(peers) }
    }

    /// Wraps a listener so that each of its connections holds a permit.
    pub fn apply(&self, role: ConnectionKind, listener: Box<dyn Listener>) -> Box<dyn Listener> {
        let permits = match role {
            ConnectionKind::Client => self.clients.clone(),
            ConnectionKind::Peer => self.peers.clone(),
        };
        Box::new(LimitedListener { listener, role, permits, logged_at: None })
    }
}

fn permits(count: u64) -> Permits {
    let limit = usize::try_from(count).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
    Permits { free: Arc::new(Semaphore::new(limit)), limit }
}

struct LimitedListener {
    listener: Box<dyn Listener>,
    role: ConnectionKind,
    permits: Permits,
    logged_at: Option<Instant>,
}

impl LimitedListener {
    fn log_if_full(&mut self) {
        let Permits { free, limit } = &self.permits;
        if free.available_permits() > 0 || self.logged_at.is_some_and(|at| at.elapsed() < LOG_PAUSE) {
            return;
        }
        self.logged_at = Some(Instant::now());
        let of = match self.role {
            ConnectionKind::Client => "clients",
            ConnectionKind::Peer => "peers",
        };
        tracing::warn!(
            limit,
            "too many connections of {of}, so new ones wait; raise the hard limit on open files (LimitNOFILE)"
        );
    }
}

impl Listener for LimitedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
        Box::pin(async { Ok(self.accept_with_origin().await?.0) })
    }

    fn accept_with_origin(&mut self) -> BoxFuture<'_, io::Result<(Io, Origin)>> {
        Box::pin(async move {
            self.log_if_full();
            let permit = self.permits.free.clone().acquire_owned().await.map_err(io::Error::other)?;
            let (io, mut origin) = self.listener.accept_with_origin().await?;
            origin.is_crowded = self.permits.free.available_permits() < self.permits.limit / 2;
            Ok((Box::new(Pin::new(LimitedStream { io, _permit: permit })) as Io, origin))
        })
    }
}

/// A connection that holds its permit until it is dropped. tokio reads and writes through any pinned pointer, such as
/// this.
struct LimitedStream {
    io: Io,
    _permit: OwnedSemaphorePermit,
}

impl Deref for LimitedStream {
    type Target = Io;

    fn deref(&self) -> &Io {
        &self.io
    }
}

impl DerefMut for LimitedStream {
    fn deref_mut(&mut self) -> &mut Io {
        &mut self.io
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::duplex, time::timeout};

    use super::*;

    struct EndlessListener;

    impl Listener for EndlessListener {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
            Box::pin(async { Ok(Box::new(duplex(1).0) as Io) })
        }
    }

    #[tokio::test]
    async fn connections_leave_the_member_its_files() {
        let connections = ConnectionLimit::for_files(16);
        for (role, limit) in [(ConnectionKind::Client, 8), (ConnectionKind::Peer, 2)] {
            let mut listener = connections.apply(role, Box::new(EndlessListener));
            let mut accepted = Vec::new();
            for _ in 0..limit {
                accepted.push(listener.accept_with_origin().await.unwrap());
            }
            assert_eq!(accepted.iter().position(|(_, origin)| origin.is_crowded), Some(limit / 2));
            assert!(timeout(Duration::from_millis(20), listener.accept()).await.is_err(), "beyond the limit");
            accepted.pop();
            listener.accept().await.unwrap();
        }
    }
}
