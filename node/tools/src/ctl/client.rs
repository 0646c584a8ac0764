//! Calls a cluster: finds a member that answers, logs in, and retries what is safe to retry until the timeout. etcd's
//! client does this in `client/v3/retry_interceptor.go`.
//!
//! A request that is not safe to retry (`calls.rs`) is sent again only if a member has refused it.
use std::{
    cell::{Cell, RefCell},
    io::ErrorKind,
    time::Duration,
};

use bytes::Bytes;
use detcd_node::{
    net::happy_eyeballs::first_answer, proto::etcdserverpb::AuthenticateRequest, runtime::host::BoxFuture,
};
use futures::{
    StreamExt,
    channel::mpsc::{UnboundedSender, unbounded},
};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Request, Status, Streaming, metadata::AsciiMetadataValue};

use super::{
    calls::{Call, Retry},
    connection::{Connection, NO_ENDPOINT, Place},
    options::{Login, Options},
    status::{self, MAY_HAVE_HAPPENED, TIMED_OUT},
};
use crate::{
    command::Args,
    dns,
    error::{Error, NO_CONNECTION, Result, describe, warn},
    output::Printer,
};

/// The maximum number of attempts for one call, as in etcd.
const ATTEMPTS_MAX: usize = 100;
pub const PAUSE: Duration = Duration::from_millis(25);
/// The longest pause between two attempts to connect. The pause doubles until it reaches this value.
const PAUSE_MAX: Duration = Duration::from_millis(500);

pub struct Client {
    pub options: Options,
    connection: RefCell<Option<Connection>>,
    /// The index of the endpoint that the client is connected to. Without a connection, the endpoint to try first.
    current: Cell<usize>,
    /// The reason for the last failure at each endpoint, if there was one.
    failures: Mutex<Vec<Option<String>>>,
    token: RefCell<Option<AsciiMetadataValue>>,
}

/// The parameters for starting a gRPC call: its method, its first request and its retry policy.
pub struct Opening {
    pub path: &'static str,
    pub message: Bytes,
    pub retry: Retry,
    /// Whether more requests may follow.
    pub stays_open: bool,
    /// Whether the member should fail the call if it has no leader.
    pub needs_leader: bool,
}

/// A gRPC call whose first response has arrived, with the channels for further requests and responses.
pub struct Opened {
    pub first: Bytes,
    pub rest: Streaming<Bytes>,
    pub requests: UnboundedSender<Bytes>,
}

impl Opening {
    pub fn new(path: &'static str, message: &impl Message, retry: Retry) -> Opening {
        Opening { path, message: message.encode_to_vec().into(), retry, stays_open: false, needs_leader: false }
    }
}

/// The options from the flags. With `--discovery-srv`, the endpoints come from DNS.
pub async fn discover(args: &Args) -> Result<Options> {
    let mut options = Options::new(args)?;
    let domain = args.text("discovery-srv");
    if !domain.is_empty() {
        let is_insecure = args.switch("insecure-discovery");
        let services = dns::services("etcd-client", &args.text("discovery-srv-name"), &domain, is_insecure).await;
        let services = services.map_err(|text| Error::failed(text).advise(dns::ADVICE))?;
        options.endpoints = services.into_iter().map(|service| service.url).collect();
        options.server_name = Some(domain).filter(|_| !is_insecure);
    }
    if options.endpoints.iter().all(|endpoint| Place::new(endpoint, false).lacks_port()) {
        let error = Error::failed(format!("address {}: missing port in address", options.endpoints[0]));
        return Err(error.advise(format!("--endpoints: {NO_ENDPOINT}")));
    }
    Ok(options)
}

/// Creates the client and the printer from the flags. Most commands call this first.
pub async fn connect(args: &Args) -> Result<(Client, Printer)> {
    let printer = Printer::new(args)?;
    Ok((Client::new(discover(args).await?).await?, printer))
}

pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(|error| Error::failed(format!("the answer is not one of etcd's API: {error}")))
}

impl Client {
    /// Creates a client. It connects right away only if there is a password to log in with.
    pub async fn new(options: Options) -> Result<Client> {
        let failures = Mutex::new(vec![None; options.endpoints.len()]);
        let client = Client { options, failures, connection: None.into(), current: 0.into(), token: None.into() };
        let logged_in = client.log_in(Instant::now() + client.options.dial_timeout).await;
        logged_in.map_err(|error| error.with_code(NO_CONNECTION))?;
        Ok(client)
    }

