//! Parses the values that both the daemon and its tools take, in etcd's syntax.
use std::{borrow::Cow, collections::BTreeSet, path::Path};

use super::InitialMember;

/// Splits a URL such as `http://host:port`. Returns the part after the scheme, and whether the scheme asks for TLS, as
/// `https` does.
///
/// `unix://` and `unixs://` name a Unix socket. Its host is `localhost`, unless the name of its file has the form
/// `host:port`.
pub fn parse_url(url: &str) -> Option<(&str, bool)> {
    match url.split_once("://")? {
        (scheme @ ("http" | "https"), rest) => is_address(rest).then_some((rest, scheme == "https")),
        (scheme @ ("unix" | "unixs"), rest) if !rest.is_empty() && !rest.contains(char::is_control) => {
            Some((if is_address(rest) { rest } else { "localhost" }, scheme == "unixs"))
        }
        _ => None,
    }
}

fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_host = !host.is_empty()
        && !host.contains(|char: char| char == '/' || char.is_ascii_control())
        && (!host.contains(':') || host.starts_with('[') && host.ends_with(']'));
    is_host && port.parse::<u16>().is_ok()
}

/// Returns the `host:port` of a URL as sockets take it. A URL has `%25` in place of the `%` before an IPv6 zone (RFC
/// 6874).
pub fn unescape_zone(address: &str) -> Cow<'_, str> {
    match address.split_once('%').filter(|_| address.starts_with('[')) {
        Some((ip, rest)) if let Some(zone) = rest.strip_prefix("25").filter(|zone| !zone.starts_with(']')) => {
            format!("{ip}%{zone}").into()
        }
        _ => address.into(),
    }
}

/// Returns the name or IP address in `host:port`, without brackets and without a zone, which has no meaning to other
/// machines.
pub fn host_of(address: &str) -> &str {
    match address.strip_prefix('[') {
        Some(rest) => rest.split(['%', ']']).next().unwrap_or(rest),
        None => address.rsplit_once(':').map_or(address, |(host, _)| host),
    }
}

/// Returns `host:port` without its IPv6 zone, for use in an HTTP header, as Go's `removeZone` does.
pub fn without_zone(address: &str) -> Cow<'_, str> {
    match (address.find('%'), address.rfind(']')) {
        (Some(zone), Some(end)) if zone < end => [&address[..zone], &address[end..]].concat().into(),
        _ => address.into(),
    }
}

/// Returns the file of a URL such as `unix:///run/etcd.sock`.
pub fn socket_path(url: &str) -> Option<&Path> {
    url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://")).filter(|path| !path.is_empty()).map(Path::new)
}

/// Normalises a URL as etcd does: no spaces around it, and the scheme in lower case. A member's id depends on this
/// form.
pub fn normal_url(url: &str) -> String {
    let url = url.trim();
    url.split_once("://").map_or_else(|| url.to_owned(), |(scheme, rest)| format!("{}://{rest}", scheme.to_lowercase()))
}

/// Parses a number as Go's flags do: `0x1f` is hexadecimal, `017` and `0o17` are octal, `0b1` is binary, and `1_000` is
/// a thousand.
pub fn parse_integer(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).to_lowercase();
    let (digits, radix) = match unsigned.as_bytes() {
        [b'0', b'x', ..] => (&unsigned[2..], 16),
        [b'0', b'o', ..] => (&unsigned[2..], 8),
        [b'0', b'b', ..] => (&unsigned[2..], 2),
        [b'0', ..] => (&unsigned[..], 8),
        [b'1'..=b'9', ..] => (&unsigned[..], 10),
        _ => return None,
    };
    if digits.ends_with('_') || digits.contains("__") || digits.contains(['+', '-']) {
        return None;
    }
    let number = i128::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    Some(if text.starts_with('-') { -number } else { number })
}

/// Parses a boolean as Go writes it.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => Some(true),
        "false" | "0" | "f" | "F" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a duration as Go writes it, such as `90s`, `1.5h` or `1h30m0s`, into milliseconds. Rounds up, because for
