//! The calls that programs make to the members and to Kubernetes. They are recorded, and faults can hit each of them.
//!
//! Everything happens at the program's end of a connection, so neither the members nor the network know of it:
//!
//! 1. `connection` wraps the stream. It gives the bytes of both directions to `grpc` or to `http1`, which cut them into
//!    the items of a `valve`, and describe the calls with `words`.
//! 2. The valve passes each item on, unless a rule of the `interceptor` holds it back.
//!    A rule may also let the `forger` answer the call with one of the `errors`.
//! 3. A call is recorded when its item passes. So the history shows what the program has really sent and learned.
//!    For a write, `unseen` adds the changes that the program's watches have not yet shown.
//!
//! A connection may carry arbitrary bytes. Traffic that cannot be parsed is left out of the history, and is still
//! passed on unchanged.
mod connection;
mod errors;
mod forger;
mod grpc;
mod http1;
mod interceptor;
mod retries;
#[cfg(test)]
mod tests;
mod unseen;
mod valve;
mod words;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use detcd_history::{Access, NodeNumber, ProgramEvent, Text};
use detcd_world::{executor::SimTime, net::SimStream};
use parking_lot::Mutex;

pub use self::{connection::Observed, interceptor::Interceptor};
use self::{http1::Api, retries::Retries, unseen::Unseen};
use super::{log::Log, store::StoreLog};

/// The maximum length of a call's recorded description, in characters. A longer description is truncated.
const TEXT_CHARS_MAX: usize = 300;

/// The calls of one machine. Clones share their state.
#[derive(Clone)]
pub struct Calls(Arc<Shared>);

struct Shared {
    caller: Caller,
    log: Log,
    store: StoreLog,
    interceptor: Interceptor,
    time: SimTime,
    last_number: AtomicU64,
    retries: Mutex<Retries>,
    unseen: Mutex<Unseen>,
}

#[derive(Debug, Clone)]
pub struct Caller {
    pub program: Text,
    pub machine: Text,
    /// The run fails if the same call fails more often than this within a second.
    pub retries_per_second_max: Option<u64>,
}

impl Caller {
    /// The name of a pod may end with `*`, which stands for its random part.
    fn is_called(&self, name: &str) -> bool {
        let is_start =
            name.contains(':') && name.strip_suffix('*').is_some_and(|start| self.machine.starts_with(start));
        *self.program == *name || *self.machine == *name || is_start
    }
}

impl Calls {
    pub(super) fn new(caller: Caller, log: Log, store: StoreLog, interceptor: Interceptor) -> Calls {
        let retries = Mutex::new(Retries::new(caller.retries_per_second_max));
        let time = SimTime::current();
        Calls(Arc::new(Shared {
            caller,
            log,
            store,
            interceptor,
            time,
            last_number: AtomicU64::new(0),
            retries,
            unseen: Mutex::default(),
        }))
    }

    /// Whether this is the name of the machine or of its program.
    pub(super) fn are_of(&self, name: &str) -> bool {
        self.0.caller.is_called(name)
    }

    /// Observes a new connection to this member.
    pub fn observe(&self, stream: SimStream, node: NodeNumber) -> Observed {
        Observed::new(stream, self.clone(), node.to_string().into(), Some(Api::Etcd))
    }

    pub(super) fn observe_kubernetes(&self, stream: SimStream, server: &str) -> Observed {
        Observed::new(stream, self.clone(), server.into(), Some(Api::Kubernetes))
    }

    /// Observes a connection to another program, but records only that it breaks.
    pub(super) fn observe_end(&self, stream: SimStream, peer: &str) -> Observed {
        Observed::new(stream, self.clone(), peer.into(), None)
    }

    /// Records a connection that was not established. `is_to_store` says whether it was meant for calls.
    pub(super) fn not_connected(&self, peer: &str, error: &io::Error, is_to_store: bool) {
        let event = ProgramEvent::NotConnected { peer: peer.into(), why: error.kind().to_string().into() };
        if is_to_store { self.record(event) } else { self.0.log.record(&self.0.caller.machine, event) }
    }

    fn next_number(&self) -> u64 {
        self.0.last_number.fetch_add(1, Relaxed) + 1
    }

    fn record(&self, event: ProgramEvent) {
        let Shared { caller: Caller { machine, .. }, log, store, time, retries, unseen, .. } = &*self.0;
        store.observe_call(machine, &event);
        let storm = retries.lock().observe(time.now(), &event);
        let unaware = match &event {
            ProgramEvent::Call { number, access: Access::Write(_), .. } => {
                log.recorder().with(|record| unseen.lock().at_write(*number, &record.history))
            }
            _ => Vec::new(),
        };
        [event].into_iter().chain(unaware).for_each(|event| log.record(machine, event));
        if let Some(storm) = storm {
            log.fail(machine, format!("{machine} {storm}"));
        }
    }
}

pub(super) fn shorten(text: &str) -> Text {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]).into(),
        None => text.into(),
    }
}
