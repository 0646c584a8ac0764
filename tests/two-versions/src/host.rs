//! Adapts the simulated machine to the traits of the earlier release.
use std::{io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use detcd_node::runtime::host as present;
use released_core::event::NodeEvent;
use released_node::host::{
    BoxFuture, Clock, Computation, ConnectionKind, Disk, File, Host, Io, Listener, Lock, Net, Open, Origin, Probe,
    Sleep, Threads,
};

use crate::events::ToPresent;

struct Adapter<T>(T);

type Answer<'a, T> = BoxFuture<'a, io::Result<T>>;

pub fn released(host: present::Host) -> Host {
    let present::Host { disk, net, clock, threads, probe, seed, secret } = host;
    Host {
        disk: Arc::new(Adapter(disk)),
        net: Arc::new(Adapter(net)),
        clock: Arc::new(Adapter(clock)),
        threads: Arc::new(Adapter(threads)),
        probe: Arc::new(Adapter(probe)),
        seed,
        secret,
    }
}

/// Forwards methods that have the same types in both versions.
macro_rules! forward {
    ($($method:ident $(<$life:lifetime>)? ($($name:ident: $kind:ty),*) -> $result:ty;)*) => {$(
        fn $method $(<$life>)? (&$($life)? self, $($name: $kind),*) -> $result {
            self.0.$method($($name),*)
        }
    )*};
}

impl Disk for Adapter<Arc<dyn present::Disk>> {
    forward! {
        create_dir_all<'a>(dir: &'a Path) -> Answer<'a, ()>;
        list<'a>(dir: &'a Path) -> Answer<'a, Vec<String>>;
        rename<'a>(from: &'a Path, to: &'a Path) -> Answer<'a, ()>;
        remove<'a>(path: &'a Path) -> Answer<'a, ()>;
        sync_dir<'a>(dir: &'a Path) -> Answer<'a, ()>;
        free<'a>(dir: &'a Path) -> Answer<'a, Option<u64>>;
        lock<'a>(path: &'a Path) -> Answer<'a, Lock>;
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> Answer<'a, Arc<dyn File>> {
        let how = match how {
            Open::Read => present::Open::Read,
            Open::Write => present::Open::Write,
            Open::Create => present::Open::Create,
        };
        let opening = self.0.open(path, how);
        Box::pin(async { Ok(Arc::new(Adapter(opening.await?)) as Arc<dyn File>) })
    }
}

impl File for Adapter<Arc<dyn present::File>> {
    forward! {
        len() -> Answer<'_, u64>;
        read_at(offset: u64, len: usize) -> Answer<'_, Vec<u8>>;
        write_at(offset: u64, data: Vec<u8>) -> Answer<'_, ()>;
        set_len(len: u64) -> Answer<'_, ()>;
        allocate(len: u64) -> Answer<'_, ()>;
        sync() -> Answer<'_, ()>;
        write_sync(offset: u64, data: Vec<u8>) -> Answer<'_, ()>;
    }
}

fn present_kind(kind: ConnectionKind) -> present::ConnectionKind {
    match kind {
        ConnectionKind::Client => present::ConnectionKind::Client,
        ConnectionKind::Peer => present::ConnectionKind::Peer,
    }
}

impl Net for Adapter<Arc<dyn present::Net>> {
    forward! { resolve<'a>(url: &'a str) -> Answer<'a, SocketAddr>; }

    fn listen<'a>(&'a self, kind: ConnectionKind, url: &'a str) -> Answer<'a, Box<dyn Listener>> {
        let listening = self.0.listen(present_kind(kind), url);
        Box::pin(async { Ok(Box::new(Adapter(listening.await?)) as Box<dyn Listener>) })
    }

    fn connect<'a>(&'a self, kind: ConnectionKind, url: &'a str) -> Answer<'a, Io> {
        let connecting = self.0.connect(present_kind(kind), url);
        Box::pin(async { Ok(Box::new(connecting.await?) as Io) })
    }
}

impl Listener for Adapter<Box<dyn present::Listener>> {
    fn accept(&mut self) -> Answer<'_, Io> {
        Box::pin(async { Ok(Box::new(self.0.accept().await?) as Io) })
    }

    fn accept_with_origin(&mut self) -> Answer<'_, (Io, Origin)> {
        Box::pin(async {
            let (io, present::Origin { address, certificate_name, .. }) = self.0.accept_with_origin().await?;
            Ok((Box::new(io) as Io, Origin { address, certificate_name }))
        })
    }
}

impl Clock for Adapter<Arc<dyn present::Clock>> {
    forward! {
        now() -> Duration;
        wall() -> Duration;
        sleep(time: Duration) -> Sleep;
        thread_time() -> Option<Duration>;
    }
}

impl Threads for Adapter<Arc<dyn present::Threads>> {
    fn run(&self, kind: Computation, work: Box<dyn FnOnce() + Send>) {
        let kind = match kind {
            Computation::Read => present::Computation::Read,
            Computation::Write => present::Computation::Write,
        };
        self.0.run(kind, work);
    }
}

impl Probe for Adapter<Arc<dyn present::Probe>> {
    fn note(&self, event: NodeEvent) {
        self.0.note(event.to_present());
    }
}
