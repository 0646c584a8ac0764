//! Lets many clients watch one prefix, each on its own stream, and finds out when all of them have received a change.
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
};

use detcd_node::proto::etcdserverpb::{PutRequest, WatchResponse};
use futures::{channel::oneshot, future::join_all};
use tokio::task::JoinSet;
use tonic::{Status, Streaming};

use super::{Connection, Endpoint, watches};
use crate::Failure;

/// A set of watches of one prefix. Dropping it ends the watches.
pub struct FanOut {
    progress: Arc<Mutex<Progress>>,
    _readers: JoinSet<()>,
}

impl FanOut {
    /// Opens the watches, and returns once all of them will receive every later write.
    pub async fn open(endpoints: &[Endpoint], watchers: u64, prefix: &str) -> Result<FanOut, Failure> {
        let mut streams = watches::open(endpoints, watchers, |_| watches::create(prefix)).await?;
        // The first response confirms that the server has created the watch.
        let created = join_all(streams.iter_mut().map(Streaming::message)).await;
        let created =
            created.iter().filter(|response| matches!(response, Ok(Some(first)) if watches::is_created(first))).count()
                as u64;
        if created < watchers {
            return Err(Failure::Run(format!("only {created} of {watchers} watches were created")));
        }
        let progress = Arc::new(Mutex::new(Progress::new(watchers)));
        let mut readers = JoinSet::new();
        for stream in streams {
            readers.spawn(read(stream, progress.clone()));
        }
        Ok(FanOut { progress, _readers: readers })
    }

    /// Puts a key that all watchers watch, and returns when each of them has received the event.
    pub async fn put(&self, connection: &mut Connection, put: PutRequest) -> Result<(), Status> {
        let response = connection.kv.put(put).await?.into_inner();
        let revision = response.header.map_or(0, |header| header.revision);
        let received = lock(&self.progress).wait_for(revision);
        received.await.map_err(|_| Status::unavailable("a watch ended"))
    }
}

async fn read(mut stream: Streaming<WatchResponse>, progress: Arc<Mutex<Progress>>) {
    while let Ok(Some(response)) = stream.message().await {
        let mut progress = lock(&progress);
        for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            progress.received(kv.mod_revision);
        }
    }
    lock(&progress).end();
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().expect("no panic happens while the lock is held")
}

/// Tracks how many watchers have received each change.
struct Progress {
    watchers: u64,
    /// The pending changes, by revision. A change is removed once all watchers have received it and its writer has been
    /// notified.
    changes: HashMap<i64, Change>,
    /// Whether one of the watches has ended. Once that has happened, no change can reach all watchers.
    has_ended: bool,
}

#[derive(Default)]
struct Change {
    received: u64,
    writer: Option<oneshot::Sender<()>>,
}

impl Progress {
    fn new(watchers: u64) -> Progress {
        Progress { watchers, changes: HashMap::new(), has_ended: false }
    }

    /// Records that one more watcher has received the change at this revision.
    fn received(&mut self, revision: i64) {
        let change = self.changes.entry(revision).or_default();
        change.received += 1;
        if change.received == self.watchers && change.writer.is_some() {
            self.finish(revision);
        }
    }

    /// Returns a future that resolves once all watchers have received the change at this revision. It resolves to an
    /// error if some watcher will never receive the change.
    fn wait_for(&mut self, revision: i64) -> oneshot::Receiver<()> {
        let (writer, receiver) = oneshot::channel();
        if !self.has_ended {
            let change = self.changes.entry(revision).or_default();
            change.writer = Some(writer);
            if change.received == self.watchers {
                self.finish(revision);
            }
        }
        receiver
    }

    fn finish(&mut self, revision: i64) {
        if let Some(writer) = self.changes.remove(&revision).and_then(|change| change.writer) {
            // Sending fails if the writer has given up waiting.
            let _ = writer.send(());
        }
    }

    fn end(&mut self) {
        self.has_ended = true;
        self.changes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_waits_until_all_watchers_have_its_change() {
        let mut progress = Progress::new(2);
        let mut first = progress.wait_for(7);
        progress.received(7);
        progress.received(8);
        assert_eq!(first.try_recv(), Ok(None));
        progress.received(7);
        assert_eq!(first.try_recv(), Ok(Some(())));
        // The events may arrive before the answer to the put.
        progress.received(8);
        assert_eq!(progress.wait_for(8).try_recv(), Ok(Some(())));
        assert!(progress.changes.is_empty());
    }

    #[test]
    fn a_writer_does_not_wait_for_a_watch_that_ended() {
        let mut progress = Progress::new(2);
        let mut before = progress.wait_for(7);
        progress.end();
        assert!(before.try_recv().is_err());
        assert!(progress.wait_for(8).try_recv().is_err());
    }
}