/// some flags 0 means "off" or "the default".
pub fn parse_duration(text: &str) -> Option<u64> {
    let mut text = text.strip_prefix('+').unwrap_or(text);
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut nanos = 0.0;
    if text == "0" {
        return Some(0);
    }
    loop {
        let (number, rest) = text.split_at(text.find(|c: char| !is_number(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_number).unwrap_or(rest.len()));
        let factor = match unit {
            "ns" => 1.0,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3_600e9,
            _ => return None,
        };
        nanos += number.parse::<f64>().ok()? * factor;
        if nanos > i64::MAX as f64 {
            return None;
        }
        if rest.is_empty() {
            return Some((nanos / 1e6).ceil() as u64);
        }
        text = rest;
    }
}

/// Reads the value of `--initial-cluster`.
pub fn parse_initial_cluster(text: &str) -> Result<Vec<InitialMember>, String> {
    let mut members: Vec<InitialMember> = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let parsed = part.split_once('=').map(|(name, url)| (name, normal_url(url)));
        let (name, url) = parsed
            .filter(|(_, url)| parse_url(url).is_some())
            .ok_or_else(|| format!("--initial-cluster: {part:?} does not have the form name=http://host:port"))?;
        match members.iter_mut().find(|member| member.name == name) {
            Some(member) => member.peer_urls.push(url),
            None => members.push(InitialMember { name: name.to_owned(), peer_urls: vec![url] }),
        }
    }
    if members.is_empty() {
        return Err("--initial-cluster is empty; list the members as name=http://host:port, or leave it out".into());
    }
    members.iter_mut().for_each(|member| member.peer_urls.sort());
    let urls: Vec<_> = members.iter().flat_map(|member| &member.peer_urls).collect();
    let distinct: BTreeSet<_> = urls.iter().collect();
    if distinct.len() < urls.len() {
        return Err(format!("--initial-cluster={text} has one URL twice; each URL belongs to one member"));
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_in_go() {
        for (text, number) in
            [("0", 0), ("+10", 10), ("010", 8), ("0o10", 8), ("-0X1f", -31), ("0b11", 3), ("1_000", 1_000)]
        {
            assert_eq!(parse_integer(text), Some(number), "{text}");
        }
        for text in ["", "08", "0x", "_1", "1_", "1__0", "--1", "0x-1", "1.0", "1e3", " 1", "é"] {
            assert_eq!(parse_integer(text), None, "{text}");
        }
    }

    #[test]
    fn a_zone_is_for_the_socket_alone() {
        for (written, for_socket, host, header) in [
            ("[fe80::1%25eth0]:1", "[fe80::1%eth0]:1", "fe80::1", "[fe80::1]:1"),
            ("[fe80::1%2525]:1", "[fe80::1%25]:1", "fe80::1", "[fe80::1]:1"),
            ("[fe80::1%25]:1", "[fe80::1%25]:1", "fe80::1", "[fe80::1]:1"),
            ("[fe80::1%7]:1", "[fe80::1%7]:1", "fe80::1", "[fe80::1]:1"),
            ("[::1]:1", "[::1]:1", "::1", "[::1]:1"),
            ("a%25b:1", "a%25b:1", "a%25b", "a%25b:1"),
            ("a.test", "a.test", "a.test", "a.test"),
        ] {
            assert_eq!(unescape_zone(written), for_socket);
            assert_eq!(host_of(written), host);
            assert_eq!(without_zone(written), header);
        }
    }

    /// Members put a peer's address into an HTTP header.
    #[test]
    fn each_accepted_address_is_a_valid_header() {
        for char in (0..=u8::MAX).map(char::from) {
            let url = format!("http://a{char}b:2380");
            assert!(parse_url(&url).is_none_or(|(address, _)| http::HeaderValue::from_str(address).is_ok()), "{url:?}");
        }
        assert_eq!(parse_url("https://a-b:2380"), Some(("a-b:2380", true)));
        assert_eq!(parse_url("unixs://a-b:0"), Some(("a-b:0", true)));
        assert_eq!(parse_url("unix:///run/a b"), Some(("localhost", false)));
    }
}
