//! A watch that resumes on another member if its connection breaks, without losing or repeating an event.
use std::{cell::RefCell, rc::Rc};

use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use futures::channel::mpsc::UnboundedSender;
use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::{Status, Streaming};

use super::{
    calls::Retry,
    client::{Client, Opening, PAUSE, decode},
    options::{FOREVER, Login},
    status::{self, COMPACTED, NO_LEADER},
};
use crate::error::{Error, Result};

/// The maximum number of times that the watcher logs in again after its new token is rejected as out of date.
const LOG_INS_MAX: usize = 3;

pub struct Watcher<'a> {
    client: &'a Client,
    /// The request that creates the watch. Its start revision is advanced as events arrive, so that it can be sent
    /// again to resume the watch.
    request: WatchCreateRequest,
    needs_leader: bool,
    answers: Option<Streaming<Bytes>>,
    requests: Requests,
}

/// A handle for sending requests on the watch stream, to whichever member currently serves the watch.
#[derive(Clone, Default)]
pub struct Requests(Rc<RefCell<Option<UnboundedSender<Bytes>>>>);

impl Requests {
    pub fn ask_for_progress(&self) {
        let request = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
        // Ignore a failure to send, because a member may leave a progress request unanswered anyway.
        let _ = self.0.borrow().as_ref().map(|sender| sender.unbounded_send(request.encode_to_vec().into()));
    }
}

impl<'a> Watcher<'a> {
    /// Creates a watcher. A member that has no leader gets no events. In that case the watch ends if `needs_leader` is
    /// true, and otherwise moves to another member.
    pub fn new(client: &'a Client, request: WatchCreateRequest, needs_leader: bool) -> Watcher<'a> {
        Watcher { client, request, needs_leader, answers: None, requests: Requests::default() }
    }

    /// Creates a watcher for a key range, starting at `start_revision`.
    pub fn of(client: &'a Client, (key, range_end): (Bytes, Bytes), start_revision: i64) -> Watcher<'a> {
        Watcher::new(client, WatchCreateRequest { key, range_end, start_revision, ..Default::default() }, false)
    }

    pub fn requests(&self) -> Requests {
        self.requests.clone()
    }

    /// Creates the watch, and waits until a member has confirmed it or `deadline` has passed. Calling this is optional:
    /// [`Watcher::next`] also creates the watch, but waits without a time limit.
    pub async fn begin(&mut self, deadline: Instant) -> Result<()> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(self.request.clone())) };
        let opening = Opening::new("/etcdserverpb.Watch/Watch", &request, Retry::Repeat);
        let opening = Opening { stays_open: true, needs_leader: true, ..opening };
        let mut log_ins = if matches!(self.client.options.login, Login::Password { .. }) { LOG_INS_MAX } else { 0 };
        loop {
            let opened = self.client.open(&opening, deadline).await?;
            let created: WatchResponse = decode(opened.first)?;
            if !created.canceled {
                if self.request.start_revision == 0 {
                    self.request.start_revision = created.header.unwrap_or_default().revision + 1;
                }
                self.answers = Some(opened.rest);
                self.requests.0.replace(Some(opened.requests));
                return Ok(());
            }
            if log_ins == 0 || !status::wants_token(&created.cancel_reason) {
                return Err(Error::failed(created.cancel_reason));
            }
            log_ins -= 1;
            self.client.log_in(deadline).await?;
        }
    }

    /// Returns the watch's next response. The watch is over after an error, or after a response with `canceled` set.
    pub async fn next(&mut self) -> Result<WatchResponse> {
        loop {
            let Some(answers) = &mut self.answers else {
                match self.begin(Instant::now() + FOREVER).await {
                    Err(error) if self.needs_leader || error.text != NO_LEADER => return Err(error),
                    _ => continue,
                }
            };
            let status = match answers.message().await {
                Ok(Some(message)) => return decode(message).inspect(|response| self.advance(response)),
                Ok(None) => Status::unavailable("the member has ended the watch"),
                Err(status) => status,
            };
            if !status::is_passing(&status) || self.needs_leader && status.message() == NO_LEADER {
                return Err(status::error(&status));
            }
            self.answers = None;
            self.client.leave(status.message());
            sleep(PAUSE).await;
        }
    }

    /// Like [`Watcher::next`], but an answer that is `canceled` is an error.
    pub async fn next_or_fail(&mut self) -> Result<WatchResponse> {
        let response = self.next().await?;
        if response.canceled { Err(reason(&response)) } else { Ok(response) }
    }

    fn advance(&mut self, response: &WatchResponse) {
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let seen = last.map_or(response.header.unwrap_or_default().revision, |kv| kv.mod_revision);
        self.request.start_revision = self.request.start_revision.max(seen + 1);
    }
}

/// Returns the error that explains why a member canceled the watch.
pub fn reason(response: &WatchResponse) -> Error {
    status::error(&match response.cancel_reason.as_str() {
        _ if response.compact_revision != 0 => Status::out_of_range(COMPACTED),
        "" => Status::out_of_range("etcdserver: mvcc: required revision is a future revision"),
        reason => Status::failed_precondition(reason),
    })
}
