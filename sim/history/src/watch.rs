//! The requests of watchers, and the responses to them.
use super::{KeyValue, Keys, NodeNumber, Token, WATCH_CLIENTS_FROM};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedEvent {
    /// The key after the event. For a deletion the value is empty, and `created` and `version` are 0.
    pub kv: KeyValue,
    pub deleted: bool,
    pub previous: Option<KeyValue>,
}

/// The reason that a watcher records if its member ends the stream without an error.
pub const STREAM_ENDED: &str = "the stream ended";

/// Identifies a watcher. A watcher outlives its watches: when one ends, the watcher resumes with a new watch, at any
/// member. Several watchers share one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatcherId(pub u64);

impl WatcherId {
    /// The most watchers that share one stream.
    pub const PER_STREAM: u64 = 4;

    /// The number of the client that owns this watcher's stream.
    pub fn client(self) -> u64 {
        WATCH_CLIENTS_FROM + self.0 / WatcherId::PER_STREAM
    }
}

/// The parameters of the watch that a watcher asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    pub keys: Keys,
    /// The revision at which the watch starts, or 0 for the next revision. It may lie in the future.
    pub start: i64,
    /// Whether events have the previous version.
    pub previous: bool,
    pub no_puts: bool,
    pub no_deletes: bool,
    /// Whether the watcher wants progress notifications while it has no events.
    pub progress: bool,
    /// Whether the watcher reads so slowly that its events may be late.
    pub is_slow: bool,
    /// The token of the watch's stream.
    pub token: Option<Token>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Watched {
    /// The watcher asks `node` for a watch. `stream` is the number of the client's stream that carries the request.
    Asked { node: NodeNumber, stream: u64, watch: Watch },
    /// The server has created the watch at this revision.
    Created { revision: i64 },
    /// One response: all events of one or more revisions. `revision` is the one in the response's header.
    Events { revision: i64, events: Vec<WatchedEvent> },
    /// A progress notification: the server has sent all events up to this revision. `is_answer` is true for the
    /// response to a progress request, which applies to the whole stream. It is false for a periodic notification,
    /// which applies to a single watch.
    Progress { revision: i64, is_answer: bool },
    /// The watch has ended. `wanted` is true if the watcher itself ended the watch, either by cancelling it or by
    /// giving up after access was denied. `compacted` is the compact revision if the server says that the watch's next
    /// revision was compacted, and otherwise 0.
    Ended { reason: String, wanted: bool, compacted: i64 },
}
