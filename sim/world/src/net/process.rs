//! One process's interface to the network, for listening and connecting.
use std::{
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use detcd_node::{
    config::parse_url,
    runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Net},
};

use super::{
    NetEvent, Shared,
    conn::process_dead,
    datagrams::Datagram,
    fabric::LinkId,
    state::{ACCEPTED, Answer, State},
    stream::SimStream,
};

/// One process's handle to the network.
#[derive(Clone)]
pub struct ProcessNet {
    pub(super) shared: Arc<Shared>,
    pub(super) ip: IpAddr,
    pub(super) epoch: u64,
    /// The time after which the process gives up a connect, if the kernel has not done so before.
    pub(super) connect_timeout: Duration,
}

impl ProcessNet {
    /// Parses the address in a URL. `localhost` and the unspecified address mean this machine.
    fn address(&self, url: &str) -> io::Result<(IpAddr, u16)> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("not a URL of this network: {url}"));
        let (address, tls) = parse_url(url).ok_or_else(invalid)?;
        if tls {
            return Err(io::Error::new(io::ErrorKind::Unsupported, format!("{url}: this network has no TLS")));
        }
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        let port = port.parse().ok().filter(|port| *port > 0).ok_or_else(invalid)?;
        if host == "localhost" {
            return Ok((self.ip, port));
        }
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let ip: IpAddr = host.parse().map_err(|_| invalid())?;
        match ip {
            // Loopback addresses in 127.77.0.0/16 do not mean this machine, because the data directories of real etcd
            // clusters use them as the addresses of their members.
            IpAddr::V4(own) if own.octets()[..2] == [127, 77] => Ok((ip, port)),
            _ if ip.is_loopback() || ip.is_unspecified() => Ok((self.ip, port)),
            IpAddr::V4(_) => Ok((ip, port)),
            IpAddr::V6(_) => Err(invalid()),
        }
    }

    /// Runs `f` if this process is still alive.
    fn if_alive<R>(&self, f: impl FnOnce(&mut State) -> R) -> io::Result<R> {
        self.shared
            .with(|state| if state.fabric.is_alive(self.ip, self.epoch) { Ok(f(state)) } else { Err(process_dead()) })
    }

    /// Starts queueing the machine's incoming datagrams for this process. Before this call, the machine refuses
    /// datagrams.
    pub fn accept_datagrams(&self) {
        let _ = self.if_alive(|state| state.datagrams.open(self.ip)); // A dead process has nothing to receive.
    }

    /// # Errors
    /// Fails if this process is dead.
    pub fn send_datagram(&self, datagram: Datagram) -> io::Result<()> {
        self.if_alive(|state| state.datagrams.send(self.ip, datagram, &mut state.fabric, &self.shared))
    }

    pub fn poll_datagram(&self, cx: &Context<'_>) -> Poll<Datagram> {
        self.if_alive(|state| state.datagrams.poll_receive(self.ip, cx.waker())).unwrap_or(Poll::Pending)
    }

    pub fn listen_on(&self, port: u16) -> io::Result<SimListener> {
        let address = (self.ip, port);
        let listener = self.shared.with(|state| state.listen(address, self.epoch))?;
        Ok(SimListener { shared: self.shared.clone(), address, listener })
    }

    /// Like [`ProcessNet::connect_to`], but with `port` as the source port that the other end sees.
    pub async fn connect_from(&self, port: u16, address: (IpAddr, u16)) -> io::Result<SimStream> {
        let stream = self.connect_to(address).await?;
        self.shared.with(|state| state.conn(stream.conn).0.source_port = Some(port));
        Ok(stream)
    }

    pub async fn connect_to(&self, address: (IpAddr, u16)) -> io::Result<SimStream> {
        let time = &self.shared.time;
        let backoff = self.if_alive(|state| state.fabric.params.connect)?;
        let mut attempt = time.now();
        let (begun, deadline) = (attempt, attempt + self.connect_timeout.min(backoff.total()));
        for pause in backoff.pauses() {
            if let Some(stream) = self.try_connect(address, deadline).await? {
                return Ok(stream);
            }
            self.if_alive(|state| state.fabric.stats.connects_delayed += u64::from(attempt == begun))?;
            attempt = (attempt + pause).min(deadline);
            self.if_alive(|State { fabric, .. }| {
                let links = [fabric.link(self.ip, address.0), fabric.link(address.0, self.ip)];
                if links.into_iter().any(|link| fabric.is_cut(link)) {
                    fabric.events.push(NetEvent::Silent { from: self.ip, to: address.0, until: attempt });
                }
            })?;
            self.wait_for_attempt(address.0, attempt, backoff.first).await?;
            if time.now() >= deadline {
                break;
            }
        }
        self.if_alive(|state| state.fabric.stats.connects_timed_out += 1)?;
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Waits until `attempt`, the time of the next connection attempt. The delay is reported to the observer in steps
    /// of `part`, because the caller may give up before the attempt.
    async fn wait_for_attempt(&self, to: IpAddr, attempt: Duration, part: Duration) -> io::Result<()> {
        let time = &self.shared.time;
        loop {
            let next = attempt.min(time.now() + part);
            // A segment that is sent at `next` takes at least this long to arrive.
            let until = next + Duration::from_millis(1);
            self.if_alive(|state| state.fabric.events.push(NetEvent::Lost { from: self.ip, to, until }))?;
            time.sleep_until(next).await;
            if next == attempt {
                return Ok(());
            }
        }
    }

    /// Makes one connection attempt, which consists of a SYN and the response to it. Returns `None` if either segment
    /// is lost or late.
    async fn try_connect(&self, address: (IpAddr, u16), deadline: Duration) -> io::Result<Option<SimStream>> {
        let (there, back) =
            self.if_alive(|state| (state.fabric.link(self.ip, address.0), state.fabric.link(address.0, self.ip)))?;
        if !self.send_empty_segment(there, deadline).await? {
            return Ok(None);
        }
        let Some(answer) = self.if_alive(|state| state.answer_connect(address))? else { return Ok(None) };
        if !self.send_empty_segment(back, deadline).await? {
            return Ok(None);
        }
        let conn = match answer {
            Answer::Accepted => self.if_alive(|state| state.establish((self.ip, self.epoch), address, there))?,
            Answer::Refused => None,
        };
        let Some(conn) = conn else {
            self.if_alive(|state| state.fabric.stats.connects_refused += 1)?;
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        Ok(Some(SimStream { shared: self.shared.clone(), conn, side: 0 }))
    }

    /// Sends a segment without payload. Returns whether it arrived before `deadline`.
    async fn send_empty_segment(&self, link: LinkId, deadline: Duration) -> io::Result<bool> {
        let sent =
            |State { fabric, .. }: &mut State| (!fabric.drops_segment(link)).then(|| fabric.now + fabric.latency(link));
        let Some(arrives) = self.if_alive(sent)? else { return Ok(false) };
        self.shared.time.sleep_until(arrives.min(deadline)).await;
        let cut = self.if_alive(|state| {
            state.fabric.count_held_back(link, 1);
            state.fabric.is_cut(link)
        })?;
        Ok(arrives <= deadline && !cut)
    }
}

impl Net for ProcessNet {
    fn resolve<'a>(&'a self, url: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        Box::pin(async move { self.address(url).map(SocketAddr::from) })
    }

    /// The kind of connection makes no difference, because this network has no TLS.
    fn listen<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let address = self.address(url)?;
            if address.0 != self.ip {
                return Err(io::ErrorKind::AddrNotAvailable.into());
            }
            Ok(Box::new(self.listen_on(address.1)?) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        Box::pin(async move { Ok(Box::new(self.connect_to(self.address(url)?).await?) as Io) })
    }
}

pub struct SimListener {
    shared: Arc<Shared>,
    address: (IpAddr, u16),
    listener: u64,
}

impl SimListener {
    pub fn poll_accept(&self, cx: &Context<'_>) -> Poll<io::Result<SimStream>> {
        let accepted = self.shared.with(|state| state.accept(self.address, self.listener, cx.waker()));
        accepted.map_ok(|conn| SimStream { shared: self.shared.clone(), conn, side: ACCEPTED })
    }
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
        Box::pin(poll_fn(|cx| self.poll_accept(cx).map_ok(|stream| Box::new(stream) as Io)))
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        self.shared.with(|state| {
            if state.is_listening(self.address, self.listener) {
                state.close_listener(self.address);
            }
        });
    }
}
