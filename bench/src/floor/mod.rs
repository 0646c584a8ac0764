//! The floor is a cluster that does only the work that no store can avoid, and so gives a baseline for the others. Its
//! members are processes of this program.
//!
//! | call | what a member does |
//! |---|---|
//! | any | receives the call over HTTP/2 with hyper, as detcd does, and sends a response of about the right size |
//! | a linearizable read | waits for one exchange over loopback with a quorum, which all waiting reads share |
//! | a write | sends all waiting writes to the other members; a quorum, itself included, runs `fdatasync` in parallel |
//!
//! The floor has no leader, no data and no checksums, and a batch is written only by a quorum. A member does nothing
//! else during an `fdatasync`, so with many cores or a slow disk a store may beat the floor.
//!
//! This module may use `workload`.
mod answers;
mod quorum;
mod watchers;

use std::{convert::Infallible, fs, io, path::PathBuf, sync::Arc};

use detcd_node::{api::BatchedWrites, runtime::spawner::Spawner};
use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use self::{answers::Answers, quorum::Quorum};
use crate::Failure;

pub const NAME: &str = "floor";
/// The environment variable that makes this program act as a member of the floor. Its value is the size of the values
/// that reads return.
const VARIABLE: &str = "DETCD_BENCH_FLOOR";

/// Returns the environment that a member of the floor needs in addition to etcd's flags.
pub fn environment(value_bytes: u32) -> Vec<(&'static str, String)> {
    vec![(VARIABLE, value_bytes.to_string())]
}

pub fn is_member() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

pub async fn serve() -> Result<(), Failure> {
    serve_clients().await.map_err(|error| Failure::Run(format!("a member of the floor failed: {error}")))
}

async fn serve_clients() -> io::Result<()> {
    let value_bytes = std::env::var(VARIABLE).unwrap_or_default().parse().map_err(io::Error::other)?;
    let dir = PathBuf::from(flag("--data-dir")?);
    fs::create_dir_all(&dir)?;
    let members: Vec<_> = flag("--initial-cluster")?.split(',').map(address).collect();
    let own = address(&flag("--listen-peer-urls")?);
    let quorum = Quorum::join(&members, &own, &dir.join("log")).await?;
    let answers = Arc::new(Answers::new(quorum, value_bytes));
    let listener = TcpListener::bind(address(&flag("--advertise-client-urls")?)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let answers = answers.clone();
        let service = service_fn(move |request| {
            let answers = answers.clone();
            async move { Ok::<_, Infallible>(answers.answer(request).await) }
        });
        tokio::spawn(BatchedWrites::new(stream).run(|stream| {
            let mut builder = http2::Builder::new(Spawner);
            builder.auto_date_header(false).max_concurrent_streams(None);
            builder.serve_connection(TokioIo::new(stream), service)
        }));
    }
}

fn flag(name: &str) -> io::Result<String> {
    let value = std::env::args().find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()));
    value.ok_or_else(|| io::Error::other(format!("{name} is missing; unset {VARIABLE}")))
}

fn address(url: &str) -> String {
    url.rsplit('/').next().unwrap_or(url).to_owned()
}
