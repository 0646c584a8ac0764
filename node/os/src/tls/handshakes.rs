//! A TLS listener. It returns a connection once its handshake has succeeded.
//!
//! Each handshake is a task of its own with a time limit, so that a slow or silent client delays no other. Only a
//! limited number of handshakes run at a time, and they count among the member's connections. At either limit new
//! connections wait. If the oldest handshake has then run longer than its share of time, it is canceled, so that silent
//! clients cannot keep others out.
//!
//! The signatures of a handshake take up to a few milliseconds of CPU time. So another thread does the calculations,
//! and the node's own thread only passes the messages on.
//!
//! Rejected connections are logged in etcd's words. These messages are rate-limited, because a peer with a wrong
//! certificate reconnects ten times a second. A message reports how many were suppressed before it.
use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use detcd_core::limits::{TLS_HANDSHAKE_SLOT_MS, TLS_HANDSHAKE_TIMEOUT_MS, TLS_HANDSHAKES_MAX};
use detcd_node::runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Origin};
use rustls::{ServerConfig, ServerConnection};
use tokio::{
    io::Interest,
    sync::Semaphore,
    task::{AbortHandle, JoinError, JoinSet, spawn_blocking},
    time::{Instant, sleep_until, timeout},
};
use tokio_rustls::TlsAcceptor;

use super::{Tls, failure::describe, names, restrictions};
use crate::{
    connection_limit::{LimitedAcceptor, Permit},
    socket::Socket,
};

pub struct Handshakes {
    listener: LimitedAcceptor,
    handshake: Handshake,
    role: ConnectionKind,
    bounds: Bounds,
    /// The handshake tasks, including finished tasks whose result has not been collected yet.
    tasks: JoinSet<Outcome>,
    /// Handshakes that have neither ended nor been canceled, oldest first.
    in_progress: BTreeMap<u64, InProgress>,
    started: u64,
    log_limit: LogLimit,
}

#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    pub in_progress: usize,
    pub share: Duration,
    pub time: Duration,
}

impl Bounds {
    pub const DEFAULT: Bounds = Bounds {
        in_progress: TLS_HANDSHAKES_MAX,
        share: Duration::from_millis(TLS_HANDSHAKE_SLOT_MS),
        time: Duration::from_millis(TLS_HANDSHAKE_TIMEOUT_MS),
    };
}

struct InProgress {
    since: Instant,
    from: Option<SocketAddr>,
    task: AbortHandle,
}

struct Outcome {
    number: u64,
    from: Option<SocketAddr>,
    result: io::Result<(Io, Origin)>,
}

impl Handshakes {
    pub fn new(
        listener: LimitedAcceptor,
        tls: &Tls,
        role: ConnectionKind,
        moves: bool,
        bounds: Bounds,
    ) -> io::Result<Handshakes> {
        let check_names = role == ConnectionKind::Peer && !tls.skip_address_check;
        // One core is left for the node.
        let threads = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
        let (config, signing) = (tls.server(role)?, Arc::new(Semaphore::new(threads)));
        let handshake = Handshake { config, check_names, accepts_plain: false, moves, signing };
        Ok(Handshakes {
            listener,
            handshake,
            role,
            bounds,
            tasks: JoinSet::new(),
            in_progress: BTreeMap::new(),
            started: 0,
            log_limit: LogLimit::new(Instant::now()),
        })
    }

    /// Sets whether to accept connections without TLS too.
    pub fn accept_plain(&mut self, accepts_plain: bool) {
        self.handshake.accepts_plain = accepts_plain;
    }

