//! Requests that only the leader can answer.
use std::{pin::pin, time::Duration};

use detcd_core::{error::RequestError, types::MemberId};

use super::{Api, deadline::Deadline};
use crate::peers::Leader;

/// The interval between two attempts to find a leader.
const RETRY: Duration = Duration::from_millis(50);
/// The interval between two checks whether the leader that was asked still leads.
const CHECK: Duration = Duration::from_millis(500);

impl Api {
    /// Asks the leader. Calls `here` if this member leads. Otherwise calls `there` with the leader and the time that is
    /// left. Retries as long as no leader answers.
    ///
    /// `there` fails with the leader's error, or with `None` if that member could not be reached or does not lead.
    pub(super) async fn ask_leader<T, Here, There>(
        &self,
        deadline: &Deadline<'_>,
        here: impl Fn() -> Here,
        there: impl Fn(Leader, Duration) -> There,
    ) -> Result<T, RequestError>
    where
        Here: Future<Output = Result<T, RequestError>>,
        There: Future<Output = Result<T, Option<RequestError>>>,
    {
        loop {
            if self.overview.status().leader.is_none_or(|leader| leader == self.overview.member) {
                match deadline.limit(pin!(here()), RequestError::Timeout).await {
                    Err(RequestError::NotLeader) => {}
                    answer => return answer,
                }
            }
            let membership = self.overview.membership();
            if let Some(member) = self.overview.status().leader.and_then(|leader| membership.get(leader)) {
                match there(Leader { id: member.id, urls: member.peer_urls.clone() }, deadline.time_left()).await {
                    // Another member may lead by now.
                    Err(None) => {}
                    Err(Some(error)) => return Err(error),
                    Ok(answer) => return Ok(answer),
                }
            }
            self.host.clock.sleep(RETRY).await;
            if deadline.time_left().is_zero() {
                let has_leader = self.overview.status().leader.is_some();
                return Err(if has_leader { RequestError::Timeout } else { RequestError::NoLeader });
            }
        }
    }

    /// Waits until this member knows of a newer leader than `leader`.
    pub async fn another_leads(&self, leader: MemberId) {
        while self.overview.status().leader.is_none_or(|known| known == leader) {
            self.host.clock.sleep(CHECK).await;
        }
    }
}
