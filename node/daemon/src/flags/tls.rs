//! Parses the flags about TLS, and checks that they fit together.
use detcd_node::config::{Config, parse_url, socket_path};
use detcd_os::tls::{IdentityFiles, ListenerFlags, NamedFile, Protocol, RestrictionFlags, SelfSigned, TlsFlags};

use super::{Result, Values};

/// The names of the TLS flags for either the client listeners or the peer listeners.
struct Names {
    kind: &'static str,
    /// The flags that set the listen URLs to which these TLS settings apply.
    listen: &'static [&'static str],
    cert: &'static str,
    key: &'static str,
    trusted_ca: &'static str,
    cert_auth: &'static str,
    /// The `(certificate, key)` flags for outgoing connections to peers. `None` for clients, because a member never
    /// connects to them.
    connecting: Option<(&'static str, &'static str)>,
    crl: &'static str,
    allowed_common_names: &'static str,
    allowed_hosts: &'static str,
    auto: &'static str,
}

/// The longest validity of a self-signed certificate, in years. A larger `--self-signed-cert-validity` is capped at
/// this.
const YEARS_MAX: u64 = 100;
const METRICS: &str = "listen-metrics-urls";
const CLIENT: Names = Names {
    kind: "client",
    listen: &["listen-client-urls", "listen-client-http-urls", METRICS],
    cert: "cert-file",
    key: "key-file",
    trusted_ca: "trusted-ca-file",
    cert_auth: "client-cert-auth",
    connecting: None,
    crl: "client-crl-file",
    allowed_common_names: "client-cert-allowed-cn",
    allowed_hosts: "client-cert-allowed-hostname",
    auto: "auto-tls",
};
const PEER: Names = Names {
    kind: "peer",
    listen: &["listen-peer-urls"],
    cert: "peer-cert-file",
    key: "peer-key-file",
    trusted_ca: "peer-trusted-ca-file",
    cert_auth: "peer-client-cert-auth",
    connecting: Some(("peer-client-cert-file", "peer-client-key-file")),
    crl: "peer-crl-file",
    allowed_common_names: "peer-cert-allowed-cn",
    allowed_hosts: "peer-cert-allowed-hostname",
    auto: "peer-auto-tls",
};

fn is_https(url: &str) -> bool {
    parse_url(url).is_some_and(|(_, tls)| tls)
}

/// Fails if this member would be unable to verify the TLS certificate of one of the initial members.
pub fn check_peers(config: &Config, flags: &TlsFlags) -> Result<()> {
    let others = config.initial_cluster.iter().filter(|member| member.name != config.name);
    match others.flat_map(|member| &member.peer_urls).find(|url| is_https(url)) {
        Some(url) if flags.peer.trusted_ca.is_none() && flags.peer.self_signed.is_none() => Err(format!(
            "--initial-cluster: the peer {url} can be verified only with --peer-trusted-ca-file, the file of the CA that signed its certificate"
        )),
        _ => Ok(()),
    }
}

impl Values {
    pub fn tls(&mut self, config: &Config) -> Result<TlsFlags> {
        Ok(TlsFlags {
            client: self.side(&CLIENT, config)?,
            peer: self.side(&PEER, config)?,
            skip_address_check: self.switch("peer-skip-client-san-verification")?,
            protocol: self.protocol()?,
        })
    }

    fn protocol(&mut self) -> Result<Protocol> {
        let [min, max, suites] = ["tls-min-version", "tls-max-version", "cipher-suites"].map(|name| self.text(name));
        let parsed = Protocol::parse(&min, &max, &suites);
        let flags = "--tls-min-version, --tls-max-version and --cipher-suites";
        let (protocol, left_out) = parsed.map_err(|error| format!("{flags}: {error}"))?;
        for suite in left_out {
            let shown = self.shown("cipher-suites");
            self.warnings.push(format!("{shown}: {suite} is left out, because it is weak and not supported"));
        }
        Ok(protocol)
    }

