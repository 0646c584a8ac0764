//! This program serves a setting from a copy that a watch keeps up to date. With the argument `probe` it is instead a
//! client that changes the setting and then asks for it.
//!
//! The bug: the server's etcd client sends no pings, so its watch waits forever for a member that has lost power.
//! `FIXED=yes` turns the pings on. The program runs as a binary, with `Client::connect` and a real listener: see
//! `settings.toml`.
use std::{env, error::Error, time::Duration};

use etcd_client::{Client, ConnectOptions};
use services::{CONNECT, Form, PING, settings};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep},
};

const KEY: &str = "settings/limit";
/// A change must be served within this time.
const PATIENCE: Duration = Duration::from_secs(15);

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().collect();
    let [_, role, endpoints] = &arguments[..] else {
        return Err("usage: settings_server serve|probe ENDPOINTS".into());
    };
    let endpoints: Vec<_> = endpoints.split(',').collect();
    let careful = ConnectOptions::new().with_keep_alive(PING, PING).with_connect_timeout(CONNECT);
    if role == "probe" {
        return probe(Client::connect(endpoints, Some(careful)).await?).await;
    }
    let is_fixed = env::var("FIXED").is_ok_and(|value| value == "yes");
    serve(Client::connect(endpoints, is_fixed.then_some(careful)).await?).await
}

async fn serve(client: Client) -> Result<(), Box<dyn Error>> {
    let copy = settings::Settings::default();
    tokio::spawn(settings::follow(client, copy.clone(), Form::Fixed));
    let listener = TcpListener::bind("0.0.0.0:7000").await?;
    loop {
        let (mut connection, _) = listener.accept().await?;
        let value = copy.lock().unwrap().get(KEY.as_bytes()).cloned().unwrap_or_default();
        let _ = connection.write_all(&value).await; // The client may have disconnected.
    }
}

async fn probe(mut client: Client) -> Result<(), Box<dyn Error>> {
    for limit in (1..).map(|limit: u64| limit.to_string()) {
        while client.put(KEY, limit.as_str(), None).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
        let changed = Instant::now();
        loop {
            sleep(Duration::from_secs(1)).await;
            let mut served = String::new();
            TcpStream::connect("server:7000").await?.read_to_string(&mut served).await?;
            if served == limit {
                break println!("the limit {limit} is served");
            }
            if changed.elapsed() > PATIENCE {
                println!("@detcd fail the limit is still {served}, {PATIENCE:?} after it became {limit}");
            }
        }
    }
    Ok(())
}
