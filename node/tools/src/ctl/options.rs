//! The global flags, which all commands share. They say where the cluster is and how to connect to it. etcd reads them
//! in `etcdctl/ctlv3/command/global.go`.
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use detcd_os::tls::{
    IdentityFiles, NamedFile,
    client::{ClientFlags, Connector},
};

use super::password;
use crate::{
    command::{Args, Flag, Kind, flag, number, switch, text},
    error::{BAD_ARGUMENTS, Error, NO_CONNECTION, Result, warn},
    output::WRITE_OUT,
};

/// A duration so long that it serves as "no timeout".
pub const FOREVER: Duration = Duration::from_secs(30 * 365 * 86_400);
const REQUEST_BYTES_DEFAULT: usize = 2 << 20;

pub const FLAGS: &[Flag] = &[
    flag(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "client URLs of members, separated by commas; the first that responds is used",
    ),
    WRITE_OUT,
    switch("hex", "print keys, values and ids in hexadecimal"),
    text("cacert", "", "file with the CAs that have issued the members' certificates"),
    text("cert", "", "file with the certificate of this client"),
    text("key", "", "file with the private key of --cert"),
    text("user", "", "NAME:PASSWORD, or NAME to be asked for the password"),
    text("password", "", "the password, if --user has none"),
    text("auth-jwt-token", "", "a token in place of --user"),
    flag("command-timeout", Kind::Duration, "5s", "timeout for a request, including the time to connect"),
    flag("dial-timeout", Kind::Duration, "2s", "timeout for one attempt to connect, and for logging in"),
    flag("keepalive-time", Kind::Duration, "2s", "idle time after which a member is pinged; values below 10s mean 10s"),
    flag("keepalive-timeout", Kind::Duration, "6s", "timeout for the response to a keepalive ping"),
    number("max-request-bytes", "0", "size of the largest request; 0 is 2 MiB"),
    number("max-recv-bytes", "0", "size of the largest answer; 0 is 2 GiB"),
    flag(
        "insecure-transport",
        Kind::Switch,
        "true",
        "set to false to use TLS even without https:// URLs or certificates",
    ),
    switch("insecure-skip-tls-verify", "do not verify the members' certificates; only for tests"),
    text("discovery-srv", "", "domain whose SRV records name the endpoints").letter(b'd'),
    text("discovery-srv-name", "", "suffix of the service name in the SRV records of --discovery-srv"),
    flag(
        "insecure-discovery",
        Kind::Switch,
        "true",
        "set to false to use only https endpoints with a certificate for the domain",
    ),
    switch("debug", "report connections and calls on standard error"),
];

#[derive(Debug, Clone)]
pub struct Options {
    /// The endpoints as the user wrote them.
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub command_timeout: Duration,
    pub ping_after: Duration,
    pub ping_timeout: Duration,
    pub request_bytes_max: usize,
    pub answer_bytes_max: usize,
    pub tls: Arc<Tls>,
    /// The host name that a server's certificate must have. `None` means the endpoint's own host name.
    pub server_name: Option<String>,
    pub login: Login,
    pub is_debugging: bool,
}

#[derive(Debug, Clone)]
pub enum Login {
    None,
    Password { user: String, password: String },
    Token(String),
}

#[derive(Debug)]
pub struct Tls {
    /// Whether TLS is used for an endpoint that has no scheme.
    pub is_default: bool,
    flags: ClientFlags,
    connector: OnceLock<std::result::Result<Connector, String>>,
}

impl Options {
    pub fn new(args: &Args) -> Result<Options> {
        let token = args.text("auth-jwt-token");
        let login = match Login::new(args, "", "Password: ")? {
            login if token.is_empty() => login,
            Login::None => Login::Token(token),
            _ => return Err(Error::bad_arguments("--auth-jwt-token and --user cannot be set at the same time")),
        };
        let endpoints = args.list("endpoints");
        if endpoints.is_empty() {
            let error = Error::new(NO_CONNECTION, "at least one Endpoint is required in client config");
            return Err(error.advise("--endpoints is empty"));
        }
        let tls = Tls::new(args, "", args.switch("insecure-skip-tls-verify"))?;
        Ok(Options::with(args, endpoints, tls, login))
    }

