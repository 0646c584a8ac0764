//! `detcd gateway start`: forwards TCP connections to the members, so that clients need only one address. etcd's
//! gateway is `server/proxy/tcpproxy/userspace.go`.
use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use detcd_os::{
    process_stats, tcp,
    tls::{
        NamedFile,
        client::{ClientFlags, Connector},
    },
};
use parking_lot::Mutex;
use sd_notify::NotifyState;
use tokio::{
    io::copy_bidirectional,
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::{
    command::{Args, Command, Kind, command, flag, group, switch, text},
    ctl::runtime::{block_on, interruption},
    dns::{self, Service},
    error::{Error, Result, describe},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after `accept` fails, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub static GATEWAY: Command = group(
    "gateway",
    "Forwards TCP connections to the members of a cluster, in turns. TLS passes through.",
    &[command("start", "", "run until a signal comes", |args| block_on(start(args))).with(&[
        text("listen-addr", "127.0.0.1:23790", "host and port at which clients connect"),
        flag("endpoints", Kind::List, "127.0.0.1:2379", "client URLs of the members"),
        flag("retry-delay", Kind::Duration, "1m", "how long a member is tried last after it has refused a connection"),
        text(
            "discovery-srv",
            "",
            "domain whose SRV records name the endpoints; their priorities count, their weights do not",
        ),
        text("discovery-srv-name", "", "suffix of the service name in the SRV records of --discovery-srv"),
        switch("insecure-discovery", "also use endpoints that have no certificate for the domain"),
        text("trusted-ca-file", "", "file with the CAs for verifying discovered endpoints"),
    ])],
);

struct Endpoint {
    /// The endpoint's priority. The lowest is tried first.
    priority: u16,
    address: String,
    failed_at: Option<Instant>,
    /// The sequence number of the last client connection that tried this endpoint. It is used to pick the least
    /// recently tried endpoint.
    turn: u64,
}

struct Gateway {
    endpoints: Mutex<Vec<Endpoint>>,
    retry_delay: Duration,
}

async fn start(args: &Args) -> Result<()> {
    let stopped = interruption();
    let listen = args.text("listen-addr");
    let failed = |error| {
        Error::failed(format!("listen tcp {listen}: {}", describe(&error)))
            .advise("choose another --listen-addr, as HOST:PORT")
    };
    let own = resolve(&listen).await.map_err(failed)?;
    let endpoints = endpoints(args, own).await?;
    let listener = tcp::listen(own).map_err(failed)?;
    // Ignore a failure to raise the limit on open files, because the current limit may be enough.
    let _ = process_stats::raise_files_max();
    let addresses = Vec::from_iter(endpoints.iter().map(|endpoint| &endpoint.address));
    tracing::info!(endpoints = ?addresses, "ready to proxy client requests");
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!(%error, "cannot tell systemd that the gateway is ready");
    }
    let gateway = Arc::new(Gateway { endpoints: Mutex::new(endpoints), retry_delay: args.duration("retry-delay") });
    let serving = async {
        for number in 1.. {
            match listener.accept().await {
                Ok((client, _)) => drop(tokio::spawn(gateway.clone().forward(client, number))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };
    tokio::select! {
        () = serving => {}
        _ = stopped => {}
    }
    Ok(())
}

/// Resolves an address. IPv4 is preferred, as it is when a member resolves an address.
async fn resolve(address: &str) -> io::Result<SocketAddr> {
    tcp::resolve(address)
        .await?
        .into_iter()
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

async fn endpoints(args: &Args, own: SocketAddr) -> Result<Vec<Endpoint>> {
    let services = match args.text("discovery-srv") {
        domain if domain.is_empty() => {
            args.list("endpoints").into_iter().map(|url| Service { priority: 0, url }).collect()
        }
        domain => discover(args, &domain).await?,
    };
    let mut endpoints = Vec::new();
    for Service { priority, url } in services {
        let address = address_of(&url);
        if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
            return Err(Error::failed(format!("error parsing endpoint {url:?}"))
                .advise("an endpoint looks like 127.0.0.1:2379"));
        }
        let is_own = |other: SocketAddr| {
            other == own || own.ip().is_unspecified() && other.ip().is_loopback() && other.port() == own.port()
        };
        if resolve(&address).await.is_ok_and(is_own) {
            return Err(Error::failed(format!("the endpoint {url} is the gateway itself"))
                .advise("choose another --listen-addr"));
        }
        endpoints.push(Endpoint { priority, address, failed_at: None, turn: 0 });
    }
    if endpoints.is_empty() {
        let advice = "name them in --endpoints; those of --discovery-srv need a certificate for the domain, or --insecure-discovery";
        return Err(Error::failed("no endpoints found").advise(advice));
    }
    Ok(endpoints)
}

fn address_of(url: &str) -> String {
    match url.trim_end_matches('/').split_once("://") {
        Some((_, address)) => detcd_node::config::unescape_zone(address).into_owned(),
        None => url.trim_end_matches('/').to_owned(),
    }
}

async fn discover(args: &Args, domain: &str) -> Result<Vec<Service>> {
    let is_insecure = args.switch("insecure-discovery");
    let services = dns::services("etcd-client", &args.text("discovery-srv-name"), domain, is_insecure).await;
    let services = services.map_err(|text| Error::failed(text).advise(dns::ADVICE))?;
    if is_insecure {
        return Ok(services);
    }
    let trusted_ca = args.file("trusted-ca-file").map(|path| NamedFile { flag: "--trusted-ca-file".into(), path });
    let connector = Connector::load(&ClientFlags { trusted_ca, ..ClientFlags::default() }).map_err(Error::failed)?;
    let mut valid = Vec::new();
    for service in services {
        let handshake =
            async { connector.connect(domain, b"h2", Box::new(tcp::connect(&address_of(&service.url)).await?)).await };
        match in_time(handshake).await {
            Ok(_) => valid.push(service),
            Err(error) => tracing::warn!(endpoint = service.url, %error, "failed to validate discovered endpoints"),
        }
    }
    Ok(valid)
}

async fn in_time<T>(connecting: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

impl Gateway {
    /// Forwards a client's connection, trying each member at most once.
    async fn forward(self: Arc<Self>, mut client: TcpStream, number: u64) {
        let mut tried = Vec::new();
        while let Some((at, address)) = self.choose(&tried, number) {
            tried.push(at);
            let connected = in_time(tcp::connect(&address)).await;
            self.endpoints.lock()[at].failed_at = connected.is_err().then(Instant::now);
            match connected {
                // Ignore an error while copying, because it affects only this client's connection.
                Ok(mut member) => return drop(copy_bidirectional(&mut client, &mut member).await),
                Err(error) => tracing::warn!(address, %error, "deactivated endpoint"),
            }
        }
        tracing::warn!("no endpoint is left, so a client's connection is closed");
    }

    /// Chooses the next endpoint for client connection `number`, skipping the indexes in `tried`. Returns its index and
    /// address. Endpoints that failed recently come last. Ties are broken by priority, and then in favour of the least
    /// recently tried.
    fn choose(&self, tried: &[usize], number: u64) -> Option<(usize, String)> {
        let mut endpoints = self.endpoints.lock();
        let has_failed = |endpoint: &Endpoint| endpoint.failed_at.is_some_and(|at| at.elapsed() < self.retry_delay);
        let left = endpoints.iter_mut().enumerate().filter(|(at, _)| !tried.contains(at));
        let (at, chosen) = left.min_by_key(|(_, endpoint)| (has_failed(endpoint), endpoint.priority, endpoint.turn))?;
        chosen.turn = number;
        Some((at, chosen.address.clone()))
    }
}
