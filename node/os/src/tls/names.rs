//! Checks that a peer's certificate is for the address from which the peer connects. The rules are those of etcd's
//! `checkCertSAN` in `client/pkg/transport/listener_tls.go`:
//!
//! - A certificate without host names and IP addresses passes, regardless of its other names.
//! - A certificate with the peer's IP address passes.
//! - Otherwise one of its host names must belong to the address. Either the address resolves to that name, which may
//!   also match a wildcard, or the name resolves to the address.
//!
//! This check cannot work behind NAT. `--peer-skip-client-san-verification` turns it off.
use std::{ffi::CStr, io, net::IpAddr};

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::{net::lookup_host, task::spawn_blocking};
use webpki::EndEntityCert;

use super::policies;
use crate::resolver;

pub async fn check(certificate: &CertificateDer<'_>, from: IpAddr) -> io::Result<()> {
    let from = from.to_canonical();
    let readable = policies::readable(certificate);
    let certificate = match EndEntityCert::try_from(&readable) {
        Ok(certificate) => certificate,
        // A certificate of X.509 version 1 has no names at all.
        Err(webpki::Error::UnsupportedCertVersion) => return Ok(()),
        Err(error) => return Err(io::Error::other(error)),
    };
    let names: Vec<String> = certificate.valid_dns_names().map(str::to_owned).collect();
    match certificate.verify_is_valid_for_subject_name(&ServerName::from(from)) {
        Ok(()) => return Ok(()),
        Err(webpki::Error::CertNotValidForName(context)) if !context.presented.iter().any(|name| is_host(name)) => {
            return Ok(());
        }
        Err(_) => {}
    }
    if names.is_empty() {
        return Err(io::Error::other(format!("the certificate is not for the address {from}, but for others")));
    }
    if belongs_to(from, &names).await {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the address {from} does not belong to any host of the certificate: {}",
        names.join(", ")
    )))
}

/// Returns whether a name, as the verifier prints it, is a host name or an IP address, and not a URI or an e-mail
/// address.
fn is_host(name: &str) -> bool {
    name.starts_with("DnsName") || name.starts_with("IpAddress")
}

/// Returns whether one of the host names belongs to the address. A failed lookup counts as no.
async fn belongs_to(address: IpAddr, names: &[String]) -> bool {
    let first = spawn_blocking(move || name_of(address)).await.ok().and_then(Result::ok);
    if first.as_ref().is_some_and(|first| matches_any(first, names)) {
        return true;
    }
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        let mut addresses = lookup_host((name.as_str(), 0)).await.into_iter().flatten();
        if addresses.any(|resolved| resolved.ip().to_canonical() == address) {
            return true;
        }
    }
    // An address may have several names, and etcd's `isHostInDNS` tries them all.
    first.is_some() && resolver::names_of(address).await.unwrap_or_default().iter().any(|name| matches_any(name, names))
}

fn matches_any(resolved: &str, names: &[String]) -> bool {
    let resolved = resolved.strip_suffix('.').unwrap_or(resolved).to_ascii_lowercase();
    names.iter().any(|name| {
        let name = name.to_ascii_lowercase();
        match name.strip_prefix('*') {
            Some(ending) => resolved.len() > ending.len() && resolved.ends_with(ending),
            None => resolved == name,
        }
    })
}

