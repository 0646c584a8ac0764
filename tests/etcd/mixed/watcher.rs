//! A client that watches all keys from the first revision on, and resumes at another member when its stream ends.
use detcd_node::proto::{
    etcdserverpb::{WatchCreateRequest, WatchRequest, watch_client::WatchClient, watch_request::RequestUnion},
    mvccpb::KeyValue,
};
use detcd_tests::support::{
    clients::load::Load,
    net::{
        grpc::{Channel, origin},
        http::Site,
    },
    wait,
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::runtime::Runtime;
use tonic::{
    Status,
    codegen::tokio_stream::{self, StreamExt},
};

/// The revision of the first write.
const FIRST_REVISION: i64 = 2;

pub struct Watcher(Arc<Mutex<Vec<KeyValue>>>);

impl Watcher {
    /// Starts the watcher. `first` is the number of the member that it connects to first.
    pub fn start(runtime: &Runtime, load: Arc<Load>, first: usize) -> Watcher {
        let events = Arc::<Mutex<Vec<KeyValue>>>::default();
        let watcher = Watcher(events.clone());
        runtime.spawn(async move {
            for turn in first.. {
                let sites = load.sites();
                // The error is ignored. No matter why this stream has ended, the next stream must continue without a
                // gap.
                let _ = watch(&sites[turn % sites.len()], &events).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        watcher
    }

    /// Waits for all events up to this revision, and returns them. Each write changes one key, so there must be exactly
    /// one event for each revision.
    pub fn events_up_to(&self, revision: i64) -> Vec<KeyValue> {
        let events = || self.0.lock().expect("the watcher does not panic");
        wait::until("the watcher has caught up", || events().last().is_some_and(|last| last.mod_revision >= revision));
        let received: Vec<_> = events().iter().take_while(|event| event.mod_revision <= revision).cloned().collect();
        let wrong = received.iter().zip(FIRST_REVISION..).find(|(event, expected)| event.mod_revision != *expected);
        assert_eq!(wrong.map(|(event, expected)| (event.mod_revision, expected)), None, "an event is lost or doubled");
        received
    }
}

async fn watch(site: &Site, events: &Mutex<Vec<KeyValue>>) -> Result<(), Status> {
    let channel = Channel::connect(site).await?;
    let last = events.lock().expect("the test does not panic").last().map(|last| last.mod_revision);
    let start_revision = last.map_or(FIRST_REVISION, |last| last + 1);
    let create = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = WatchClient::with_origin(channel, origin(site)).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(tokio_stream::once(request).chain(tokio_stream::pending())).await?.into_inner();
    while let Some(response) = responses.message().await? {
        events
            .lock()
            .expect("the test does not panic")
            .extend(response.events.into_iter().filter_map(|event| event.kv));
    }
    Ok(())
}