    /// The options for the cluster to which `make-mirror` writes.
    pub fn of_destination(args: &Args, endpoint: String) -> Result<Options> {
        let login = Login::new(args, "dest-", "Destination Password: ")?;
        Ok(Options::with(args, vec![endpoint], Tls::new(args, "dest-", false)?, login))
    }

    fn with(args: &Args, endpoints: Vec<String>, tls: Tls, login: Login) -> Options {
        let bytes =
            |name, default| usize::try_from(args.number(name)).ok().filter(|bytes| *bytes > 0).unwrap_or(default);
        let time = |name| Some(args.duration(name)).filter(|time| !time.is_zero()).unwrap_or(FOREVER).min(FOREVER);
        Options {
            endpoints,
            dial_timeout: time("dial-timeout"),
            command_timeout: args.duration("command-timeout").min(FOREVER),
            // Wait at least 10 seconds between pings, because members close the connections of clients that ping more
            // often.
            ping_after: time("keepalive-time").max(Duration::from_secs(10)),
            ping_timeout: time("keepalive-timeout"),
            request_bytes_max: bytes("max-request-bytes", REQUEST_BYTES_DEFAULT),
            answer_bytes_max: bytes("max-recv-bytes", i32::MAX as usize),
            tls: Arc::new(tls),
            server_name: None,
            login,
            is_debugging: args.switch("debug"),
        }
    }

    /// Returns a copy of the options that has `endpoint` as its only endpoint.
    pub fn only(&self, endpoint: &str) -> Options {
        Options { endpoints: vec![endpoint.to_owned()], ..self.clone() }
    }
}

impl Login {
    /// Reads the flags `user` and `password`, with `prefix` (such as `dest-`) prepended to their names. If a user is
    /// given without a password, asks for the password with `prompt`.
    fn new(args: &Args, prefix: &str, prompt: &str) -> Result<Login> {
        let user = args.text(&format!("{prefix}user"));
        let password = args.text(&format!("{prefix}password"));
        let (user, password) = match user.split_once(':') {
            _ if user.is_empty() || !password.is_empty() => (user, password),
            Some((user, password)) => (user.to_owned(), password.to_owned()),
            None => (user, password::ask(prompt)?),
        };
        if !user.is_empty() && password.is_empty() {
            warn(format_args!("{}: the password of {user} is empty, so there is no log-in", args.program));
        }
        Ok(if user.is_empty() || password.is_empty() { Login::None } else { Login::Password { user, password } })
    }
}

impl Tls {
    /// Reads the TLS flags, with `prefix` (such as `dest-`) prepended to their names.
    fn new(args: &Args, prefix: &str, skips_verification: bool) -> Result<Tls> {
        let file = |name: &str| {
            let name = format!("{prefix}{name}");
            match args.file(&name) {
                None if args.is_given(&name) => {
                    Err(Error::bad_arguments(format!("empty string is passed to --{name} option")))
                }
                path => Ok(path.map(|path| NamedFile { flag: format!("--{name}"), path })),
            }
        };
        let identity = match (file("cert")?, file("key")?) {
            (Some(cert), Some(key)) => Some(IdentityFiles { cert, key }),
            (None, None) => None,
            _ => return Err(Error::bad_arguments(format!("--{prefix}cert and --{prefix}key must both be present"))),
        };
        let flags = ClientFlags { identity, trusted_ca: file("cacert")?, skips_verification };
        let has_files = flags.identity.is_some() || flags.trusted_ca.is_some();
        let is_default = has_files || skips_verification || !args.switch(&format!("{prefix}insecure-transport"));
        let tls = Tls { is_default, flags, connector: OnceLock::new() };
        if has_files {
            let unusable = |text: &String| Error::new(BAD_ARGUMENTS, text).advise("the files for TLS cannot be used");
            tls.connector().map_err(unusable)?;
        }
        Ok(tls)
    }

    /// The TLS connector. It is loaded on first use, so that the machine's CAs are read only if they are needed.
    pub fn connector(&self) -> std::result::Result<&Connector, &String> {
        self.connector.get_or_init(|| Connector::load(&self.flags)).as_ref()
    }
}
