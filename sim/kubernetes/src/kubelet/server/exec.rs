//! Runs a command in a container for a client, with the protocol `v4.channel.k8s.io` over SPDY or over a WebSocket. The
//! API server translates the version 5 into this one.
use std::{collections::BTreeMap, pin::pin};

use detcd_guest::{Child, Exit, Output};
use detcd_world::executor;
use futures::{SinkExt, StreamExt, future::select, lock::Mutex};
use http::{Request, Response, StatusCode, header};
use hyper::{body::Incoming, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, handshake::derive_accept_key, protocol::Role},
};

use super::spdy::{self, Frame};
use crate::{
    kubelet::{
        handlers::LOOK,
        runtime::{Started, exit_code},
    },
    requests::Query,
};

const PROTOCOL: &str = "v4.channel.k8s.io";
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;

struct Session {
    process: Child,
    /// The channels that the client has asked for, in the order in which client-go opens their streams.
    channels: Vec<u8>,
}

/// Starts the command, and returns the answer that switches the protocol.
pub fn upgrade(request: Request<Incoming>, query: Query, container: Started) -> Result<Response<()>, String> {
    let command = Vec::from_iter(query.all("command").map(str::to_owned));
    let process = (container.exec)(&command).ok_or("the container has ended, or the command is empty")?;
    let wanted = [("input", STDIN), ("output", STDOUT), ("error", STDERR), ("tty", RESIZE)].into_iter();
    let wanted = wanted.filter(|(name, channel)| query.is_on(name) && !(*channel == STDERR && query.is_on("tty")));
    let session = Session { process, channels: [STATUS].into_iter().chain(wanted.map(|(_, it)| it)).collect() };
    if !query.is_on("input") {
        session.process.close_input();
    }
    let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS).header(header::CONNECTION, "Upgrade");
    let key = request.headers().get(header::SEC_WEBSOCKET_KEY).cloned();
    let response = match &key {
        Some(key) => response
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()))
            .header(header::SEC_WEBSOCKET_PROTOCOL, PROTOCOL),
        None => response.header(header::UPGRADE, "SPDY/3.1").header("X-Stream-Protocol-Version", PROTOCOL),
    };
    executor::spawn(async move {
        if let Ok(connection) = hyper::upgrade::on(request).await.map(TokioIo::new) {
            if key.is_some() {
                session.over_websocket(connection).await
            } else {
                session.over_spdy(connection).await
            };
        }
        session.process.close_input();
    });
    Ok(response.body(()).expect("the headers are valid"))
}

/// These methods return `None` if the connection breaks.
impl Session {
    async fn over_websocket(&self, connection: TokioIo<Upgraded>) -> Option<()> {
        let (mut sink, mut messages) = WebSocketStream::from_raw_socket(connection, Role::Server, None).await.split();
        let input = pin!(async {
            while let Some(Ok(message)) = messages.next().await {
                message.into_data().strip_prefix(&[STDIN]).inspect(|bytes| self.process.write_input(bytes));
            }
        });
        let output = pin!(async {
            let mut send =
                async |channel, bytes: &[u8]| sink.send(Message::binary([&[channel], bytes].concat())).await.ok();
            // An empty message tells the client that the command has begun.
            send(*[STDOUT, STDERR, STATUS].iter().find(|it| self.channels.contains(it))?, &[]).await?;
            self.send_output(send).await?;
            sink.close().await.ok()?;
            linger().await
        });
        select(input, output).await;
        Some(())
    }

    async fn over_spdy(&self, connection: TokioIo<Upgraded>) -> Option<()> {
        let (mut reader, writer) = tokio::io::split(connection);
        let writer = Mutex::new(writer);
        let write = async |bytes: Vec<u8>| {
            let mut writer = writer.lock().await;
            writer.write_all(&bytes).await.and(writer.flush().await).ok()
        };
        let mut streams = BTreeMap::new();
        while let Some(channel) = self.channels.get(streams.len()) {
            if let Frame::Open(stream) = spdy::read(&mut reader).await.ok()? {
                write(spdy::reply(stream, streams.is_empty())).await?;
                streams.insert(*channel, stream);
            }
        }
        let input = pin!(async {
            while let Ok(frame) = spdy::read(&mut reader).await {
                match frame {
                    Frame::Data { stream, bytes, is_last } if streams.get(&STDIN) == Some(&stream) => {
                        self.process.write_input(&bytes);
                        is_last.then(|| self.process.close_input());
                    }
                    Frame::Ping(answer) => write(answer).await?,
                    _ => {}
                }
            }
            Some(())
        });
        let output = pin!(async {
            self.send_output(async |channel, bytes| write(spdy::data(streams[&channel], bytes)).await).await?;
            write(streams.values().flat_map(|stream| spdy::end(*stream)).collect()).await?;
            linger().await
        });
        select(input, output).await.factor_first().0
    }

    /// Sends what the process prints, and then how it has ended.
    async fn send_output(&self, mut send: impl AsyncFnMut(u8, &[u8]) -> Option<()>) -> Option<()> {
        let ending = loop {
            let ending = self.process.ending();
            for (output, bytes) in self.process.take_output() {
                let channel = if output == Output::Stdout || self.channels.contains(&RESIZE) { STDOUT } else { STDERR };
                if self.channels.contains(&channel) {
                    send(channel, &bytes).await?;
                }
            }
            match ending {
                Some(ending) => break ending,
                None => executor::sleep(LOOK).await,
            }
        };
        let status = match ending {
            Ok(Exit::Code(0)) => json!({ "metadata": {}, "status": "Success" }),
            Ok(exit) => json!({
                "status": "Failure",
                "reason": "NonZeroExitCode",
                "message": format!("command terminated with non-zero exit code: {}", exit_code(exit)),
                "details": { "causes": [{ "reason": "ExitCode", "message": exit_code(exit).to_string() }] },
            }),
            Err(why) => json!({ "status": "Failure", "reason": "InternalError", "message": why, "code": 500 }),
        };
        send(STATUS, status.to_string().as_bytes()).await
    }
}

/// Gives the client time to close the connection, because a reset could overtake the last bytes.
async fn linger() -> Option<()> {
    executor::sleep(std::time::Duration::from_secs(1)).await;
    Some(())
}
