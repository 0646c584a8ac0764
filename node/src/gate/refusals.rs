//! Logs which callers were refused. The lines are rate-limited, so that a client that keeps retrying neither fills the
//! log nor hides other clients.
use std::{net::SocketAddr, sync::Arc, time::Duration};

use detcd_core::error::RequestError;
use parking_lot::Mutex;

use crate::shared::log_budget::LogBudget;

/// The shortest time between two log lines about one connection.
const CONNECTION_PAUSE: Duration = Duration::from_secs(60);

/// The rate limit for logging the refusals of one connection.
#[derive(Default)]
pub struct Refusals {
    address: Option<SocketAddr>,
    silent_until: Mutex<Duration>,
    member: Arc<Mutex<LogBudget>>,
}

impl Refusals {
    pub fn for_connection(&self, address: Option<SocketAddr>) -> Refusals {
        Refusals { address, silent_until: Mutex::default(), member: self.member.clone() }
    }

    pub fn log(&self, now: Duration, user: &str, error: RequestError) {
        let Some(suppressed) = self.take_turn(now) else { return };
        let address = self.address.map_or_else(String::new, |address| address.to_string());
        let user = &user[..user.floor_char_boundary(128)];
        let advice = match error {
            RequestError::InvalidToken => "; it has expired, or the members differ in --auth-token",
            RequestError::UserEmpty => "; the client has not logged in",
            _ => "",
        };
        tracing::warn!(target: "auth", user, "remote-addr" = address, suppressed, "refused a call: {error}{advice}");
    }

    /// Decides whether to log a refusal. Returns how many were suppressed before it, or `None` if it is suppressed too.
    fn take_turn(&self, now: Duration) -> Option<u64> {
        let mut silent_until = self.silent_until.lock();
        let mut member = self.member.lock();
        let suppressed = if now < *silent_until { member.suppress() } else { member.take(now) }?;
        *silent_until = now + CONNECTION_PAUSE;
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::log_budget::{BURST, PAUSE};

    #[test]
    fn each_connection_gets_a_line_while_there_are_few() {
        let noisy = Refusals::default();
        let others = |now| noisy.for_connection(None).take_turn(now);
        assert_eq!([(); 3].map(|()| noisy.take_turn(Duration::ZERO)), [Some(0), None, None]);
        assert_eq!(others(Duration::ZERO), Some(2));
        assert_eq!((0..100).filter_map(|_| others(Duration::ZERO)).count(), BURST as usize - 2);
        assert_eq!([others(PAUSE), others(PAUSE)], [Some(82), None]);
        assert_eq!(noisy.take_turn(CONNECTION_PAUSE), Some(1));
    }
}
