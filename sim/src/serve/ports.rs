//! The real ports: one for each machine of the cluster, and one for the control of faults. They belong to a thread of
//! their own.
use std::{
    convert::Infallible,
    io::{self, Read},
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use bytes::Bytes;
use detcd_engine::report::program;
use detcd_history::NodeNumber;
use http::{Method, Request as HttpRequest, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{copy_bidirectional, duplex},
    net::{TcpListener as AsyncListener, TcpStream},
    signal::unix::{SignalKind, signal},
    sync::{mpsc::UnboundedSender, oneshot},
};

use super::{Answer, Command, Request};

/// The size of the buffer between a real connection and its simulated counterpart, in each direction.
const BUFFER_BYTES: usize = 64 << 10;
const BODY_BYTES_MAX: usize = 64 << 10;
/// The exit code after an interrupt. As in a shell, it is 128 plus the number of SIGINT.
const EXIT_INTERRUPTED: i32 = 130;
const ROUTES: &str = "POST /faults, GET /faults, DELETE /faults/ID, GET /report";

type Requests = UnboundedSender<Request>;

/// The listening sockets, which are bound but not served yet.
pub struct Ports {
    members: Vec<TcpListener>,
    control: TcpListener,
}

impl Ports {
    /// Opens a port for each machine and one more for control. The ports are numbered consecutively from `first`,
    /// unless its port is 0.
    pub fn open(first: SocketAddr, machines: usize) -> Result<Ports, String> {
        let open = |number: usize| {
            let port = match first.port() {
                0 => 0,
                port => port.checked_add(number as u16).ok_or_else(|| {
                    format!("--listen {first}: {} ports from this one on are needed; choose a lower one", machines + 1)
                })?,
            };
            let address = SocketAddr::new(first.ip(), port);
            let opened =
                TcpListener::bind(address).and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
            opened.map_err(|error| {
                let all = if port == first.port() { String::new() } else { format!(" (one of {} ports)", machines + 1) };
                format!("--listen {first}: cannot listen on {address}{all}: {error}; choose another port, or 0 for a free one")
            })
        };
        let mut members = (0..machines).map(open).collect::<Result<Vec<_>, _>>()?;
        let control = open(machines)?;
        members.shrink_to_fit();
        Ok(Ports { members, control })
    }

    /// Returns the URL of each machine.
    pub fn client_urls(&self) -> Vec<String> {
        self.members.iter().map(url).collect()
    }

    pub fn control_url(&self) -> String {
        url(&self.control)
    }

    /// Calls `announce` as soon as the cluster is ready, and then accepts clients until the process ends.
    pub fn serve(
        self,
        requests: Requests,
        serves: oneshot::Receiver<()>,
        ends_with_stdin: bool,
        announce: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("ports".into()).spawn(move || {
            runtime.block_on(async move {
                tokio::spawn(stop_on_signals(requests.clone()));
                if serves.await.is_err() {
                    return; // The simulation has ended, and the main thread says why.
                }
                announce();
                if ends_with_stdin {
                    let requests = requests.clone();
                    std::thread::spawn(move || stop_after_stdin(&requests));
                }
                if let Err(error) = self.accept_all(requests).await {
                    eprintln!("{}: cannot serve: {error}", program::name());
                }
            });
        })?;
        Ok(())
    }

    async fn accept_all(self, requests: Requests) -> io::Result<()> {
        for (member, number) in self.members.into_iter().zip(1..) {
            let (listener, requests) = (AsyncListener::from_std(member)?, requests.clone());
            tokio::spawn(accept(listener, move |socket| forward(socket, NodeNumber(number), requests.clone())));
        }
        accept(AsyncListener::from_std(self.control)?, move |socket| control(socket, requests.clone())).await;
        Ok(())
    }
}

fn url(listener: &TcpListener) -> String {
    format!("http://{}", listener.local_addr().expect("the port is open"))
}

/// Starts a task for each connection.
async fn accept<F: Future<Output = ()> + Send + 'static>(listener: AsyncListener, serve: impl Fn(TcpStream) -> F) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(tokio::spawn(serve(socket))),
            // The process may have too many open files, so wait until some are closed.
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Carries the bytes between a client and the simulation. If the simulated connection breaks, the client gets a reset.
async fn forward(mut socket: TcpStream, node: NodeNumber, requests: Requests) {
    let _ = socket.set_nodelay(true); // If this fails, the connection is only slower.
    let ((mut stream, simulated), (broken, is_broken)) = (duplex(BUFFER_BYTES), oneshot::channel());
    if requests.send(Request::Connect { node, stream: simulated, broken }).is_err() {
        return;
    }
    let breaks = async {
        if is_broken.await.is_err() {
            std::future::pending::<()>().await; // The connection has ended normally.
        }
    };
    tokio::select! {
        biased;
        () = breaks => drop(socket.set_zero_linger()),
        _ = copy_bidirectional(&mut socket, &mut stream) => {}
    }
}

async fn control(socket: TcpStream, requests: Requests) {
    let service = service_fn(move |request| {
        let requests = requests.clone();
        async move { Ok::<_, Infallible>(response(answer(request, &requests).await)) }
    });
    let _ = http1::Builder::new().serve_connection(TokioIo::new(socket), service).await; // The client may have gone.
}

async fn answer(request: HttpRequest<Incoming>, requests: &Requests) -> Answer {
    let (parts, body) = request.into_parts();
    let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
        return Answer::error(400, format!("the body did not arrive, or has more than {BODY_BYTES_MAX} bytes"));
    };
    let command = match command(&parts.method, parts.uri.path(), &body.to_bytes()) {
        Ok(command) => command,
        Err(answer) => return answer,
    };
    let (answer, answered) = oneshot::channel();
    // If the send fails, `answer` is dropped, and the next line returns an error.
    let _ = requests.send(Request::Control { command, answer });
    answered.await.unwrap_or_else(|_| Answer::error(503, "the cluster is stopping"))
}

