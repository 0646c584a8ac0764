//! JSON Web Tokens (RFC 7519) with etcd's claims (`server/auth/jwt.go`). Any member with the key recognises them, even
//! after a restart.
use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use detcd_core::state_machine::command::Caller;
use serde_json::{Value, json};

use crate::config::JwtKey;

/// The claims of a token with a valid signature.
#[derive(Debug, Clone, PartialEq)]
pub struct Claims {
    caller: Caller,
    /// The start of the token's validity, in seconds since the Unix epoch.
    not_before: f64,
    /// The end of the token's validity, in seconds since the Unix epoch.
    expiry: f64,
}

impl Claims {
    /// Returns the token's caller, or `None` if the token is not valid at `wall`, which is the time since the Unix
    /// epoch.
    pub fn caller_at(&self, wall: Duration) -> Option<Caller> {
        (self.not_before..self.expiry).contains(&wall.as_secs_f64()).then(|| self.caller.clone())
    }
}

/// Makes a signed token. Returns `None` if the key cannot sign.
pub fn sign(key: &dyn JwtKey, caller: &Caller, expiry: Duration) -> Option<String> {
    let header = json!({ "alg": key.algorithm(), "typ": "JWT" });
    let claims = json!({ "exp": expiry.as_secs(), "revision": caller.auth_revision, "username": caller.user });
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let signature = BASE64.encode(key.sign(signed.as_bytes())?);
    Some(format!("{signed}.{signature}"))
}

/// Verifies a token and returns its claims. The key decides the algorithm, never the token. Nothing is parsed until the
/// signature is known to be valid.
pub fn verify(key: &dyn JwtKey, token: &str) -> Option<Claims> {
    let (signed, signature) = token.rsplit_once('.')?;
    if !key.verify(signed.as_bytes(), &BASE64.decode(signature).ok()?) {
        return None;
    }
    let parse = |part| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
    let (header, claims) = signed.split_once('.')?;
    let claims = parse(claims).filter(|_| parse(header).is_some_and(|header| header["alg"] == key.algorithm()))?;
    let time = |name, absent| claims.get(name).map_or(Some(absent), Value::as_f64);
    let user = claims["username"].as_str()?.to_owned();
    let caller = Caller { user, auth_revision: claims["revision"].as_f64()? as u64 };
    Some(Claims { caller, not_before: time("nbf", 0.0)?, expiry: time("exp", f64::INFINITY)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test key whose signature is the message in reverse.
    #[derive(Debug)]
    struct Mirror;

    impl JwtKey for Mirror {
        fn algorithm(&self) -> &'static str {
            "HS256"
        }

        fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
            Some(message.iter().rev().copied().collect())
        }

        fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
            message.iter().rev().eq(signature)
        }
    }

    fn token(header: &str, claims: &str) -> String {
        let signed = [header, claims].map(|part| BASE64.encode(part)).join(".");
        format!("{signed}.{}", BASE64.encode(Mirror.sign(signed.as_bytes()).unwrap()))
    }

    #[test]
    fn a_token_names_its_caller_until_it_expires() {
        let caller = Caller { user: "änn \"x\"".into(), auth_revision: 7 };
        let claims = verify(&Mirror, &sign(&Mirror, &caller, Duration::from_secs(100)).unwrap()).unwrap();
        assert_eq!([99, 100].map(|second| claims.caller_at(Duration::from_secs(second))), [Some(caller), None]);
    }

    #[test]
    fn tokens_of_other_issuers_may_begin_later_and_never_expire() {
        let claims = verify(&Mirror, &token(r#"{"alg":"HS256"}"#, r#"{"username":"a","revision":2.0,"nbf":5}"#));
        let is_valid = |second| claims.as_ref().unwrap().caller_at(Duration::from_secs(second)).is_some();
        assert_eq!([4, 5, u64::from(u32::MAX)].map(is_valid), [false, true, true]);
    }

    #[test]
    fn wrong_tokens_are_refused() {
        let (header, claims) = (r#"{"alg":"HS256"}"#, r#"{"username":"a","revision":2}"#);
        let right = token(header, claims);
        let wrong = [
            token(r#"{"alg":"none"}"#, claims),
            token(header, r#"{"username":"a"}"#),
            token(header, r#"{"revision":2}"#),
            token(header, r#"{"username":"a","revision":2,"exp":"never"}"#),
            token(header, "[]"),
            format!("{}.", right.rsplit_once('.').unwrap().0),
            right.replacen('e', "f", 1),
            String::new(),
        ];
        assert!(verify(&Mirror, &right).is_some());
        for token in wrong {
            assert_eq!(verify(&Mirror, &token), None, "{token}");
        }
    }
}
