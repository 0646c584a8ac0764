//! Spares a test the faults of an operator's webhooks.
//!
//! The API server refuses a call if it cannot reach a webhook, and few tests retry such a call. So the simulator drops
//! that answer, and sends the request again. The test only sees a slow call.
use std::{
    mem,
    task::{Context, Poll},
    time::Duration,
};

use detcd_history::Event;
use detcd_sim_core::monitor::recorder::Recorder;
use detcd_world::executor::SimTime;
use httparse::Status;

const PAUSE: Duration = Duration::from_secs(1);
const INTERNAL_ERROR: &[u8] = b"HTTP/1.1 500";
/// The API server's words for an admission webhook and for a conversion webhook that has not answered.
const WEBHOOK_ERRORS: [&str; 2] = ["failed calling webhook", "conversion webhook for"];

/// The state of one connection of HTTP/1.
pub struct Resender {
    recorder: Recorder,
    /// The request whose answer has not been passed on, and the start of that answer.
    request: Vec<u8>,
    answer: Vec<u8>,
    due_at: Option<Duration>,
}

impl Resender {
    pub fn new(recorder: Recorder) -> Resender {
        Resender { recorder, request: Vec::new(), answer: Vec::new(), due_at: None }
    }

    pub fn sends(&mut self, bytes: &[u8]) {
        self.request.extend_from_slice(bytes);
    }

    /// Returns the bytes that the test is to get. Before the first fault, a webhook that fails is the operator's bug.
    pub fn receives(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.answer.extend_from_slice(bytes);
        let has_had_fault =
            || self.recorder.with(|it| it.history.iter().any(|it| matches!(it.event, Event::Fault { .. })));
        match is_webhook_error(&self.answer) {
            _ if self.request.is_empty() || bytes.is_empty() => {}
            Poll::Pending => return Vec::new(),
            Poll::Ready(true) if has_had_fault() => {
                self.due_at = Some(SimTime::current().now() + PAUSE);
                self.answer.clear();
            }
            Poll::Ready(_) => self.request.clear(),
        }
        mem::take(&mut self.answer)
    }

    /// Returns the request if it is to be sent again now.
    pub fn take_due(&mut self, cx: &Context<'_>) -> &[u8] {
        let time = SimTime::current();
        let is_due = self.due_at.take_if(|at| *at <= time.now()).is_some();
        self.due_at.inspect(|at| time.wake_at(*at, cx.waker()));
        if is_due { &self.request } else { &[] }
    }
}

/// Is pending while the bytes may be the start of such an answer.
fn is_webhook_error(answer: &[u8]) -> Poll<bool> {
    if answer.iter().zip(INTERNAL_ERROR).any(|(byte, expected)| byte != expected) {
        return Poll::Ready(false);
    }
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut response = httparse::Response::new(&mut headers);
    let body = match response.parse(answer) {
        Ok(Status::Complete(head_bytes)) => &answer[head_bytes..],
        Ok(Status::Partial) => return Poll::Pending,
        Err(_) => return Poll::Ready(false),
    };
    let length = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|header| str::from_utf8(header.value).ok()?.parse::<usize>().ok());
    if length.map_or(!body.ends_with(b"0\r\n\r\n"), |length| body.len() < length) {
        return Poll::Pending;
    }
    Poll::Ready(WEBHOOK_ERRORS.iter().any(|words| String::from_utf8_lossy(body).contains(words)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_error_of_a_webhook_is_dropped() {
        let answer = "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 26\r\n\r\nfailed calling webhook \"a\"";
        assert!((0..answer.len()).all(|len| is_webhook_error(&answer.as_bytes()[..len]).is_pending()));
        let answers = [answer.to_owned(), answer.replace("500", "403"), answer.replace("webhook", "storage")];
        assert_eq!(answers.map(|it| is_webhook_error(it.as_bytes())), [true, false, false].map(Poll::Ready));
    }
}
