//! `--discovery-srv`: finds members in SRV records of the DNS. etcd does this in `client/pkg/srv/srv.go`.
use detcd_os::resolver;

/// The advice that is shown to the user if no SRV record is found.
pub const ADVICE: &str = "--discovery-srv needs a domain with such SRV records";

/// An SRV record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    /// The record's priority. The lowest is tried first.
    pub priority: u16,
    /// The URL, with the scheme that the record's name stands for.
    pub url: String,
}

/// Looks up the SRV records of `_NAME-ssl-SUFFIX._tcp.DOMAIN`, as etcd's `srv.GetClient` does. If `allows_http` is set,
/// the records of the same name without `-ssl` follow them in the result.
pub async fn services(name: &str, suffix: &str, domain: &str, allows_http: bool) -> Result<Vec<Service>, String> {
    let dash = if suffix.is_empty() { "" } else { "-" };
    let mut services = Vec::new();
    let mut failures = Vec::new();
    for (scheme, ssl) in [("https", "-ssl"), ("http", "")] {
        if scheme == "https" || allows_http {
            let name = format!("_{name}{ssl}{dash}{suffix}._tcp.{domain}");
            let service = |(priority, address)| Service { priority, url: format!("{scheme}://{address}") };
            match resolver::services(&name).await {
                Ok(records) => services.extend(records.into_iter().map(service)),
                Err(why) => failures.push(format!("lookup {name}: {why}")),
            }
        }
    }
    if services.is_empty() { Err(format!("dns lookup errors: {}", failures.join(" and "))) } else { Ok(services) }
}
