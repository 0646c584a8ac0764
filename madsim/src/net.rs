//! Members and clients connect over madsim's TCP. There is no TLS.
use std::{
    io::{self, ErrorKind},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use detcd_node::runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Net};
use madsim::net::{TcpListener, TcpStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// `MadsimNet` uses the network of the madsim node whose task calls it.
pub struct MadsimNet {
    pub connect_timeout: Duration,
}

impl Net for MadsimNet {
    fn listen<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(Port(TcpListener::bind(address(url)?).await?)) as Box<dyn Listener>) })
    }

    fn connect<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        Box::pin(async move { madsim::time::timeout(self.connect_timeout, connect(url)).await? })
    }
}

pub async fn connect(url: &str) -> io::Result<Io> {
    Ok(Box::new(Connection(TcpStream::connect(address(url)?).await?)))
}

/// Returns the `host:port` of a URL. As with etcd's clients, `http://` may be left out.
pub fn address(url: &str) -> io::Result<&str> {
    let address = url.strip_prefix("http://").unwrap_or(url);
    if address.contains('/') {
        return Err(io::Error::new(ErrorKind::InvalidInput, "only http://host:port is simulated"));
    }
    Ok(address)
}

struct Port(TcpListener);

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Io>> {
        Box::pin(async { Ok(Box::new(Connection(self.0.accept().await?.0)) as Io) })
    }
}

/// This connection sends its data at each write, as a real socket does.
///
/// madsim's stream sends only at a flush, and then even if it has no bytes. HTTP/2 flushes whenever it is woken, so
/// both sides would wake each other with empty packets for ever.
struct Connection(TcpStream);

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.0).poll_write(cx, buf))?;
        let flushed = Pin::new(&mut self.0).poll_flush(cx)?;
        assert!(flushed.is_ready(), "madsim's connections are never full");
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// madsim ignores a shutdown. The other side sees the end of the stream when the connection is dropped.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