fn command(method: &Method, path: &str, body: &[u8]) -> Result<Command, Answer> {
    match (method, path) {
        (&Method::POST, "/faults") => Ok(Command::Inject(body.to_vec())),
        (&Method::GET, "/faults") => Ok(Command::List),
        (&Method::GET, "/report") => Ok(Command::Report),
        (&Method::DELETE, path) if path.starts_with("/faults/") => Ok(Command::End(decode(&path["/faults/".len()..]))),
        (_, "/faults" | "/report") => Err(Answer::error(405, format!("{method} {path}: expected one of {ROUTES}"))),
        _ => Err(Answer::error(404, format!("{method} {path}: expected one of {ROUTES}"))),
    }
}

/// Decodes percent escapes such as `%20`.
fn decode(path: &str) -> String {
    let (mut bytes, mut left) = (Vec::new(), path.as_bytes());
    while let Some((&first, rest)) = left.split_first() {
        let digits = rest.get(..2).filter(|_| first == b'%').and_then(|digits| std::str::from_utf8(digits).ok());
        let encoded = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        bytes.push(encoded.unwrap_or(first));
        left = if encoded.is_some() { &rest[2..] } else { rest };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn response(Answer { status, body }: Answer) -> Response<Full<Bytes>> {
    let response = Response::builder().status(status).header("content-type", "application/json");
    response.body(Full::from(format!("{body}\n"))).expect("the header is valid")
}

/// Handles SIGTERM and SIGINT. The first signal stops the cluster, and the second one ends the process.
async fn stop_on_signals(requests: Requests) {
    let [Ok(mut terminate), Ok(mut interrupt)] = [SignalKind::terminate(), SignalKind::interrupt()].map(signal) else {
        return; // Without handlers, a signal ends the process at once.
    };
    for _ in 0..2 {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        if requests.send(Request::Stop).is_err() {
            break;
        }
    }
    std::process::exit(EXIT_INTERRUPTED);
}

fn stop_after_stdin(requests: &Requests) {
    let mut buffer = [0; 1 << 10];
    while std::io::stdin().read(&mut buffer).is_ok_and(|count| count > 0) {}
    let _ = requests.send(Request::Stop); // The cluster may have stopped already.
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_is_in_use_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = taken.local_addr().expect("it is open");
        let error = Ports::open(address, 3).map(|_| ()).unwrap_err();
        assert!(error.starts_with(&format!("--listen {address}: cannot listen on {address}: ")), "{error}");
        let error = Ports::open("127.0.0.1:65535".parse().expect("an address"), 3).map(|_| ()).unwrap_err();
        assert!(error.contains("4 ports") || error.contains("cannot listen"), "{error}");
    }

    #[test]
    fn a_wrong_request_is_told_which_there_are() {
        let status = |method: &Method, path| command(method, path, b"").map_err(|answer| answer.status);
        assert_eq!(status(&Method::GET, "/fault"), Err(404));
        assert_eq!(status(&Method::PUT, "/faults"), Err(405));
        assert_eq!(status(&Method::DELETE, "/faults/kill/2"), Ok(Command::End("kill/2".into())));
        assert_eq!(status(&Method::DELETE, "/faults/a%20b%2/1"), Ok(Command::End("a b%2/1".into())));
    }
}
