//! Simple tokens. Each consists of 16 random letters, a dot, and the log index of its log-in entry minus one.
//!
//! As in etcd's `server/auth/simple_token.go`, each member keeps them in memory, and forgets a token that has not been
//! used for some time. The client then logs in again.
use std::{collections::BTreeMap, sync::Arc, time::Duration};

use detcd_core::{limits::SIMPLE_TOKENS_MAX, state_machine::auth::Login, types::Index};
use parking_lot::Mutex;

const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// The number of stored tokens that are checked for expiry each time that a token is added.
const CHECKED_AT_ONCE: usize = 4;

pub struct SimpleTokens {
    /// The TTL of a token. `None` if this member issues another kind of token.
    ttl: Option<Duration>,
    /// The commit index at the member's start. Log-ins up to this index are only being replayed, so their tokens are
    /// not accepted: they may have expired long ago.
    old_until: Index,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The log-ins by index, each with the time at which its token expires.
    logins: BTreeMap<Index, (Arc<Login>, Duration)>,
    /// The index of the next log-in to check for expiry.
    next: Index,
}

/// Returns the random part of a new token.
pub fn secret(random: [u8; 32]) -> String {
    let letter = |pair: &[u8]| LETTERS[usize::from(u16::from_le_bytes([pair[0], pair[1]])) % LETTERS.len()];
    random.chunks(2).map(letter).map(char::from).collect()
}

pub fn token_of(login: &Login) -> String {
    format!("{}.{}", login.secret, login.index.0 - 1)
}

/// Splits a token into its random part and the log index of its log-in entry.
pub fn parse(token: &str) -> Option<(&str, Index)> {
    let (secret, before) = token.split_once('.')?;
    // A number has other spellings, such as `07` and `+7`, but a token has only one.
    if before.starts_with(['0', '+']) {
        return None;
    }
    Some((secret, Index(before.parse::<u64>().ok()?.checked_add(1)?)))
}

/// Compares in constant time, so that the duration does not reveal where the secrets differ.
fn are_equal(one: &str, other: &str) -> bool {
    let difference = one.bytes().zip(other.bytes()).fold(0, |bits, (one, other)| bits | (one ^ other));
    one.len() == other.len() && std::hint::black_box(difference) == 0
}

impl SimpleTokens {
    pub fn new(ttl: Option<Duration>, old_until: Index) -> SimpleTokens {
        SimpleTokens { ttl, old_until, known: Mutex::default() }
    }

    pub fn add(&self, login: Arc<Login>, now: Duration) {
        // Skip log-ins that are only being replayed, and log-ins without a secret. The latter come from etcd members
        // that issue JWTs.
        let Some(ttl) = self.ttl.filter(|_| login.index > self.old_until && !login.secret.is_empty()) else { return };
        let Known { logins, next } = &mut *self.known.lock();
        for _ in 0..CHECKED_AT_ONCE {
            let Some((&index, &(_, expiry))) = logins.range(*next..).next().or(logins.first_key_value()) else { break };
            *next = Index(index.0 + 1);
            if expiry < now {
                logins.remove(&index);
            }
        }
        if logins.len() >= SIMPLE_TOKENS_MAX {
            logins.pop_first();
        }
        logins.insert(login.index, (login, now.saturating_add(ttl)));
    }

    /// Finds the log-in that issued the token, and restarts the token's TTL.
    pub fn find(&self, token: &str, now: Duration) -> Option<Arc<Login>> {
        let (secret, index) = parse(token)?;
        let mut known = self.known.lock();
        let (login, expiry) = known.logins.get_mut(&index)?;
        if *expiry < now || !are_equal(secret, &login.secret) {
            return None;
        }
        *expiry = now.saturating_add(self.ttl?);
        Some(login.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn log_in(tokens: &SimpleTokens, index: u64, second: u64) -> String {
        let login = Login { index: Index(index), user: "ann".into(), secret: secret([7; 32]), auth_revision: 3 };
        let token = token_of(&login);
        tokens.add(Arc::new(login), Duration::from_secs(second));
        token
    }

    #[test]
    fn a_token_lasts_while_it_is_used() {
        let tokens = SimpleTokens::new(Some(TTL), Index(0));
        let token = log_in(&tokens, 5, 0);
        assert_eq!(token, "FFFFFFFFFFFFFFFF.4");
        let valid = [10, 20, 31, 32].map(|second| tokens.find(&token, Duration::from_secs(second)).is_some());
        assert_eq!(valid, [true, true, false, false]);
    }

    #[test]
    fn only_the_whole_token_is_accepted() {
        let tokens = SimpleTokens::new(Some(TTL), Index(0));
        log_in(&tokens, 5, 0);
        for wrong in ["", ".4", "F.4", "FFFFFFFFFFFFFFFG.4", "FFFFFFFFFFFFFFFF.5", "F.18446744073709551615"] {
            assert_eq!(tokens.find(wrong, Duration::ZERO), None, "{wrong}");
        }
    }

    #[test]
    fn a_restart_brings_no_old_token_back() {
        let tokens = SimpleTokens::new(Some(TTL), Index(5));
        let valid = [5, 6].map(|index| tokens.find(&log_in(&tokens, index, 0), Duration::ZERO).is_some());
        assert_eq!(valid, [false, true]);
    }

    #[test]
    fn expired_tokens_are_forgotten() {
        let tokens = SimpleTokens::new(Some(TTL), Index(0));
        for second in 1..1_000 {
            log_in(&tokens, second, second);
        }
        assert!(tokens.known.lock().logins.len() < 20);
    }
}