    fn start(&mut self, stream: Socket, from: Option<SocketAddr>, permit: Permit) {
        let (number, since) = (self.started, Instant::now());
        self.started += 1;
        let work = timeout(self.bounds.time, self.handshake.clone().run(stream, from));
        let task = self.tasks.spawn(async move {
            let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "the handshake took too long"));
            let result = work.await.unwrap_or_else(timed_out).map(|(io, origin)| permit.attach(io, origin));
            Outcome { number, from, result }
        });
        self.in_progress.insert(number, InProgress { since, from, task });
        assert!(self.in_progress.len() <= self.bounds.in_progress);
    }

    /// Handles the outcome of a handshake. Returns the connection if the handshake succeeded.
    fn end(&mut self, outcome: Result<Outcome, JoinError>) -> Option<(Io, Origin)> {
        // An error means that the task was canceled. `cancel_oldest` has logged that.
        let Outcome { number, from, result } = outcome.ok()?;
        self.in_progress.remove(&number)?;
        result.inspect_err(|error| self.log_rejection(from, error)).ok()
    }

    fn cancel_oldest(&mut self) {
        let (_, oldest) = self.in_progress.pop_first().expect("a handshake is in progress");
        oldest.task.abort();
        self.log_rejection(
            oldest.from,
            &io::Error::new(
                io::ErrorKind::TimedOut,
                "the handshake was canceled, because too many others were in progress",
            ),
        );
    }

    fn log_rejection(&mut self, from: Option<SocketAddr>, error: &io::Error) {
        let from = from.map_or_else(|| "a Unix socket".to_owned(), |from| from.to_string());
        // Port scans and health checks close the connection at once. They are not worth a warning.
        if error.kind() == io::ErrorKind::UnexpectedEof {
            tracing::debug!("remote-addr" = %from, "a connection ended before its handshake");
            return;
        }
        let Some(suppressed) = self.log_limit.allow(Instant::now()) else { return };
        let error = describe(error, "client certificate authentication failed");
        match self.role {
            ConnectionKind::Client => {
                tracing::warn!("remote-addr" = %from, %error, suppressed, "rejected connection on client endpoint");
            }
            ConnectionKind::Peer => {
                tracing::warn!("remote-addr" = %from, %error, suppressed, "rejected connection on peer endpoint")
            }
        }
    }
}

impl Listener for Handshakes {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
        Box::pin(async { Ok(self.accept_with_origin().await?.0) })
    }

    fn accept_with_origin(&mut self) -> BoxFuture<'_, io::Result<(Io, Origin)>> {
        Box::pin(async move {
            loop {
                let full = self.in_progress.len() >= self.bounds.in_progress;
                // Cancel at most one handshake at a time. A canceled handshake keeps its connection permit until its
                // task ends. Until then, `tasks` is longer than `in_progress`.
                let makes_room = (full || self.listener.is_full())
                    && !self.in_progress.is_empty()
                    && self.tasks.len() == self.in_progress.len();
                let share_ends = self.in_progress.values().next().map_or_else(Instant::now, |oldest| oldest.since)
                    + self.bounds.share;
                let mut has_had_its_share = false;
                tokio::select! {
                    biased;
                    Some(outcome) = self.tasks.join_next() => {
                        if let Some(io) = self.end(outcome) {
                            return Ok(io);
                        }
                    }
                    accepted = self.listener.accept(), if !full => {
                        let (stream, from, permit) = accepted?;
                        // A dual-stack listener reports IPv4 clients with IPv4-mapped IPv6 addresses.
                        let from = from.map(|from| SocketAddr::new(from.ip().to_canonical(), from.port()));
                        self.start(stream, from, permit);
                    }
                    () = sleep_until(share_ends), if makes_room => has_had_its_share = true,
                }
                // Check the limits again before canceling a handshake, because another connection may have closed
                // meanwhile.
                if has_had_its_share && (full || self.listener.is_full()) {
                    self.cancel_oldest();
                }
            }
        })
    }
}

#[derive(Clone)]
struct Handshake {
    config: Arc<ServerConfig>,
    check_names: bool,
    accepts_plain: bool,
    /// Whether another thread serves the connections.
    moves: bool,
    /// Limits how many threads compute handshake signatures at the same time.
    signing: Arc<Semaphore>,
}

