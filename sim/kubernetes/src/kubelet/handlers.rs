//! Carries out the action of a probe or of a lifecycle hook: a command, an HTTP request, a connection or a gRPC call.
use std::{error::Error, net::Ipv4Addr, time::Duration};

use bytes::Bytes;
use detcd_guest::{Child, Exit};
use detcd_world::{
    executor,
    net::{ProcessNet, SimStream},
};
use futures::future::{Either, select};
use http::{Request, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use prost::Message;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use super::{config::expand, runtime::Started};
use crate::{
    json::{items, seconds, text},
    tls,
};

/// The interval at which the kubelet looks after a process that it has started in a container.
pub const LOOK: Duration = Duration::from_millis(10);
const OUTPUT_CHARS_MAX: usize = 200;
/// A `HealthCheckResponse` with the status `SERVING`, after the head of a gRPC message.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 8, 1];

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// A running container, at which actions are aimed.
pub struct Handlers {
    pub spec: Value,
    pub started: Started,
    pub address: Ipv4Addr,
    pub net: ProcessNet,
}

/// Kills a process when its caller gives up on it.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.signal(libc::SIGKILL);
    }
}

#[derive(Clone)]
struct Spawner;

impl<F: Future + 'static> hyper::rt::Executor<F> for Spawner {
    fn execute(&self, future: F) {
        executor::spawn(future);
    }
}

impl Handlers {
    /// Carries out the action, if there is one. The error says why it has failed.
    pub async fn run(&self, handler: &Value) -> Result<(), String> {
        let outcome = match handler {
            _ if let Some(action) = handler.get("exec") => {
                self.exec(action, handler.get("periodSeconds").is_some()).await
            }
            _ if let Some(action) = handler.get("httpGet") => self.get(action).await,
            _ if let Some(action) = handler.get("tcpSocket") => self.connect(action).await.map(drop),
            _ if let Some(action) = handler.get("grpc") => self.check_health(action).await,
            _ => {
                executor::sleep(seconds(&handler["sleep"]["seconds"]).unwrap_or_default()).await;
                Ok(())
            }
        };
        outcome.map_err(|error| error.to_string())
    }

    /// Only a probe expands variables, and only those with a literal value (`ExpandContainerCommandOnlyStatic`).
    async fn exec(&self, action: &Value, is_probe: bool) -> Outcome {
        let env =
            items(&self.spec["env"]).iter().map(|it| (text(&it["name"]).into(), text(&it["value"]).into())).collect();
        let word = |word| if is_probe { expand(text(word), &env) } else { text(word).to_owned() };
        let command = Vec::from_iter(items(&action["command"]).iter().map(word));
        let process = KillOnDrop((self.started.exec)(&command).ok_or("the container has ended")?);
        process.0.close_input();
        loop {
            match process.0.ending().transpose()? {
                None => executor::sleep(LOOK).await,
                Some(Exit::Code(0)) => return Ok(()),
                Some(exit) => {
                    let output = Vec::from_iter(process.0.take_output().into_iter().flat_map(|(_, bytes)| bytes));
                    let output: String =
                        String::from_utf8_lossy(&output).trim().chars().take(OUTPUT_CHARS_MAX).collect();
                    return Err(format!("{} ends with {exit}, and prints {output:?}", command[0]).into());
                }
            }
        }
    }

    fn port(&self, action: &Value) -> Outcome<u16> {
        let port = &action["port"];
        let named = items(&self.spec["ports"]).iter().find(|it| it["name"] == *port).map(|it| &it["containerPort"]);
        Ok(named.unwrap_or(port).as_u64().ok_or(format!("the container has no port {port}"))?.try_into()?)
    }

    async fn connect(&self, action: &Value) -> Outcome<SimStream> {
        Ok(self.net.connect_to((self.address.into(), self.port(action)?)).await?)
    }

    async fn get(&self, action: &Value) -> Outcome {
        let mut request = Request::get(format!("/{}", text(&action["path"]).trim_start_matches('/')));
        for header in items(&action["httpHeaders"]) {
            request = request.header(text(&header["name"]), text(&header["value"]));
        }
        let mut request = request.body(Full::default())?;
        let host = format!("{}:{}", self.address, self.port(action)?);
        let defaults = [("host", &*host), ("user-agent", "kube-probe/1"), ("accept", "*/*"), ("connection", "close")];
        for (name, value) in defaults {
            request.headers_mut().entry(name).or_insert(value.parse()?);
        }
        let stream = self.connect(action).await?;
        match action["scheme"] == "HTTPS" {
            true => {
                get(TlsConnector::from(tls::PROBER.clone()).connect(self.address.into(), stream).await?, request).await
            }
            false => get(stream, request).await,
        }
    }

    /// Calls `grpc.health.v1.Health/Check`, whose request has one string.
    async fn check_health(&self, action: &Value) -> Outcome {
        let (mut sender, connection) = http2::handshake(Spawner, TokioIo::new(self.connect(action).await?)).await?;
        executor::spawn(connection);
        let message = text(&action["service"]).to_owned().encode_to_vec();
        let body = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
        let request = Request::post(format!("http://{}/grpc.health.v1.Health/Check", self.address));
        let request = request.header(header::CONTENT_TYPE, "application/grpc").header(header::TE, "trailers");
        let answer = sender.send_request(request.body(Full::new(body))?).await?.collect().await?.to_bytes();
        if answer[..] == SERVING { Ok(()) } else { Err("the service is not serving".into()) }
    }
}

async fn get(stream: impl AsyncRead + AsyncWrite + Unpin, request: Request<Full<Bytes>>) -> Outcome {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = Box::pin(async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let _ = response.collect().await; // The body is read only to spare the server a reset.
        Ok::<_, hyper::Error>(status)
    });
    let status = match select(exchange, connection).await {
        Either::Left((status, _)) => status?,
        Either::Right((_, exchange)) => exchange.await?,
    };
    if (200..400).contains(&status.as_u16()) { Ok(()) } else { Err(format!("the status is {status}").into()) }
}