    pub async fn log_in(&self, deadline: Instant) -> Result<()> {
        let token = match &self.options.login {
            Login::None => return Ok(()),
            Login::Token(token) => token.clone(),
            Login::Password { user, password } => {
                self.token.take();
                let request = AuthenticateRequest { name: user.clone(), password: password.clone() };
                match Box::pin(self.call_until(&request, deadline)).await {
                    Err(error) if error.text == status::AUTH_IS_OFF => return Ok(()),
                    answer => answer?.token,
                }
            }
        };
        let token = token.trim().parse().map_err(|_| Error::failed("the token has characters that no token has"))?;
        self.token.replace(Some(token));
        Ok(())
    }

    /// Returns the deadline for a call that begins now: the current time plus the command timeout.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.options.command_timeout
    }

    pub async fn call<C: Call>(&self, request: &C) -> Result<C::Response> {
        self.call_until(request, self.deadline()).await
    }

    pub async fn call_until<C: Call>(&self, request: &C, deadline: Instant) -> Result<C::Response> {
        decode(self.exchange(&Opening::new(C::PATH, request, C::RETRY), deadline).await?)
    }

    /// Makes a call and returns the bytes of all its response messages, concatenated. Protobuf decodes the
    /// concatenation as a single message that has the content of all of them.
    pub async fn exchange(&self, opening: &Opening, deadline: Instant) -> Result<Bytes> {
        let Opened { first, mut rest, .. } = self.open(opening, deadline).await?;
        let mut later = Vec::new();
        loop {
            let next = timeout_at(deadline, rest.message()).await.map_err(|_| self.timed_out(opening, true))?;
            match next.map_err(|status| failure(opening, &status))? {
                Some(message) => later.push(self.within_limit(message)?),
                None if later.is_empty() => return Ok(first),
                None => return Ok([vec![first], later].concat().concat().into()),
            }
        }
    }

    /// Starts a call and waits for its first response, retrying where that is safe.
    pub async fn open(&self, opening: &Opening, deadline: Instant) -> Result<Opened> {
        let bytes = opening.message.len();
        let limit = self.options.request_bytes_max;
        if bytes > limit {
            let status =
                Status::resource_exhausted(format!("trying to send message larger than max ({bytes} vs. {limit})"));
            return Err(status::error(&status).advise("--max-request-bytes limits a request, here and on the members"));
        }
        let may_log_in =
            matches!(self.options.login, Login::Password { .. }) && opening.path != AuthenticateRequest::PATH;
        let endpoints = self.options.endpoints.len();
        for attempt in 1.. {
            // In the first pass over the endpoints, ask each member to refuse the call at once if it has no leader. If
            // all of them refuse, later attempts send the call without this condition.
            let prefers_leader = endpoints > 1 && attempt <= endpoints;
            let connection =
                timeout_at(deadline, self.connection()).await.map_err(|_| self.timed_out(opening, false))?;
            let answer = timeout_at(deadline, self.attempt(&connection, opening, prefers_leader)).await;
            let status = match answer.map_err(|_| self.timed_out(opening, true))? {
                Ok(opened) => return Ok(Opened { first: self.within_limit(opened.first)?, ..opened }),
                Err(status) => status,
            };
            self.debug(format_args!("{}: {status}", opening.path));
            let is_for_another = endpoints > 1
                && [status::LEARNER, status::NOT_FOR_CLIENTS].contains(&status.message())
                || prefers_leader && status.message() == status::NO_LEADER;
            let is_worth_repeating = is_for_another || status::is_passing(&status) && opening.retry == Retry::Repeat;
            if attempt < ATTEMPTS_MAX && may_log_in && status::wants_token(status.message()) {
                self.log_in(deadline).await?;
            } else if attempt < ATTEMPTS_MAX && status.message() == status::USERS_CHANGED {
                // Retry without logging in, because a user who is authenticated by a certificate needs no new token.
                sleep(PAUSE).await;
            } else if attempt < ATTEMPTS_MAX && is_worth_repeating {
                self.leave(status.message());
                sleep(PAUSE).await;
            } else {
                return Err(failure(opening, &status));
            }
        }
        unreachable!("the last attempt returns")
    }

    async fn attempt(
        &self,
        connection: &Connection,
        opening: &Opening,
        prefers_leader: bool,
    ) -> std::result::Result<Opened, Status> {
        self.debug(format_args!("{} at {}", opening.path, self.options.endpoints[self.current.get()]));
        let (requests, waiting) = unbounded();
        requests.unbounded_send(opening.message.clone()).expect("the receiver is here");
        if !opening.stays_open {
            requests.close_channel();
        }
        let mut request = Request::new(waiting.boxed());
        if let Some(token) = self.token.borrow().clone() {
            request.metadata_mut().insert("token", token);
        }
        if opening.needs_leader || prefers_leader {
            request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        }
        let mut rest = connection.call(opening.path, request).await?;
        let first = rest.message().await?.ok_or_else(|| Status::unavailable("the call has ended without an answer"))?;
        Ok(Opened { first, rest, requests })
    }

    fn within_limit(&self, message: Bytes) -> Result<Bytes> {
        let bytes = message.len();
        let limit = self.options.answer_bytes_max;
        if bytes > limit {
            let text = format!("grpc: received message larger than max ({bytes} vs. {limit})");
            return Err(
                status::error(&Status::resource_exhausted(text)).advise("raise --max-recv-bytes, or ask for less")
            );
        }
        Ok(message)
    }

    /// Returns the open connection, or opens one. It keeps trying until a member answers, because the members may still
    /// be starting.
    async fn connection(&self) -> Connection {
        let mut pause = PAUSE;
        loop {
            if let Some(connection) = self.connection.borrow().clone().filter(|connection| !connection.is_closed()) {
                return connection;
            }
            let count = self.options.endpoints.len();
            let attempts = (0..count).map(|step| self.dial((self.current.get() + step) % count)).collect();
            if let Some(Ok((number, connection))) = first_answer(attempts, |time| Box::pin(sleep(time))).await {
                self.current.set(number);
                self.connection.replace(Some(connection.clone()));
                return connection;
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    fn dial(&self, number: usize) -> BoxFuture<'_, std::result::Result<(usize, Connection), ()>> {
        let Client { options, failures, .. } = self;
        Box::pin(async move {
            let endpoint = &options.endpoints[number];
            let why = match timeout(options.dial_timeout, Connection::open(endpoint, options)).await {
                Ok(Ok(connection)) => return Ok((number, connection)),
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                    "connection refused, so no member runs there".to_owned()
                }
                Ok(Err(error)) => describe(&error),
                Err(_) => "no answer within --dial-timeout".to_owned(),
            };
            if options.is_debugging {
                warn(format_args!("debug: {endpoint}: {why}"));
            }
            failures.lock()[number] = Some(why);
            Err(())
        })
    }

    /// Drops the connection, so that the next call opens a new one.
    pub fn disconnect(&self) {
        self.connection.take();
    }

    /// Gives up on the current member, so that the next call tries another one first.
    pub fn leave(&self, why: &str) {
        self.failures.lock()[self.current.get()] = Some(why.to_owned());
        self.disconnect();
        self.current.set((self.current.get() + 1) % self.options.endpoints.len());
    }

    /// The error for a call that timed out. `is_sent` says whether a member has received the request.
    fn timed_out(&self, opening: &Opening, is_sent: bool) -> Error {
        let advice = if is_sent {
            let endpoint = &self.options.endpoints[self.current.get()];
            let limit = if opening.path == AuthenticateRequest::PATH { "--dial-timeout" } else { "--command-timeout" };
            let doubt = if opening.retry == Retry::Once { format!("; {MAY_HAVE_HAPPENED}") } else { String::new() };
            self.leave("no answer in time");
            format!("{endpoint} has not answered within {limit}; it may lack a quorum{doubt}")
        } else {
            let failures = self.failures.lock();
            let failures = self.options.endpoints.iter().zip(&*failures);
            let failures =
                failures.map(|(endpoint, why)| format!("{endpoint}: {}", why.as_deref().unwrap_or("no answer")));
            failures.collect::<Vec<_>>().join("; ")
        };
        Error::failed(TIMED_OUT).advise(advice)
    }

    fn debug(&self, text: std::fmt::Arguments<'_>) {
        if self.options.is_debugging {
            warn(format_args!("debug: {text}"));
        }
    }
}

fn failure(opening: &Opening, status: &Status) -> Error {
    match status::error(status) {
        error if status::is_broken(status) && opening.retry == Retry::Once => error.advise(MAY_HAVE_HAPPENED),
        error => error,
    }
}
