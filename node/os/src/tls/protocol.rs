//! The flags `--tls-min-version`, `--tls-max-version` and `--cipher-suites`.
use rustls::{
    CipherSuite, ProtocolVersion, SupportedCipherSuite, SupportedProtocolVersion,
    crypto::CryptoProvider,
    version::{TLS12, TLS13},
};

use super::Result;

/// The cipher suites that Go supports, but that detcd leaves out because they are weak.
const WEAK: [&str; 17] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_FALLBACK_SCSV",
];

/// The TLS versions and cipher suites that a member accepts. An empty list allows all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Protocol {
    pub versions: Vec<ProtocolVersion>,
    /// The allowed cipher suites for TLS 1.2. As in Go, the TLS 1.3 suites are not configurable.
    pub suites: Vec<CipherSuite>,
}

impl Protocol {
    /// Parses the values of `--tls-min-version`, `--tls-max-version` and `--cipher-suites`. Also returns the names of
    /// any requested suites that detcd omits as weak.
    pub fn parse(min: &str, max: &str, suites: &str) -> Result<(Protocol, Vec<String>)> {
        let version = |text: &str, default| match text {
            "" => Ok(default),
            "TLS1.2" => Ok(ProtocolVersion::TLSv1_2),
            "TLS1.3" => Ok(ProtocolVersion::TLSv1_3),
            other => Err(format!("{other:?} is neither TLS1.2 nor TLS1.3")),
        };
        let (min, max) = (version(min, ProtocolVersion::TLSv1_2)?, version(max, ProtocolVersion::TLSv1_3)?);
        let both = [ProtocolVersion::TLSv1_2, ProtocolVersion::TLSv1_3];
        let versions: Vec<_> = both.into_iter().filter(|version| *version == min || *version == max).collect();
        if min == ProtocolVersion::TLSv1_3 && max == ProtocolVersion::TLSv1_2 {
            return Err("the least version is above the greatest".to_owned());
        }
        let (mut chosen, mut left_out) = (Vec::new(), Vec::new());
        for name in suites.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            // Ignore the suffix `_SHA256`, because Go's older names for two of the suites lack it.
            let is_named = |suite: &&SupportedCipherSuite| {
                go_name(suite).trim_end_matches("_SHA256") == name.trim_end_matches("_SHA256")
            };
            match rustls::crypto::aws_lc_rs::ALL_CIPHER_SUITES.iter().find(is_named) {
                Some(SupportedCipherSuite::Tls12(suite)) => chosen.push(suite.common.suite),
                Some(SupportedCipherSuite::Tls13(_)) => {}
                None if WEAK.contains(&name) => left_out.push(name.to_owned()),
                None => return Err(format!("unexpected TLS cipher suite {name:?}")),
            }
        }
        if chosen.is_empty() && !left_out.is_empty() {
            return Err(format!("none of these cipher suites is supported: {}", left_out.join(", ")));
        }
        Ok((Protocol { versions, suites: chosen }, left_out))
    }

    pub fn provider(&self) -> CryptoProvider {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        if !self.suites.is_empty() {
            provider.cipher_suites.retain(|suite| suite.tls13().is_some() || self.suites.contains(&suite.suite()));
        }
        provider
    }

    pub fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let is_chosen =
            |version: &&SupportedProtocolVersion| self.versions.is_empty() || self.versions.contains(&version.version);
        [&TLS12, &TLS13].into_iter().filter(is_chosen).collect()
    }
}

/// Go's name of a suite.
fn go_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_have_the_names_of_go() {
        let suites = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,\
                      TLS_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_CBC_SHA";
        let (protocol, left_out) = Protocol::parse("TLS1.2", "", suites).unwrap();
        assert_eq!(left_out, ["TLS_RSA_WITH_AES_128_CBC_SHA"]);
        assert_eq!(protocol.suites.len(), 2);
        let names: Vec<_> = protocol.provider().cipher_suites.iter().map(go_name).collect();
        assert_eq!(names.iter().filter(|name| name.starts_with("TLS_ECDHE")).count(), 2, "{names:?}");
        assert!(names.iter().any(|name| name == "TLS_AES_256_GCM_SHA384"), "{names:?}");
        assert!(Protocol::parse("TLS1.2", "", "TLS_RSA_WITH_RC4_128_SHA").unwrap_err().contains("none of these"));
        assert!(Protocol::parse("TLS1.2", "", "TLS_AES").unwrap_err().contains("unexpected TLS cipher suite"));
    }

    #[test]
    fn versions_are_a_range() {
        let versions = |min, max| Protocol::parse(min, max, "").map(|(protocol, _)| protocol.versions().len());
        assert_eq!(versions("", ""), Ok(2));
        assert_eq!(versions("TLS1.2", "TLS1.2"), Ok(1));
        assert_eq!(versions("TLS1.3", ""), Ok(1));
        assert!(versions("TLS1.3", "TLS1.2").is_err() && versions("TLS1.1", "").is_err());
        assert_eq!(Protocol::default().versions().len(), 2);
    }
}
