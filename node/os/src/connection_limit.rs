//! Limits the number of accepted connections, so that the member keeps enough file descriptors for its WAL and its own
//! connections. Beyond the limit callers wait to be accepted, as in etcd's `transport.LimitListener`.
//!
//! A connection holds a permit from before it is accepted until it is closed, so also during its TLS handshake.
//!
//! May use `socket`.
use std::{
    io,
    net::SocketAddr,
    ops::{Deref, DerefMut},
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use detcd_core::limits::{FILE_DESCRIPTORS_RESERVED, LISTENER_OWN_CONNECTIONS, PEER_CONNECTIONS_MAX};
use detcd_node::runtime::host::{ConnectionKind, Io, Origin};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::socket::{Acceptor, Socket};

/// The minimum interval between log messages that report that a listener is at its limit.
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
        let clients = files_max.saturating_sub(FILE_DESCRIPTORS_RESERVED + peers).max(files_max / 2);
        ConnectionLimit { clients: permits(clients), peers: permits(peers) }
    }

    pub fn apply(&self, role: ConnectionKind, acceptor: Acceptor) -> LimitedAcceptor {
        let shared = match role {
            ConnectionKind::Client => self.clients.clone(),
            ConnectionKind::Peer => self.peers.clone(),
        };
        let own = Arc::new(Semaphore::new(LISTENER_OWN_CONNECTIONS));
        LimitedAcceptor { acceptor, role, shared, own, logged_at: None }
    }
}

fn permits(count: u64) -> Permits {
    let limit = usize::try_from(count).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
    Permits { free: Arc::new(Semaphore::new(limit)), limit }
}

pub struct LimitedAcceptor {
    acceptor: Acceptor,
    role: ConnectionKind,
    /// The pool of connection permits that this listener shares with all other listeners of the same role.
    shared: Permits,
    own: Arc<Semaphore>,
    logged_at: Option<Instant>,
}

impl LimitedAcceptor {
    /// Returns whether the next connection must wait until another one is closed.
    pub fn is_full(&self) -> bool {
        self.own.available_permits() + self.shared.free.available_permits() == 0
    }

    /// Waits for a permit, and then accepts a connection. If the future is dropped, no connection and no permit is
    /// lost.
    pub async fn accept(&mut self) -> io::Result<(Socket, Option<SocketAddr>, Permit)> {
        self.log_if_full();
        let permit = tokio::select! {
            biased;
            permit = self.own.clone().acquire_owned() => permit,
            permit = self.shared.free.clone().acquire_owned() => permit,
        };
        let held = permit.expect("the semaphores are never closed");
        let (socket, from) = self.acceptor.accept().await?;
        let is_crowded = self.shared.free.available_permits() < self.shared.limit / 2;
        Ok((socket, from, Permit { _held: held, is_crowded }))
    }

    fn log_if_full(&mut self) {
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= LOG_PAUSE);
        if !is_due || !self.is_full() {
            return;
        }
        self.logged_at = Some(Instant::now());
        let of = match self.role {
            ConnectionKind::Client => "clients",
            ConnectionKind::Peer => "peers",
        };
        tracing::warn!(
            limit = self.shared.limit,
            "too many connections of {of}, so new ones wait; raise the hard limit on open files (LimitNOFILE)"
        );
    }
}

/// The permit to keep one connection open.
pub struct Permit {
    _held: OwnedSemaphorePermit,
    /// Whether more than half of the shared permits were taken when the connection was accepted.
    is_crowded: bool,
}

impl Permit {
    /// Attaches the permit to a connection, so that the permit is released when the connection is dropped.
    pub fn attach(self, io: Io, origin: Origin) -> (Io, Origin) {
        let origin = Origin { is_crowded: self.is_crowded, ..origin };
        (Box::new(Pin::new(LimitedStream { io, _permit: self })), origin)
    }
}

/// A stream together with its permit. It needs no read or write methods of its own: it dereferences to the stream, and
/// tokio reads and writes through any pinned pointer.
struct LimitedStream {
    io: Io,
    _permit: Permit,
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
    use tokio::{
        net::{TcpListener, TcpStream},
        time::timeout,
    };

    use super::*;

    #[tokio::test]
    async fn connections_leave_the_member_its_files() {
        let connections = ConnectionLimit::for_files(16);
        for (role, shared) in [(ConnectionKind::Client, 8), (ConnectionKind::Peer, 2)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let mut acceptor = connections.apply(role, Acceptor::Tcp(listener));
            let mut accepted = Vec::new();
            for _ in 0..LISTENER_OWN_CONNECTIONS + shared {
                let caller = TcpStream::connect(address).await.unwrap();
                accepted.push((caller, acceptor.accept().await.unwrap().2));
            }
            let first_crowded = accepted.iter().position(|(_, permit)| permit.is_crowded);
            assert_eq!(first_crowded, Some(LISTENER_OWN_CONNECTIONS + shared / 2));
            let _waiting = TcpStream::connect(address).await.unwrap();
            assert!(timeout(Duration::from_millis(20), acceptor.accept()).await.is_err(), "beyond the limit");
            accepted.pop();
            acceptor.accept().await.unwrap();
        }
    }
}
