//! The flags about tokens and passwords.
use std::{collections::BTreeMap, time::Duration};

use detcd_core::limits::{BCRYPT_COST, TOKEN_TTL_MS};
use detcd_node::config::{AuthConfig, Tokens, parse_duration};

use super::{Result, values::Values};
use crate::jwt_key;

const TOKEN_TTL: Duration = Duration::from_millis(TOKEN_TTL_MS);
const JWT_OPTIONS: [&str; 4] = ["sign-method", "priv-key", "pub-key", "ttl"];

impl Values {
    pub fn auth(&mut self) -> Result<AuthConfig> {
        let tokens = self.tokens().map_err(|error| format!("{}: {error}", self.shown("auth-token")))?;
        let shown = self.shown("auth-token-ttl");
        let seconds = self.number("auth-token-ttl", 0, u64::MAX);
        let seconds =
            seconds.map_err(|_| format!("{shown}={:?} is not a number of seconds", self.text("auth-token-ttl")))?;
        let ttl = Duration::from_secs(seconds);
        let tokens = match tokens {
            Tokens::Simple { .. } if seconds > 0 => Tokens::Simple { ttl },
            Tokens::Signed { .. } if ttl != TOKEN_TTL => {
                self.warnings.push(format!("{shown} is only for simple tokens; use ttl= in --auth-token"));
                tokens
            }
            _ => tokens,
        };
        let trusts_certificates = self.switch("client-cert-auth")?;
        Ok(AuthConfig { tokens, bcrypt_cost: self.bcrypt_cost()?, trusts_certificates })
    }

    /// Returns the value of `--bcrypt-cost`. As in etcd, a cost outside bcrypt's range is replaced by the default.
    fn bcrypt_cost(&mut self) -> Result<u32> {
        match self.number("bcrypt-cost", 0, u64::MAX)? {
            cost @ 4..=31 => Ok(cost as u32),
            cost => {
                let flag = self.shown("bcrypt-cost");
                self.warnings.push(format!("{flag}={cost} is not between 4 and 31; using {BCRYPT_COST}"));
                Ok(BCRYPT_COST)
            }
        }
    }

    /// Parses the value of `--auth-token`, such as `jwt,priv-key=key.pem,sign-method=RS256`.
    fn tokens(&mut self) -> Result<Tokens> {
        let text = self.text("auth-token");
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options = BTreeMap::new();
        for part in parts {
            let (name, value) =
                part.split_once('=').ok_or_else(|| format!("{part:?} does not have the form name=value"))?;
            if options.insert(name, value).is_some() {
                return Err(format!("{name} is given twice"));
            }
            if kind != "jwt" || !JWT_OPTIONS.contains(&name) {
                self.warnings.push(format!("{}: the option {name:?} is unknown and ignored", self.shown("auth-token")));
            }
        }
        let option = |name| options.get(name).copied().filter(|value| !value.is_empty());
        match kind {
            "simple" => Ok(Tokens::Simple { ttl: TOKEN_TTL }),
            "" => Ok(Tokens::Never),
            "jwt" => {
                let parse = |ttl| {
                    let ms = parse_duration(ttl).filter(|ms| *ms >= 1_000);
                    ms.ok_or_else(|| format!("ttl={ttl} is not a duration of a second or more, such as 10m"))
                };
                let ttl = option("ttl").map(parse).transpose()?.map_or(TOKEN_TTL, Duration::from_millis);
                let method = option("sign-method").unwrap_or_default();
                Ok(Tokens::Signed { key: jwt_key::load(method, option("priv-key"), option("pub-key"))?, ttl })
            }
            _ => Err(format!("{kind:?} is neither simple nor jwt")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::KeyPair;

    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn odd_numbers_are_replaced_as_in_etcd() {
        let flags = parse(&["--bcrypt-cost=3", "--auth-token-ttl=0"], &[]).unwrap();
        assert!(matches!(
            flags.config.auth,
            AuthConfig { tokens: Tokens::Simple { ttl: TOKEN_TTL }, bcrypt_cost: 10, .. }
        ));
        assert_eq!(flags.warnings, ["--bcrypt-cost=3 is not between 4 and 31; using 10"]);
        let auth = parse(&["--bcrypt-cost=4"], &[("ETCD_AUTH_TOKEN_TTL", "7")]).unwrap().config.auth;
        assert!(
            matches!(auth, AuthConfig { tokens: Tokens::Simple { ttl }, bcrypt_cost: 4, .. } if ttl.as_secs() == 7)
        );
    }

    #[test]
    fn wrong_options_of_tokens_are_explained() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
        fs::write(dir.path().join("private"), one.serialize_pem()).unwrap();
        fs::write(dir.path().join("public"), other.public_key_pem()).unwrap();
        let cases = [
            ("oauth", "\"oauth\" is neither simple nor jwt"),
            ("jwt,ttl", "\"ttl\" does not have the form name=value"),
            ("jwt,ttl=1m,ttl=2m", "ttl is given twice"),
            ("jwt,ttl=5", "ttl=5 is not a duration"),
            ("jwt,ttl=0s", "a second or more"),
            ("jwt,sign-method=HS256,priv-key=DIR/public", "anybody could sign"),
            ("jwt,sign-method=none", "is none of RS256, "),
            ("jwt,sign-method=ES256", "ES256 needs priv-key"),
            ("jwt,sign-method=HS256,pub-key=DIR/public", "HS256 needs priv-key"),
            ("jwt,sign-method=ES256,priv-key=DIR/missing", "cannot read priv-key="),
            ("jwt,sign-method=ES256,priv-key=DIR/public", "public has no key for ES256"),
            ("jwt,sign-method=ES384,priv-key=DIR/private", "ES384 P-384"),
            ("jwt,sign-method=RS256,pub-key=DIR/public", "RSA key of 2048"),
            ("jwt,sign-method=ES256,priv-key=DIR/private,pub-key=DIR/public", "does not belong to priv-key"),
        ];
        for (options, expected) in cases {
            let options = options.replace("DIR", dir.path().to_str().unwrap());
            let error = parse(&["--auth-token", &options], &[]).unwrap_err();
            assert!(error.starts_with("--auth-token: ") && error.contains(expected), "{options}: {error}");
        }
    }
}