impl Handshake {
    async fn run(self, stream: Socket, from: Option<SocketAddr>) -> io::Result<(Io, Origin)> {
        if self.accepts_plain && !begins_with_tls(&stream).await? {
            return Ok((stream.into_io(self.moves)?, Origin { address: from, ..Origin::default() }));
        }
        let connection = self.shake_hands(&stream).await?;
        let acceptor = TlsAcceptor::from(self.config.clone());
        // The handshake is already complete, so the acceptor below only wraps the connection in a stream.
        let stream = stream.into_io(self.moves)?;
        let stream = acceptor.accept_with(stream, |new| *new = connection).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).cloned();
        let name = certificate.as_ref().and_then(restrictions::common_name).filter(|name| !name.is_empty());
        if let (Some(certificate), Some(from)) = (certificate.filter(|_| self.check_names), from) {
            names::check(&certificate, from.ip()).await?;
        }
        Ok((Box::new(stream), Origin { address: from, certificate_name: name, ..Origin::default() }))
    }

    async fn shake_hands(&self, mut stream: &Socket) -> io::Result<ServerConnection> {
        let mut connection = ServerConnection::new(self.config.clone()).map_err(io::Error::other)?;
        let mut has_signed = false;
        loop {
            send_all(&mut connection, stream).await?;
            if !connection.is_handshaking() {
                return Ok(connection);
            }
            stream.ready(Interest::READABLE).await?;
            match connection.read_tls(&mut stream) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            }
            // Take a signing permit only for the client's first message, because signing the reply to it is the
            // expensive step. If later messages had to queue behind other clients' first messages, a burst of
            // handshakes would all time out.
            let permit = match has_signed {
                true => None,
                false => Some(self.signing.clone().acquire_owned().await.expect("the semaphore is never closed")),
            };
            let calculation = spawn_blocking(move || {
                let _permit = permit;
                let result = connection.process_new_packets().map(drop);
                (connection, result)
            });
            let result;
            (connection, result) = calculation.await.map_err(io::Error::other)?;
            // The client's first message may arrive in parts. The server has something to send only after the last
            // part.
            has_signed |= connection.wants_write();
            if let Err(error) = result {
                // Send an alert that tells the client why. The client may already be gone.
                let _ = send_all(&mut connection, stream).await;
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
}

async fn begins_with_tls(stream: &Socket) -> io::Result<bool> {
    const HANDSHAKE: u8 = 22;
    // Assume TLS on a Unix socket, because only a TCP port can serve both TLS and plaintext.
    let Socket::Tcp(stream) = stream else { return Ok(true) };
    let mut first = [0];
    Ok(stream.peek(&mut first).await? == 1 && first[0] == HANDSHAKE)
}

async fn send_all(connection: &mut ServerConnection, mut stream: &Socket) -> io::Result<()> {
    while connection.wants_write() {
        stream.ready(Interest::WRITABLE).await?;
        match connection.write_tls(&mut stream) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Limits the rate of log lines: a burst, then one line per interval.
struct LogLimit {
    left: u32,
    /// The time of the last refill of `left`, which grows by one line per interval.
    counted: Instant,
    suppressed: u64,
}

impl LogLimit {
    const BURST: u32 = 10;
    const INTERVAL: Duration = Duration::from_secs(10);

    fn new(now: Instant) -> LogLimit {
        LogLimit { left: Self::BURST, counted: now, suppressed: 0 }
    }

    /// Decides whether a line may be logged now. If so, returns the number of lines that were suppressed since the last
    /// one.
    fn allow(&mut self, now: Instant) -> Option<u64> {
        while self.left < Self::BURST && self.counted + Self::INTERVAL <= now {
            (self.left, self.counted) = (self.left + 1, self.counted + Self::INTERVAL);
        }
        if self.left == Self::BURST {
            self.counted = now;
        }
        if self.left == 0 {
            self.suppressed += 1;
            return None;
        }
        self.left -= 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_are_limited_after_a_burst() {
        let start = Instant::now();
        let mut log_limit = LogLimit::new(start);
        let mut allowed = |seconds: u64| log_limit.allow(start + Duration::from_secs(seconds));
        let mut burst = 0;
        while allowed(5).is_some() {
            burst += 1;
        }
        assert_eq!(burst, LogLimit::BURST);
        assert_eq!((allowed(14), allowed(15), allowed(15)), (None, Some(2), None));
        assert_eq!((allowed(46), allowed(46), allowed(46), allowed(46)), (Some(1), Some(0), Some(0), None));
        burst = 0;
        while allowed(100_000).is_some() {
            burst += 1;
        }
        assert_eq!(burst, LogLimit::BURST, "a long pause allows no more than one burst");
    }
}
