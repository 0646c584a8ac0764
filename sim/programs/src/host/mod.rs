//! Gives a guest the clocks and the network of its machine.
mod resender;
mod tls;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    path::PathBuf,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use detcd_guest::{
    Clocks, Datagram, Domains, KeepAlive, Listener, Machine, Output, Payload, Record, Storage, Stream, SystemCall,
};
use detcd_history::{Event, Host as Peer, ProgramEvent, Text};
use detcd_kubernetes::{self as kubernetes, Balancer, Services};
use detcd_node::runtime::host::Clock;
use detcd_sim_core::{monitor::recorder::Recorder, scenario::programs::ProgramOptions};
use detcd_world::{
    addresses::{CLIENT_PORT, host_of},
    clock::SimClock,
    executor::SimTime,
    net::{self, Backoff, ProcessNet, SimListener},
    seed::Seed,
};
use futures::{FutureExt, future::LocalBoxFuture};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::{resender::Resender, tls::Terminated};
use super::{
    calls::{Calls, Observed},
    disk::GuestDisk,
    startup::Startup,
    version_4,
};

/// A time that is longer than any run.
const DECADE: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The name and the address of each machine of a run. A test may add machines while guests run.
pub type Hosts = Arc<Mutex<Vec<(String, Ipv4Addr)>>>;

/// The names by which a machine knows itself and others, besides [`Hosts`].
#[derive(Clone)]
pub struct Naming {
    pub hostname: String,
    pub domains: Domains,
    pub aliases: Vec<(String, Ipv4Addr)>,
    /// Set if the run has pods.
    pub services: Option<Services>,
}

/// The environment of a guest. It lasts from one start of the program until the program ends.
pub struct Host {
    pub name: Text,
    /// The guest's number in its run.
    pub number: u64,
    pub address: Ipv4Addr,
    pub clock: SimClock,
    pub net: ProcessNet,
    pub disk: GuestDisk,
    /// Set once the machine has listened on a port.
    pub is_server: Arc<AtomicBool>,
    pub startup: Startup,
    pub hosts: Hosts,
    pub naming: Naming,
    pub calls: Calls,
    pub balancer: Balancer,
    /// The number of this start of the program, counted from 1.
    pub start: u64,
    pub options: ProgramOptions,
    pub recorder: Recorder,
    /// The time at which the processes are saved for a debugger, and the folder for them.
    pub cores: Option<(Duration, PathBuf)>,
    pub print: Box<Print>,
}

/// A callback that gets each line that a guest prints.
type Print = dyn Fn(Output, u64, &str);

impl Host {
    /// Fails unless the address is in the subnet of the members, of the programs or of the pods.
    fn check_route(&self, to: SocketAddrV4) -> io::Result<()> {
        match to.ip().octets() {
            [10, 0, 0 | 1, _] => Ok(()),
            _ if self.naming.services.is_some() && kubernetes::is_pod_address(*to.ip()) => Ok(()),
            _ => Err(io::ErrorKind::NetworkUnreachable.into()),
        }
    }

    /// Returns the address that a connection from this port really goes to.
    fn route(&self, port: u16, to: SocketAddrV4) -> io::Result<SocketAddrV4> {
        let choice = Seed(self.number).child("endpoint", port.into()).0;
        let to = self.naming.services.as_ref().map_or(Ok(to), |services| services.route(to, choice))?;
        self.check_route(to).and(Ok(to))
    }
}

impl Machine for Host {
    fn name(&self) -> &str {
        &self.naming.hostname
    }

    fn address(&self) -> Ipv4Addr {
        self.address
    }

    fn hosts(&self) -> Vec<(String, Ipv4Addr)> {
        [&self.naming.aliases[..], &self.hosts.lock()].concat()
    }

    fn domains(&self) -> &Domains {
        &self.naming.domains
    }

    fn records(&self, name: &str) -> Vec<Record> {
        self.naming.services.iter().flat_map(|services| services.records(name, &self.hosts.lock())).collect()
    }

    fn clocks(&self) -> Clocks {
        Clocks { monotonic: self.clock.now(), wall: self.clock.wall() }
    }

    fn storage(&self) -> &dyn Storage {
        &self.disk
    }

    fn wake_after(&self, time: Duration, task: &Waker) {
        self.clock.wake_after(time, task);
    }

    fn wake_at_jump(&self, task: &Waker) {
        self.clock.wake_at_jump(task);
    }

    fn listen(&self, port: u16) -> io::Result<Box<dyn Listener>> {
        let listener = self.net.listen_on(port)?;
        self.is_server.store(true, Relaxed);
        self.recorder.record(Event::Program { program: self.name.clone(), what: ProgramEvent::Listening { port } });
        self.startup.listens(&self.name);
        Ok(Box::new(Port { listener, calls: self.calls.clone() }))
    }

