//! Logs slow requests, and at the level `debug` all requests. The messages and the names of the fields are those of
//! etcd, because runbooks and alerts search for them. A line shows keys, but never a value.
use std::{fmt, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use detcd_core::{
    mvcc::{KeyRange, RangeEnd},
    state_machine::command::{Op, Txn},
};
use parking_lot::Mutex;

use super::{Api, load::Load};
use crate::{config::SlowRequests, shared::log_budget::LogBudget};

/// The most bytes of a key that a line shows.
const KEY_BYTES_MAX: usize = 256;

/// The log of one connection's requests. Its rate limits are shared by all connections.
#[derive(Clone)]
pub struct RequestLog {
    slow: SlowRequests,
    remote: Option<SocketAddr>,
    slow_reads: Arc<Mutex<LogBudget>>,
    slow_calls: Arc<Mutex<LogBudget>>,
}

impl RequestLog {
    pub fn new(slow: SlowRequests) -> RequestLog {
        RequestLog { slow, remote: None, slow_reads: Arc::default(), slow_calls: Arc::default() }
    }

    pub fn for_connection(&self, remote: Option<SocketAddr>) -> RequestLog {
        RequestLog { remote, ..self.clone() }
    }
}

/// What a request is about.
#[derive(Default)]
pub struct Subject {
    /// The keys of the request. For a transaction, these are the keys of its first compare or operation.
    range: Option<KeyRange>,
    pub request_bytes: usize,
    pub is_read: bool,
}

impl Subject {
    pub fn of_key(key: &Bytes, request_bytes: usize) -> Subject {
        Subject::of_range(&KeyRange::single(key.clone()), request_bytes)
    }

    pub fn of_range(range: &KeyRange, request_bytes: usize) -> Subject {
        Subject { range: Some(range.clone()), request_bytes, is_read: false }
    }

    pub fn of_txn(txn: &Txn, request_bytes: usize) -> Subject {
        match (txn.compare.first(), txn.success.first().or(txn.failure.first())) {
            (Some(compare), _) => Subject::of_range(&compare.range, request_bytes),
            (None, Some(Op::Range(range))) => Subject::of_range(&range.range, request_bytes),
            (None, Some(Op::Delete(delete))) => Subject::of_range(&delete.range, request_bytes),
            (None, Some(Op::Put(put))) => Subject::of_key(&put.key, request_bytes),
            (None, Some(Op::Txn(nested))) => Subject::of_txn(nested, request_bytes),
            (None, None) => Subject { request_bytes, ..Subject::default() },
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(KeyRange { start, end }) = &self.range else { return Ok(()) };
        let shown = |key: &[u8]| key[..key.len().min(KEY_BYTES_MAX)].escape_ascii().to_string();
        write!(f, "key:\"{}\" ", shown(start))?;
        match end {
            RangeEnd::Single => Ok(()),
            RangeEnd::Before(end) => write!(f, "range_end:\"{}\" ", shown(end)),
            RangeEnd::Unbounded => write!(f, "range_end:\"\\000\" "),
        }
    }
}

/// A request in progress. It is logged and counted when it is dropped, so also if its client has given up waiting.
pub struct Logged<'a> {
    api: &'a Api,
    /// The path of the gRPC method.
    method: &'static str,
    began: Duration,
    pub subject: Subject,
    pub response_bytes: usize,
}

impl Api {
    /// Begins to time a request. `method` is the path of its gRPC method.
    pub(super) fn logged(&self, method: &'static str) -> Logged<'_> {
        Logged { api: self, method, began: self.host.clock.now(), subject: Subject::default(), response_bytes: 0 }
    }
}

/// Logs etcd's line `request stats` with a macro of `tracing`.
macro_rules! request_stats {
    ($log:ident, $request:expr, $took:expr $(, $more:ident)?) => {
        tracing::$log!(
            target: "requests",
            { "time spent" = ?$took, remote = $request.remote(), "response type" = $request.method,
              "request size" = $request.subject.request_bytes, "response size" = $request.response_bytes,
              "request content" = %$request.subject $(, $more)? },
            "request stats"
        )
    };
}

impl Logged<'_> {
    fn remote(&self) -> String {
        self.api.request_log.remote.map_or_else(|| "unknown".to_owned(), |address| address.to_string())
    }

    fn load(&self) -> Load<'_> {
        Load {
            address: self.api.request_log.remote.map(|address| address.ip()),
            name: self.api.certificate_name.as_ref(),
            method: self.method,
            key: self.subject.range.as_ref().map_or(&[], |range| &range.start),
            request_bytes: self.subject.request_bytes,
            response_bytes: self.response_bytes,
        }
    }
}

impl Drop for Logged<'_> {
    fn drop(&mut self) {
        let RequestLog { slow, slow_reads, slow_calls, .. } = &self.api.request_log;
        let now = self.api.host.clock.now();
        let took = now.saturating_sub(self.began);
        self.api.load_meter.count(|| self.load());
        let allowed = |is_slow: bool, budget: &Mutex<LogBudget>| if is_slow { budget.lock().take(now) } else { None };
        if let Some(suppressed) = allowed(self.subject.is_read && took > slow.read, slow_reads) {
            tracing::warn!(
                target: "requests",
                { ?took, "expected-duration" = ?slow.read, prefix = "read-only range ", request = %self.subject,
                  response = format!("size:{}", self.response_bytes), remote = self.remote(), suppressed },
                "apply request took too long"
            );
        }
        match allowed(took > slow.any, slow_calls) {
            Some(suppressed) => request_stats!(warn, self, took, suppressed),
            None => request_stats!(debug, self, took),
        }
    }
}
