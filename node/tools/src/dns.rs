//! `--discovery-srv`: finds members in SRV records of the DNS. etcd does this in `client/pkg/srv/srv.go`.
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, TYPE, rdata::RData};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

use crate::error::describe;

/// What to do if no record is found.
pub const ADVICE: &str = "--discovery-srv needs the whole name of a domain with such SRV records";

/// The timeout for one name server.
const PATIENCE: Duration = Duration::from_secs(2);

/// An SRV record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    /// The record's priority. The lowest is tried first.
    pub priority: u16,
    /// The URL, with the scheme that the record's name stands for.
    pub url: String,
}

/// Asks the name servers of this machine for the records of `_NAME-ssl-SUFFIX._tcp.DOMAIN`, and for those without
/// `-ssl`.
pub async fn services(name: &str, suffix: &str, domain: &str, allows_http: bool) -> Result<Vec<Service>, String> {
    let settings = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let servers = settings.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok());
    let servers: Vec<_> = servers.map(|ip| SocketAddr::new(ip, 53)).collect();
    services_from(&servers, name, suffix, domain, allows_http).await
}

/// Looks up the records at these name servers. Records for https come first.
async fn services_from(
    servers: &[SocketAddr],
    name: &str,
    suffix: &str,
    domain: &str,
    allows_http: bool,
) -> Result<Vec<Service>, String> {
    let dash = if suffix.is_empty() { "" } else { "-" };
    let mut services = Vec::new();
    let mut failures = Vec::new();
    for (scheme, ssl) in [("https", "-ssl"), ("http", "")] {
        if scheme == "https" || allows_http {
            let name = format!("_{name}{ssl}{dash}{suffix}._tcp.{}", domain.trim_end_matches('.'));
            let service = |(priority, address)| Service { priority, url: format!("{scheme}://{address}") };
            match look_up(servers, &name).await {
                Ok(records) => services.extend(records.into_iter().map(service)),
                Err(why) => failures.push(format!("lookup {name}: {why}")),
            }
        }
    }
    if services.is_empty() { Err(format!("dns lookup errors: {}", failures.join(" and "))) } else { Ok(services) }
}

/// The priority and the address of each record, in that order.
async fn look_up(servers: &[SocketAddr], name: &str) -> Result<Vec<(u16, String)>, String> {
    let mut query = Packet::new_query(std::process::id() as u16);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).map_err(|_| "this is no valid name")?;
    query.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));
    let query = query.build_bytes_vec().map_err(|error| error.to_string())?;
    let mut failure = "/etc/resolv.conf names no server".to_owned();
    for server in servers {
        let answer = timeout(PATIENCE, ask(*server, &query)).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()));
        match answer.map(|answer| addresses(&answer)) {
            Ok(addresses) if addresses.is_empty() => failure = "no such host".into(),
            Ok(addresses) => return Ok(addresses),
            Err(error) => failure = format!("{server}: {}", describe(&error)),
        }
    }
    Err(failure)
}

async fn ask(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut answer = Vec::new();
    // The first two bytes are the id.
    while !answer.starts_with(&query[..2]) {
        answer.resize(usize::from(u16::MAX), 0);
        let length = socket.recv(&mut answer).await?;
        answer.truncate(length);
    }
    if Packet::parse(&answer).is_ok_and(|answer| !answer.has_flags(PacketFlag::TRUNCATION)) {
        return Ok(answer);
    }
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat()).await?;
    answer.resize(usize::from(stream.read_u16().await?), 0);
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

fn addresses(answer: &[u8]) -> Vec<(u16, String)> {
    let records = Packet::parse(answer).map(|answer| answer.answers).unwrap_or_default();
    let found = records.into_iter().filter_map(|record| match record.rdata {
        RData::SRV(service) => Some((service.priority, format!("{}:{}", service.target, service.port))),
        _ => None,
    });
    let mut found: Vec<_> = found.collect();
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use simple_dns::{ResourceRecord, rdata::SRV};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers as a name server that knows two members: for the service with TLS if `is_tcp`, and otherwise for the one
    /// without.
    fn reply(query: &[u8], is_tcp: bool) -> Vec<u8> {
        let mut packet = Packet::parse(query).unwrap().into_reply();
        let name = packet.questions[0].qname.clone();
        match name.to_string().as_str() {
            "_etcd-client-ssl-a._tcp.example.com" if !is_tcp => packet.set_flags(PacketFlag::TRUNCATION),
            "_etcd-client-ssl-a._tcp.example.com" | "_etcd-client-a._tcp.example.com" => {
                for (priority, host) in [(2, "late"), (1, "soon")] {
                    let service = SRV { priority, weight: 0, port: 2379, target: Name::new(host).unwrap() };
                    packet.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 60, RData::SRV(service)));
                }
            }
            _ => {}
        }
        packet.build_bytes_vec_compressed().unwrap()
    }

    async fn server() -> SocketAddr {
        let (listener, socket) = loop {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(socket) = UdpSocket::bind(listener.local_addr().unwrap()).await {
                break (listener, socket);
            }
        };
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut query).await {
                socket.send_to(&reply(&query[..length], false), from).await.unwrap();
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut query = vec![0; stream.read_u16().await.unwrap().into()];
                stream.read_exact(&mut query).await.unwrap();
                let answer = reply(&query, true);
                stream.write_all(&[&(answer.len() as u16).to_be_bytes(), &answer[..]].concat()).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn records_become_endpoints_also_if_they_do_not_fit_into_a_datagram() {
        let servers = [server().await];
        let endpoints = async |domain, suffix, allows_http| {
            let services = services_from(&servers, "etcd-client", suffix, domain, allows_http).await?;
            Ok::<_, String>(Vec::from_iter(services.into_iter().map(|service| service.url)))
        };
        let secure = ["https://soon:2379", "https://late:2379"];
        assert_eq!(endpoints("example.com.", "a", false).await.unwrap(), secure);
        let all = endpoints("example.com", "a", true).await.unwrap();
        assert_eq!(all, [secure, ["http://soon:2379", "http://late:2379"]].concat());
        let error = endpoints("example.com", "", false).await.unwrap_err();
        assert_eq!(error, "dns lookup errors: lookup _etcd-client-ssl._tcp.example.com: no such host");
    }
}
