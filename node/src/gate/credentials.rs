//! Finds out who is calling.
use std::sync::Arc;

use detcd_core::{
    error::RequestError,
    state_machine::{auth::Auth, command::Caller},
    types::Index,
};
use http::{HeaderMap, HeaderName, HeaderValue, header::AUTHORIZATION};
use parking_lot::Mutex;

use super::Gate;
use crate::{
    config::{JwtKey, Tokens},
    shared::tokens::{jwt, jwt::Claims, simple},
};

const TOKEN: HeaderName = HeaderName::from_static("token");
/// The header that marks a call forwarded by a JSON gateway. The certificate of such a call is the gateway's and not
/// the client's, so it is ignored.
const FROM_GATEWAY: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The credentials that a client presents with a call. They are checked each time that the call does something.
#[derive(Clone, Default)]
pub struct Credentials {
    pub token: Option<HeaderValue>,
    /// The common name in the client's verified certificate. It is used only if the call has no token.
    pub certificate_name: Option<Arc<str>>,
}

/// A cache of the last JWT that was verified on a connection, because verifying it for each call would take longer than
/// the call.
#[derive(Default)]
pub struct LastSigned(Mutex<Option<(String, Claims)>>);

impl Credentials {
    pub fn new(headers: &HeaderMap, certificate_name: Option<&Arc<str>>) -> Credentials {
        Credentials {
            token: headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION)).cloned(),
            certificate_name: certificate_name.filter(|_| !headers.contains_key(FROM_GATEWAY)).cloned(),
        }
    }

    /// Returns the token without a `Bearer ` prefix. It is empty if the header is not valid UTF-8.
    fn token(&self) -> Option<&str> {
        let text = str::from_utf8(self.token.as_ref()?.as_bytes()).unwrap_or_default();
        Some(text.strip_prefix("Bearer ").unwrap_or(text))
    }
}

impl Gate {
    pub(super) fn identify(&self, auth: &Auth, who: &Credentials) -> Result<Caller, RequestError> {
        if !auth.is_enabled() {
            return Ok(Caller::default());
        }
        let present = |user: &str| Caller { user: user.to_owned(), auth_revision: auth.revision() };
        let Some(token) = who.token() else {
            return Ok(who.certificate_name.as_deref().map(present).unwrap_or_default());
        };
        let issuer = &self.handle.issuer;
        let caller = match &issuer.config.tokens {
            Tokens::Simple { .. } => {
                let login = issuer.simple.find(token, self.clock.now());
                let login = login.filter(|login| auth.accepts_login(&login.user, login.auth_revision));
                login.map(|login| present(&login.user))
            }
            Tokens::Signed { key, .. } => self.caller_of_signed(&**key, token),
            Tokens::Never => None,
        };
        caller.ok_or(RequestError::InvalidToken)
    }

    fn caller_of_signed(&self, key: &dyn JwtKey, token: &str) -> Option<Caller> {
        let mut last = self.last_signed.0.lock();
        if last.as_ref().is_none_or(|(last, _)| last != token) {
            *last = Some((token.to_owned(), jwt::verify(key, token)?));
        }
        last.as_ref()?.1.caller_at(self.clock.wall())
    }

    /// Returns whether the client has a simple token whose log-in entry comes after the index `applied`, so that this
    /// member may not know the token yet.
    pub(super) fn is_ahead(&self, who: &Credentials, applied: Index) -> bool {
        let is_simple = matches!(self.handle.issuer.config.tokens, Tokens::Simple { .. });
        is_simple && who.token().and_then(simple::parse).is_some_and(|(_, index)| index > applied)
    }
}