    fn side(&mut self, names: &Names, config: &Config) -> Result<ListenerFlags> {
        let identity = self.identity(names.cert, names.key)?;
        let mut urls = Vec::new();
        for flag in names.listen {
            urls.extend(self.urls(flag)?.into_iter().map(|url| (*flag, url)));
        }
        let listens = urls.iter().any(|(_, url)| is_https(url));
        let is_auto = self.switch(names.auto)?;
        if is_auto && identity.is_some() {
            let (auto, cert) = (self.shown(names.auto), names.cert);
            self.warnings.push(format!("{auto} is ignored, because --{cert} is given"));
        }
        let self_signed = (is_auto && listens && identity.is_none()).then(|| self.self_signed(names, &urls, config));
        let self_signed = self_signed.transpose()?;
        let connecting = names.connecting.map(|(cert, key)| self.identity(cert, key)).transpose()?.flatten();
        let mut side = ListenerFlags {
            listens,
            identity,
            self_signed,
            trusted_ca: self.file(names.trusted_ca),
            connecting_identity: connecting,
            restrictions: self.restrictions(names)?,
        };
        let mut cert_auth = self.switch(names.cert_auth)?;
        if side.self_signed.is_some() && (cert_auth || side.trusted_ca.is_some()) {
            let (auto, flags) = (self.shown(names.auto), format!("--{} and --{}", names.trusted_ca, names.cert_auth));
            // With a self-signed certificate, the flags for a trusted CA and for certificate authentication cannot
            // work. For peers they are ignored, as in etcd. For clients they are an error, because ignoring them would
            // admit every caller.
            if names.kind == CLIENT.kind {
                return Err(format!("{auto} does not go together with {flags}; give the member a certificate instead"));
            }
            self.warnings.push(format!("{flags} are ignored, because of {auto}"));
            (side.trusted_ca, cert_auth) = (None, false);
        }
        if let Some((flag, url)) = urls.iter().find(|(_, url)| is_https(url))
            && side.identity.is_none()
            && side.self_signed.is_none()
        {
            let Names { cert, key, .. } = names;
            return Err(format!("{}: {url} needs --{cert} and --{key} for TLS", self.shown(flag)));
        }
        if cert_auth && side.listens && side.trusted_ca.is_none() {
            return Err(format!(
                "{} needs --{}, the file of your own CA; etcd would trust the system's CAs, from which \
                 anyone can get a certificate",
                self.shown(names.cert_auth),
                names.trusted_ca
            ));
        }
        let (kind, flag) = (names.kind, self.shown(names.cert_auth));
        for (_, url) in urls.iter().filter(|(flag, url)| *flag != METRICS && !is_https(url)) {
            if side.identity.is_some() {
                self.warnings.push(format!(
                    "The scheme of {kind} url {url} is HTTP while key/cert files are presented. Ignored key/cert files."
                ));
            }
            if cert_auth {
                self.warnings.push(format!(
                    "The scheme of {kind} url {url} is HTTP while client cert auth ({flag}) is enabled. Ignored client \
                     cert auth for this url."
                ));
            }
        }
        if kind == PEER.kind {
            self.warn_of_open_peer_urls(&urls, side.trusted_ca.is_some());
        }
        Ok(side)
    }

    fn warn_of_open_peer_urls(&mut self, urls: &[(&str, String)], has_trusted_ca: bool) {
        for (_, url) in urls.iter().filter(|(_, url)| !(is_loopback(url) || is_https(url) && has_trusted_ca)) {
            self.warnings.push(format!(
                "any program that reaches {url} can read and change all data, whatever users and roles allow; use https:// and \
                 --peer-trusted-ca-file, or a firewall"
            ));
        }
    }

    fn self_signed(&self, names: &Names, urls: &[(&str, String)], config: &Config) -> Result<SelfSigned> {
        Ok(SelfSigned {
            flag: self.shown(names.auto),
            dir: config.data_dir.join("fixtures").join(names.kind),
            hosts: urls.iter().filter_map(|(_, url)| host_of(url)).map(str::to_owned).collect(),
            years: self.number("self-signed-cert-validity", u64::from(!self.is_file), u64::MAX)?.clamp(1, YEARS_MAX)
                as u32,
        })
    }

    fn identity(&self, cert: &str, key: &str) -> Result<Option<IdentityFiles>> {
        match (self.file(cert), self.file(key)) {
            (Some(cert), Some(key)) => Ok(Some(IdentityFiles { cert, key })),
            (None, None) => Ok(None),
            (Some(cert), None) => Err(format!("{} needs --{key}, the key of the certificate", cert.flag)),
            (None, Some(key)) => Err(format!("{} needs --{cert}, the certificate of the key", key.flag)),
        }
    }

    /// Reads the flags for the revocation list and the allowed certificate names. These flags require a trusted CA,
    /// because otherwise the other side need not present a certificate at all.
    fn restrictions(&self, names: &Names) -> Result<RestrictionFlags> {
        let (common_names, hosts) = (self.list(names.allowed_common_names), self.list(names.allowed_hosts));
        if !common_names.is_empty() && !hosts.is_empty() {
            let [common_names, hosts] = [names.allowed_common_names, names.allowed_hosts].map(|name| self.shown(name));
            return Err(format!("{common_names} and {hosts} do not go together; use one of them"));
        }
        let given = [names.crl, names.allowed_common_names, names.allowed_hosts]
            .into_iter()
            .find(|name| !self.text(name).is_empty());
        match given {
            Some(name) if self.text(names.trusted_ca).is_empty() => Err(format!(
                "{} needs --{}, because without it no {} needs a certificate",
                self.shown(name),
                names.trusted_ca,
                names.kind
            )),
            Some(name) if self.switch(names.auto)? && self.text(names.cert).is_empty() => Err(format!(
                "{} does not go together with {}; give the member a certificate instead",
                self.shown(name),
                self.shown(names.auto)
            )),
            _ => Ok(RestrictionFlags { common_names, hosts, revoked: self.file(names.crl) }),
        }
    }

    fn file(&self, name: &str) -> Option<NamedFile> {
        let path = self.text(name);
        (!path.is_empty()).then(|| NamedFile { flag: self.shown(name), path: path.into() })
    }
}

fn host_of(url: &str) -> Option<&str> {
    let (address, _) = parse_url(url)?;
    Some(detcd_node::config::host_of(address))
}

fn is_loopback(url: &str) -> bool {
    socket_path(url).is_some()
        || host_of(url)
            .is_some_and(|host| host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback()))
}