    fn connect(&self, port: u16, to: SocketAddrV4) -> LocalBoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let net = self.net.clone();
        let calls = self.calls.clone();
        let routed = self.route(port, to);
        let has_tls = routed.as_ref().is_ok_and(|routed| *routed == kubernetes::SECURE_ADDRESS);
        // As with a Service in Kubernetes, the connection goes directly to the server that the balancer chooses.
        let server = (has_tls || to == kubernetes::ADDRESS).then(|| self.balancer.choose(self.number + self.start));
        let has_pods = self.naming.services.is_some();
        let resender = self.options.is_test.then(|| Resender::new(self.recorder.clone()));
        let connect = async move {
            let is_to_store = server.is_some() || (to.port() == CLIENT_PORT && !has_pods);
            let record = |error: &io::Error| calls.not_connected(&to.to_string(), error, is_to_store);
            let routed = routed.inspect_err(record)?;
            let server = server.transpose().inspect_err(record)?;
            let address = server.as_ref().map_or(routed, |server| server.address);
            let stream = net.connect_from(port, ((*address.ip()).into(), address.port())).await.inspect_err(record)?;
            let observed = match (server, host_of(stream.peer())) {
                (Some(server), _) => calls.observe_kubernetes(stream, &server.name),
                (None, Peer::Node(node)) if to.port() == CLIENT_PORT => calls.observe(stream, node),
                _ => calls.observe_end(stream, &to.to_string()),
            };
            let connection = Connection::boxed(observed, to);
            Ok(if has_tls { Terminated::boxed(connection, resender) } else { connection })
        };
        connect.boxed_local()
    }

    fn found_no_listener(&self, to: SocketAddr) {
        self.calls.not_connected(&to.to_string(), &io::ErrorKind::ConnectionRefused.into(), false);
    }

    fn send(&self, Datagram { from, to, payload }: Datagram) -> io::Result<()> {
        self.check_route(to)?;
        let data = match payload {
            Payload::Data(data) => Some(data),
            Payload::PortUnreachable => None,
        };
        self.net.send_datagram(net::Datagram { from, to, data })
    }

    fn poll_receive(&self, cx: &mut Context<'_>) -> Poll<Datagram> {
        let net::Datagram { from, to, data } = ready!(self.net.poll_datagram(cx));
        Poll::Ready(Datagram { from, to, payload: data.map_or(Payload::PortUnreachable, Payload::Data) })
    }

    fn print(&self, output: Output, thread: u64, line: &str) {
        (self.print)(output, thread, line);
    }

    fn returned(&self, call: SystemCall) {
        self.recorder.system_call(self.number, &self.name, call);
    }

    fn refused(&self, call: &SystemCall) {
        if !self.options.is_infrastructure && !self.options.harmless_refusals.iter().any(|name| name == call.name) {
            self.recorder.refused_call(&self.name, call);
        }
    }

    fn core_folder(&self) -> Option<PathBuf> {
        self.cores.as_ref().filter(|(at, _)| *at <= SimTime::current().now()).map(|(_, folder)| folder.clone())
    }
}

struct Port {
    listener: SimListener,
    calls: Calls,
}

impl Listener for Port {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Stream>>> {
        self.listener.poll_accept(cx).map_ok(|stream| {
            let peer = SocketAddrV4::new(version_4(stream.peer()), stream.source_port());
            Connection::boxed(self.calls.observe_end(stream, &peer.ip().to_string()), peer)
        })
    }
}

struct Connection {
    stream: Observed,
    peer: SocketAddrV4,
}

impl Connection {
    /// Wraps a new connection. As on Linux, it sends no keepalive probes until it is told to.
    fn boxed(stream: Observed, peer: SocketAddrV4) -> Box<dyn Stream> {
        stream.inner().close_at_death();
        let mut connection = Connection { stream, peer };
        connection.set_keep_alive(None);
        Box::new(connection)
    }
}

impl Stream for Connection {
    fn peer(&self) -> SocketAddrV4 {
        self.peer
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_writable(cx)
    }

    fn poll_failure(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        self.stream.poll_failure(cx)
    }

    fn set_resets_at_close(&mut self, resets: bool) {
        self.stream.inner().set_resets_at_close(resets);
    }

    fn set_user_timeout(&mut self, timeout: Option<Duration>) {
        self.stream.inner().set_user_timeout(timeout);
    }

    fn set_keep_alive(&mut self, keep_alive: Option<KeepAlive>) {
        let KeepAlive { idle, interval, probes } =
            keep_alive.unwrap_or(KeepAlive { idle: DECADE, interval: DECADE, probes: 1 });
        self.stream.inner().set_probe(Backoff { first: idle, longest: interval, retries: probes });
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
