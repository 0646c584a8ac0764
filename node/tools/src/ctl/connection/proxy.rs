//! Connects through the proxy that `HTTPS_PROXY` names. As in gRPC for Go, the proxy is also used for endpoints without
//! TLS.
use std::{env, io, net::IpAddr};

use detcd_node::config::without_zone;
use detcd_os::tcp;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const HEAD_BYTES_MAX: usize = 16 << 10;
/// The port of a proxy whose URL has none. It is the same for every scheme, because grpc-go resolves a proxy's address
/// like any other target (`proxyURIResolver`).
const DEFAULT_PORT: u16 = 443;

/// Connects to `host:port`, through the proxy if one applies to it.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let variable = |names: [&str; 2]| names.into_iter().flat_map(env::var).find(|value| !value.is_empty());
    let proxy = variable(["HTTPS_PROXY", "https_proxy"]).unwrap_or_default();
    let exceptions = variable(["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let target = address(host, port);
    let Some(proxy) = choose(&proxy, &exceptions, host, port) else { return tcp::connect(&target).await };
    let name = format!("{}:{}", proxy.uri().host().unwrap_or_default(), proxy.uri().port_u16().unwrap_or(DEFAULT_PORT));
    let failed = |error: io::Error| {
        io::Error::other(format!("the proxy {name} of HTTPS_PROXY: {error}; NO_PROXY names exceptions"))
    };
    tunnel(&proxy, &name, &without_zone(&target)).await.map_err(failed)
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the proxy to use for this host and port, or `None` to connect directly. The rules are those of `useProxy` in
/// Go's package `httpproxy`.
fn choose(proxy: &str, exceptions: &str, host: &str, port: u16) -> Option<Intercept> {
    let ip = host.split('%').next().and_then(|ip| ip.parse().ok()).map(|ip: IpAddr| ip.to_canonical());
    if host == "localhost" || ip.is_some_and(|ip| ip.is_loopback()) {
        return None;
    }
    let exceptions = exceptions.to_lowercase();
    let (networks, hosts): (Vec<_>, Vec<_>) =
        exceptions.split(',').map(str::trim).partition(|exception| exception.contains('/'));
    if hosts.iter().any(|exception| exempts(exception, &host.to_lowercase(), ip, port)) {
        return None;
    }
    // Pass only the `NO_PROXY` entries that are IP networks to `Matcher`. It matches networks as Go does, but its rules
    // for host names and ports differ.
    let host = ip.map_or_else(|| host.to_owned(), |ip| ip.to_string());
    let target = format!("https://{}", address(&host, port)).parse().ok()?;
    Matcher::builder().https(proxy.to_owned()).no(networks.join(",")).build().intercept(&target)
}

/// Whether one entry of the proxy's exception list matches this host and port. `a.test` matches that domain and its
/// subdomains. `.a.test` and `*.a.test` match only the subdomains.
fn exempts(exception: &str, host: &str, ip: Option<IpAddr>, port: u16) -> bool {
    if exception == "*" {
        return true;
    }
    let name = match exception.rsplit_once(':') {
        Some((name, own)) if name.starts_with('[') || !name.contains(':') => {
            if !own.is_empty() && own != port.to_string() {
                return false;
            }
            name.trim_matches(['[', ']'])
        }
        _ => exception,
    };
    match (name.parse::<IpAddr>(), ip) {
        (Ok(own), Some(ip)) => own.to_canonical() == ip,
        (Err(_), None) => match name.strip_prefix("*.").or_else(|| name.strip_prefix('.')) {
            Some(domain) => host.ends_with(&format!(".{domain}")),
            None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
        },
        _ => false,
    }
}

/// Opens a tunnel to `target` with HTTP CONNECT. Like grpc-go's `proxyDial`, it talks to the proxy without TLS, even if
/// the proxy's URL has `https://`.
async fn tunnel(proxy: &Intercept, name: &str, target: &str) -> io::Result<TcpStream> {
    if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) {
        return Err(io::Error::other("only a proxy with http:// or https:// is supported"));
    }
    let mut stream = tcp::connect(name).await?;
    let login = proxy.basic_auth().and_then(|login| login.to_str().ok());
    let login = login.map(|login| format!("Proxy-Authorization: {login}\r\n")).unwrap_or_default();
    stream.write_all(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n").as_bytes()).await?;
    // Read byte by byte, because the member's first frame may follow at once.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    match head.lines().next().unwrap_or_default() {
        line if line.split(' ').nth(1) == Some("200") => Ok(stream),
        line => Err(io::Error::other(format!("it answers {line:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_used(exceptions: &str, host: &str) -> bool {
        choose("proxy.test:3128", exceptions, host, 2379).is_some()
    }

    #[test]
    fn this_machine_and_the_exceptions_need_no_proxy() {
        for (exceptions, host) in [
            ("", "localhost"),
            ("", "::1"),
            ("", "::ffff:127.0.0.1"),
            ("*", "10.0.0.1"),
            ("10.0.0.0/8", "10.1.2.3"),
            ("fe80::/10", "fe80::1%eth0"),
            ("[fd00::1]:2379", "fd00::1"),
            ("fd00::1:2379", "fd00::1:2379"),
            ("x, *.test", "a.test"),
            ("TEST", "A.test"),
            ("a.test:2379", "a.test"),
        ] {
            assert!(!is_used(exceptions, host), "{exceptions}: {host}");
        }
        assert!(choose("", "", "a.test", 2379).is_none());
    }

    #[test]
    fn all_other_hosts_need_the_proxy() {
        for (exceptions, host) in [
            ("", "a.test."),
            ("b.test,a.test:80", "a.test"),
            ("10.0.0.0/8", "fd00::1"),
            (".a.test", "a.test"),
            ("*.a.test", "a.test"),
            ("a.test", "aa.test"),
            ("fd00::1:2379", "fd00::1"),
            (".0.0.1", "10.0.0.1"),
        ] {
            assert!(is_used(exceptions, host), "{exceptions}: {host}");
        }
    }
}
