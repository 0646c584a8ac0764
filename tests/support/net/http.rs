//! An HTTP/1.1 client that makes one connection for each request, with or without TLS.
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// The header values, by lower-case header name.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

/// A server's address, with the TLS settings to reach it.
#[derive(Debug, Clone)]
pub struct Site {
    pub address: SocketAddr,
    pub tls: Option<Arc<ClientConfig>>,
}

impl From<&Site> for Site {
    fn from(site: &Site) -> Site {
        site.clone()
    }
}

impl From<SocketAddr> for Site {
    fn from(address: SocketAddr) -> Site {
        Site { address, tls: None }
    }
}

pub fn get(site: impl Into<Site>, path: &str) -> io::Result<Response> {
    request(site, "GET", path)
}

pub fn request(site: impl Into<Site>, method: &str, path: &str) -> io::Result<Response> {
    send(site, &format!("{method} {path}"), &[], "")
}

/// Sends a request. `line` has the method and the path. The headers `Host`, `Content-Length` and `Connection` are
/// added.
pub fn send(site: impl Into<Site>, line: &str, headers: &[(&str, &str)], body: &str) -> io::Result<Response> {
    parse(&send_for_bytes(site, line, headers, body)?).ok_or_else(|| io::Error::other("not an HTTP response"))
}

/// Like `send`, but returns the raw bytes of the response.
pub fn send_for_bytes(site: impl Into<Site>, line: &str, headers: &[(&str, &str)], body: &str) -> io::Result<Vec<u8>> {
    let Site { address, tls } = site.into();
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let host = headers
        .iter()
        .find(|(name, _)| *name == "Host")
        .map_or_else(|| address.to_string(), |(_, host)| (*host).into());
    let mut request =
        format!("{line} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {}\r\nConnection: close\r\n", body.len());
    for (name, value) in headers.iter().filter(|(name, _)| *name != "Host") {
        request += &format!("{name}: {value}\r\n");
    }
    request += &format!("\r\n{body}");
    match tls {
        None => exchange(stream, &request),
        Some(config) => {
            let connection = ClientConnection::new(config, address.ip().into()).map_err(io::Error::other)?;
            exchange(StreamOwned::new(connection, stream), &request)
        }
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes())?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse(bytes: &[u8]) -> Option<Response> {
    let text = String::from_utf8_lossy(bytes);
    let (head, body) = text.split_once("\r\n\r\n")?;
    let mut lines = head.lines();
    let status = lines.next()?.strip_prefix("HTTP/1.1 ")?.split(' ').next()?.parse().ok()?;
    let headers: BTreeMap<_, _> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        .collect();
    let chunked = headers.get("transfer-encoding").is_some_and(|coding| coding == "chunked");
    let body = if chunked { chunks(body)?.concat() } else { body.to_owned() };
    Some(Response { status, headers, body })
}

/// Returns the chunks of a body with `Transfer-Encoding: chunked`.
pub fn chunks(mut rest: &str) -> Option<Vec<&str>> {
    let mut chunks = Vec::new();
    loop {
        let (size, after) = rest.split_once("\r\n")?;
        let size = usize::from_str_radix(size, 16).ok()?;
        if size == 0 {
            return Some(chunks);
        }
        chunks.push(after.get(..size)?);
        rest = after.get(size + 2..)?;
    }
}

/// Returns the value of a metric in `/metrics`, summed over its labels.
pub fn metric(site: impl Into<Site>, name: &str) -> Option<f64> {
    let text = get(site, "/metrics").ok()?.body;
    let samples = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?;
        let value = if rest.starts_with('{') { rest.rsplit_once("} ")?.1 } else { rest.strip_prefix(' ')? };
        value.parse::<f64>().ok()
    });
    samples.fold(None, |sum, value| Some(sum.unwrap_or(0.0) + value))
}

#[test]
fn chunked_bodies_are_joined_and_other_protocols_are_rejected() {
    let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
    let response = parse(chunked).unwrap();
    assert_eq!((response.status, response.body.as_str()), (200, "abcde"));
    assert_eq!(parse(b"HTTP/1.1 405 No\r\nAllow: GET\r\n\r\nno\n").unwrap().headers["allow"], "GET");
    assert_eq!(parse(b"\0\0\x06\x04"), None);
}
