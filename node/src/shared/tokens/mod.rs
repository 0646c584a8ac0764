//! Tokens: a member issues one at a log-in, and the client sends it with each call.
pub mod jwt;
pub mod simple;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use detcd_core::types::Index;
use sha2::{Digest, Sha256};

use self::simple::SimpleTokens;
use crate::config::{AuthConfig, Tokens};

/// Issues and recognises the tokens of one member.
pub struct Issuer {
    pub config: AuthConfig,
    pub simple: SimpleTokens,
    /// See [`Host::secret`](crate::runtime::host::Host::secret).
    secret: [u8; 32],
    /// The number of calls of [`Issuer::random`] so far.
    drawn: AtomicU64,
}

impl Issuer {
    /// Creates an issuer. `committed` is the commit index at the member's start.
    pub fn new(config: AuthConfig, secret: [u8; 32], committed: Index) -> Issuer {
        let ttl = match config.tokens {
            Tokens::Simple { ttl } => Some(ttl),
            Tokens::Signed { .. } | Tokens::Never => None,
        };
        Issuer { config, simple: SimpleTokens::new(ttl, committed), secret, drawn: AtomicU64::new(0) }
    }

    /// Unpredictable bytes, for tokens and for the salt of passwords.
    pub fn random(&self) -> [u8; 32] {
        let number = self.drawn.fetch_add(1, Relaxed);
        Sha256::new().chain_update(self.secret).chain_update(number.to_le_bytes()).finalize().into()
    }
}
