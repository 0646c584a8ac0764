//! Listeners and their connections, for both TCP and Unix sockets.
//!
//! This module may use `tcp` and `unix`.
use std::{io, net::SocketAddr, path::Path};

use detcd_node::runtime::host::Io;
use tokio::{
    io::Interest,
    net::{TcpListener, TcpStream, UnixStream},
};

use crate::{tcp::Movable, unix::UnixListener};

pub enum Acceptor {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Acceptor {
    pub fn unix(path: &Path) -> io::Result<Acceptor> {
        UnixListener::new(path).map(Acceptor::Unix)
    }

    /// Accepts a connection. The address is `None` for a Unix socket, whose other side has none.
    pub async fn accept(&self) -> io::Result<(Socket, Option<SocketAddr>)> {
        match self {
            Acceptor::Tcp(listener) => listener.accept().await.map(|(stream, from)| (Socket::Tcp(stream), Some(from))),
            Acceptor::Unix(listener) => listener.accept().await.map(|stream| (Socket::Unix(stream), None)),
        }
    }
}

/// A connected socket. Its reads and writes fail with [`io::ErrorKind::WouldBlock`] instead of waiting.
pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    pub async fn ready(&self, interest: Interest) -> io::Result<()> {
        match self {
            Socket::Tcp(stream) => stream.ready(interest).await.map(drop),
            Socket::Unix(stream) => stream.ready(interest).await.map(drop),
        }
    }

    /// Converts the socket for use by the node. `moves` says whether another thread will serve it.
    pub fn into_io(self, moves: bool) -> io::Result<Io> {
        Ok(match self {
            Socket::Tcp(stream) => Box::new(Movable::new(stream, moves)?),
            Socket::Unix(stream) => Box::new(stream),
        })
    }
}

impl io::Read for &Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.try_read(buffer),
            Socket::Unix(stream) => stream.try_read(buffer),
        }
    }
}

impl io::Write for &Socket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.try_write(buffer),
            Socket::Unix(stream) => stream.try_write(buffer),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
