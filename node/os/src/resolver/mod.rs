//! Asks the system's resolver for the records that `getaddrinfo` does not give.
//!
//! It follows `resolv.conf(5)`: the servers, the search list, retries, and TCP for a long answer.
//!
//! Uses no other part of this crate.
use std::{
    ffi::{CString, c_char, c_int},
    io,
    net::IpAddr,
};

use simple_dns::{Packet, TYPE, rdata::RData};
use tokio::task::spawn_blocking;

/// The values of `h_errno` in `netdb.h`.
const HOST_NOT_FOUND: c_int = 1;
const TRY_AGAIN: c_int = 2;
const NO_DATA: c_int = 4;

unsafe extern "C" {
    /// Sends a query through the system's resolver. It is defined in `search.c`.
    fn detcd_search(name: *const c_char, kind: c_int, answer: *mut u8, room: c_int, error: *mut c_int) -> c_int;
}

/// Looks up the SRV records of `name`. Returns their priorities and `host:port` targets, sorted by priority and then by
/// target. A record with the target `.` names no host (RFC 2782), and is left out.
pub async fn services(name: &str) -> io::Result<Vec<(u16, String)>> {
    let mut found = records(name, TYPE::SRV, |record| match record {
        RData::SRV(service) if service.target.get_labels().is_empty() => None,
        RData::SRV(service) => Some((service.priority, format!("{}:{}", service.target, service.port))),
        _ => None,
    })
    .await?;
    found.sort();
    Ok(found)
}

/// Returns the names in all PTR records of an address. `getnameinfo` gives only the first.
pub(crate) async fn names_of(address: IpAddr) -> io::Result<Vec<String>> {
    records(&reverse_name(address), TYPE::PTR, |record| match record {
        RData::PTR(name) => Some(name.to_string()),
        _ => None,
    })
    .await
}

/// Returns the DNS name for a reverse (PTR) lookup of `address` (RFC 1035, 3.5; RFC 3596, 2.5).
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(ip) => ip.octets().iter().fold("in-addr.arpa.".into(), |rest, byte| format!("{byte}.{rest}")),
        IpAddr::V6(ip) => {
            let digits = format!("{:032x}", ip.to_bits());
            digits.chars().fold("ip6.arpa.".into(), |rest, digit| format!("{digit}.{rest}"))
        }
    }
}

/// Looks up the DNS records of this kind for `name`, and fails if there are none. `read` converts a record. It returns
/// `None` for records of other kinds, such as aliases that the answer also contains.
async fn records<T>(name: &str, kind: TYPE, read: fn(RData) -> Option<T>) -> io::Result<Vec<T>> {
    let name = CString::new(name)?;
    let answer = spawn_blocking(move || search(name, kind)).await??;
    let answer = Packet::parse(&answer)
        .map_err(|error| io::Error::other(format!("the answer of the name server cannot be read: {error}")))?;
    let found = Vec::from_iter(answer.answers.into_iter().filter_map(|record| read(record.rdata)));
    if found.is_empty() { Err(failure(NO_DATA)) } else { Ok(found) }
}

/// Blocks until a name server has answered, or all attempts have failed.
fn search(name: CString, kind: TYPE) -> io::Result<Vec<u8>> {
    const ROOM: u16 = u16::MAX;
    let mut answer = vec![0; ROOM.into()];
    let mut error = 0;
    // SAFETY: the name ends with a zero, `answer` is writable for the length that is passed, and so is `error`.
    let length =
        unsafe { detcd_search(name.as_ptr(), u16::from(kind).into(), answer.as_mut_ptr(), ROOM.into(), &mut error) };
    answer.truncate(usize::try_from(length).map_err(|_| failure(error))?);
    Ok(answer)
}

fn failure(code: c_int) -> io::Error {
    io::Error::other(match code {
        HOST_NOT_FOUND | NO_DATA => "no such host",
        TRY_AGAIN => "the name servers of /etc/resolv.conf do not answer, or have failed",
        _ => "the name is not valid, or the name server has refused it",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_written_backwards() {
        let name = |address: &str| reverse_name(address.parse().unwrap());
        assert_eq!(name("10.2.0.52"), "52.0.2.10.in-addr.arpa.");
        assert_eq!(
            name("4321:0:1:2:3:4:567:89ab"),
            "b.a.9.8.7.6.5.0.4.0.0.0.3.0.0.0.2.0.0.0.1.0.0.0.0.0.0.0.1.2.3.4.ip6.arpa."
        );
    }
}
