//! Connects through the proxy of `HTTPS_PROXY`. As with gRPC in Go, that also holds for endpoints without TLS.
use std::{env, io, net::IpAddr};

use detcd_os::tcp;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const HEAD_BYTES_MAX: usize = 16 << 10;

/// Connects to `host:port`, through the proxy if one applies to it.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let variable = |names: [&str; 2]| names.into_iter().flat_map(env::var).find(|value| !value.is_empty());
    let proxy = variable(["HTTPS_PROXY", "https_proxy"]).unwrap_or_default();
    let exceptions = variable(["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let Some(proxy) = choose(&proxy, &exceptions, host, port) else { return tcp::connect((host, port)).await };
    let name = proxy.uri().authority().map_or("", |authority| authority.as_str());
    let failed = |error: io::Error| {
        io::Error::other(format!("the proxy {name} of HTTPS_PROXY: {error}; NO_PROXY names exceptions"))
    };
    tunnel(&proxy, &address(host, port)).await.map_err(failed)
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn choose(proxy: &str, exceptions: &str, host: &str, port: u16) -> Option<Intercept> {
    if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        return None;
    }
    // In Go, an entry of `NO_PROXY` may have a port, and may begin with `*.`.
    let own_port = format!(":{port}");
    let exceptions = exceptions.split(',').map(str::trim).map(|name| name.strip_suffix(&own_port).unwrap_or(name));
    let exceptions = exceptions.map(|name| name.strip_prefix("*.").unwrap_or(name)).collect::<Vec<_>>();
    if exceptions.contains(&"*") {
        return None;
    }
    let target = format!("https://{}", address(host, port)).parse().ok()?;
    Matcher::builder().https(proxy.to_owned()).no(exceptions.join(",")).build().intercept(&target)
}

async fn tunnel(proxy: &Intercept, target: &str) -> io::Result<TcpStream> {
    let uri = proxy.uri();
    if uri.scheme_str() != Some("http") {
        return Err(io::Error::other("only a proxy with http:// is supported"));
    }
    let mut stream =
        tcp::connect((uri.host().unwrap_or_default().trim_matches(['[', ']']), uri.port_u16().unwrap_or(80))).await?;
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

    #[test]
    fn this_machine_and_the_exceptions_need_no_proxy() {
        let is_used = |exceptions, host| choose("proxy.test:3128", exceptions, host, 2379).is_some();
        assert!(is_used("", "a.test") && is_used("b.test,a.test:80", "a.test") && is_used("10.0.0.0/8", "fd00::1"));
        for (exceptions, host) in [
            ("", "localhost"),
            ("", "::1"),
            ("*", "10.0.0.1"),
            ("10.0.0.0/8", "10.1.2.3"),
            ("x, *.test", "a.test"),
            ("a.test:2379", "a.test"),
        ] {
            assert!(!is_used(exceptions, host), "{exceptions}: {host}");
        }
        assert!(choose("", "", "a.test", 2379).is_none());
    }
}