/// Looks up the host name of an address with the system's resolver (see `getnameinfo(3)`). This blocks.
fn name_of(address: IpAddr) -> io::Result<String> {
    let mut name = [0; libc::NI_MAXHOST as usize];
    let look_up = |socket: *const libc::sockaddr, length: usize, name: &mut [libc::c_char]| {
        // SAFETY: `socket` points to `length` bytes of a socket address that the caller holds, and `name` is writable
        // for the length that is passed. The service name is not requested.
        unsafe {
            let (length, room) = (length as libc::socklen_t, name.len() as libc::socklen_t);
            libc::getnameinfo(socket, length, name.as_mut_ptr(), room, std::ptr::null_mut(), 0, libc::NI_NAMEREQD)
        }
    };
    let code = match address {
        IpAddr::V4(ip) => {
            // SAFETY: zeros are valid in all fields. macOS has more of them than Linux.
            let mut socket: libc::sockaddr_in = unsafe { std::mem::zeroed() };
            socket.sin_family = libc::AF_INET as libc::sa_family_t;
            socket.sin_addr.s_addr = u32::from_ne_bytes(ip.octets());
            look_up((&raw const socket).cast(), size_of_val(&socket), &mut name)
        }
        IpAddr::V6(ip) => {
            // SAFETY: zeros are valid in all fields.
            let mut socket: libc::sockaddr_in6 = unsafe { std::mem::zeroed() };
            socket.sin6_family = libc::AF_INET6 as libc::sa_family_t;
            socket.sin6_addr.s6_addr = ip.octets();
            look_up((&raw const socket).cast(), size_of_val(&socket), &mut name)
        }
    };
    if code != 0 {
        return Err(io::Error::other(format!("the resolver has no name for {address}")));
    }
    let bytes = name.map(|byte| byte as u8);
    let name = CStr::from_bytes_until_nul(&bytes).map_err(io::Error::other)?;
    Ok(name.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(names: &[&str]) -> CertificateDer<'static> {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        rcgen::generate_simple_self_signed(names).unwrap().cert.der().clone()
    }

    #[tokio::test]
    async fn a_certificate_must_be_for_the_address_of_the_peer() {
        #[track_caller]
        fn ok(result: io::Result<()>) {
            result.unwrap();
        }
        let from = |text: &str| text.parse::<IpAddr>().unwrap();
        ok(check(&certificate(&[]), from("10.0.0.9")).await);
        ok(check(&certificate(&["10.0.0.9", "elsewhere.invalid"]), from("10.0.0.9")).await);
        ok(check(&certificate(&["10.0.0.9"]), from("::ffff:10.0.0.9")).await);
        ok(check(&certificate(&["fd00::1"]), from("fd00::1")).await);
        ok(check(&certificate(&["10.0.0.8", "localhost"]), from("127.0.0.1")).await);
        let rejected = async |names: &[&str], address: &str, part: &str| {
            let error = check(&certificate(names), from(address)).await.unwrap_err().to_string();
            assert!(error.contains(address) && error.contains(part), "{error}");
        };
        let mut others = rcgen::CertificateParams::default();
        others.subject_alt_names = vec![
            rcgen::SanType::URI("spiffe://example.org/etcd/n1".try_into().unwrap()),
            rcgen::SanType::Rfc822Name("n1@example.org".try_into().unwrap()),
        ];
        let key = rcgen::KeyPair::generate().unwrap();
        ok(check(others.self_signed(&key).unwrap().der(), from("10.0.0.9")).await);
        others.subject_alt_names.push(rcgen::SanType::IpAddress(from("10.0.0.8")));
        assert!(check(others.self_signed(&key).unwrap().der(), from("10.0.0.9")).await.is_err());
        rejected(&["10.0.0.8"], "10.0.0.9", "but for others").await;
        rejected(&["localhost"], "127.9.9.9", "localhost").await;
        rejected(&["10.0.0.8", "*.elsewhere.invalid"], "127.0.0.1", "*.elsewhere.invalid").await;
    }

    #[test]
    fn host_names_match_exactly_or_by_wildcard() {
        let names = ["a.example", "*.b.example"].map(str::to_owned);
        for resolved in ["a.example", "A.Example.", "x.b.example", "x.y.b.example"] {
            assert!(matches_any(resolved, &names), "{resolved}");
        }
        for resolved in ["", "x.a.example", "b.example", ".b.example", "xb.example"] {
            assert!(!matches_any(resolved, &names), "{resolved}");
        }
    }

    #[test]
    fn the_resolver_names_this_machine() {
        assert!(name_of("127.0.0.1".parse().unwrap()).unwrap().contains("localhost"));
    }
}
