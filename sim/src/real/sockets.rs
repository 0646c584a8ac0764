//! Real connections for the clients, which run in the simulator's executor. Another thread waits for the sockets.
use std::{future::pending, io, thread};

use detcd_node::{
    config::parse_url,
    runtime::host::{BoxFuture, ConnectionKind, Io, Listener, Net},
};
use detcd_world::executor::{self, from_outside};
use tokio::{
    io::{copy_bidirectional, duplex},
    net::TcpStream,
    runtime::{Builder, Handle},
};

const BUFFER_BYTES: usize = 64 << 10;

pub struct Sockets(Handle);

impl Sockets {
    pub fn start() -> io::Result<Sockets> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let handle = runtime.handle().clone();
        thread::Builder::new().name("sockets".into()).spawn(move || runtime.block_on(pending::<()>()))?;
        Ok(Sockets(handle))
    }
}

impl Net for Sockets {
    fn listen<'a>(&'a self, _: ConnectionKind, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn connect<'a>(&'a self, _: ConnectionKind, url: &'a str) -> BoxFuture<'a, io::Result<Io>> {
        Box::pin(async move {
            let (address, _) = parse_url(url).ok_or(io::ErrorKind::InvalidInput)?;
            let mut socket = from_outside(self.0.spawn(TcpStream::connect(address.to_owned()))).await??;
            socket.set_nodelay(true)?;
            let (near, mut far) = duplex(BUFFER_BYTES);
            executor::spawn(async move {
                // The client notices by itself that the connection has ended.
                let _ = from_outside(copy_bidirectional(&mut far, &mut socket)).await;
            });
            Ok(Box::new(near) as Io)
        })
    }
}
