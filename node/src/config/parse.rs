//! Reads the values that the daemon and its tools both take, as etcd writes them.
use std::collections::BTreeSet;

use super::InitialMember;

/// `http://host:port` without its scheme, and whether the scheme, then `https`, asks for TLS.
pub fn parse_url(url: &str) -> Option<(&str, bool)> {
    let (rest, tls) = match url.split_once("://")? {
        ("http", rest) => (rest, false),
        ("https", rest) => (rest, true),
        _ => return None,
    };
    let (host, port) = rest.rsplit_once(':')?;
    let is_host = !host.is_empty()
        && !host.contains(|char: char| char == '/' || char.is_ascii_control())
        && (!host.contains(':') || host.starts_with('[') && host.ends_with(']'));
    (is_host && port.parse::<u16>().is_ok()).then_some((rest, tls))
}

/// Parses a truth value as Go writes it.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => Some(true),
        "false" | "0" | "f" | "F" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a duration as Go writes it, such as `90s`, `1.5h` or `1h30m0s`, into milliseconds. Rounds up, because for some flags 0 means
/// "off" or "the default".
pub fn parse_duration(mut text: &str) -> Option<u64> {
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
            "us" | "µs" => 1e3,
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
    for part in text.split(',') {
        let parsed = part.trim().split_once('=').filter(|(_, url)| parse_url(url).is_some());
        let (name, url) = parsed
            .ok_or_else(|| format!("--initial-cluster: {part:?} does not have the form name=http://host:port"))?;
        match members.iter_mut().find(|member| member.name == name) {
            Some(member) => member.peer_urls.push(url.to_owned()),
            None => members.push(InitialMember { name: name.to_owned(), peer_urls: vec![url.to_owned()] }),
        }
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

    /// Members put the address of a peer into a header.
    #[test]
    fn each_accepted_address_is_a_valid_header() {
        for char in (0..=u8::MAX).map(char::from) {
            let url = format!("http://a{char}b:2380");
            assert!(parse_url(&url).is_none_or(|(address, _)| http::HeaderValue::from_str(address).is_ok()), "{url:?}");
        }
        assert_eq!(parse_url("https://a-b:2380"), Some(("a-b:2380", true)));
    }
}
