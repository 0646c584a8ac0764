//! Compares random watches of the history that etcd still has.
use std::time::Duration;

use detcd_history::{Keys, Watch, WatchedEvent};
use detcd_node::proto::etcdserverpb::{
    WatchProgressRequest, WatchRequest, watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_oracle::model::Model;
use detcd_sim_core::workload::{Wire, convert};
use detcd_world::seed::{Draw, Seed};
use tokio::{sync::mpsc, time::timeout};
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;

const WATCHES: usize = 40;
/// The time after which a progress request is repeated, because etcd ignores it while a watch lags behind.
const RETRY: Duration = Duration::from_millis(20);
/// The id in a progress notification for all watches of a stream.
const ALL_WATCHES: i64 = -1;

/// Compares etcd's events with the model's. Returns the number of events, or the first difference.
pub async fn compare(wire: &Wire, model: &Model, seed: Seed) -> Result<usize, String> {
    let mut draw = seed.draws();
    let watches: Vec<_> = (0..WATCHES).map(|_| draw_watch(&mut draw, model)).collect();
    let delivered = deliver(wire, &watches).await;
    for (watch, events) in watches.iter().zip(&delivered) {
        let mut rest = &events[..];
        for revision in watch.start..=model.state().revision {
            let count = rest.iter().take_while(|event| event.kv.modified == revision).count();
            let got = rest.split_off(..count).expect("they were counted");
            let checked = model.check_events(watch, revision, got);
            checked.map_err(|right| format!("{watch:?}, revision {revision}\n  etcd:  {got:?}\n  model: {right:?}"))?;
        }
        if !rest.is_empty() {
            return Err(format!("{watch:?} has further events: {rest:?}"));
        }
    }
    Ok(delivered.iter().map(Vec::len).sum())
}

fn draw_watch(draw: &mut Draw, model: &Model) -> Watch {
    let first = model.state().compacted.max(1);
    let later = draw.between(first as u64, model.state().revision as u64) as i64;
    let some = Keys { start: "k1".into(), end: Some("k4".into()) };
    Watch {
        keys: draw.one_of(&[Keys::all(), Keys::one("k2".into()), some]),
        start: draw.one_of(&[first, later]),
        previous: draw.chance(50),
        no_puts: draw.chance(20),
        no_deletes: draw.chance(20),
        progress: false,
        is_slow: false,
        token: None,
    }
}

/// Returns the events of each watch, up to the current revision.
async fn deliver(wire: &Wire, watches: &[Watch]) -> Vec<Vec<WatchedEvent>> {
    let (sender, requests) = mpsc::unbounded_channel();
    let send = |request| sender.send(WatchRequest { request_union: Some(request) }).expect("the stream goes on");
    for watch in watches {
        send(RequestUnion::CreateRequest(convert::watch(watch)));
    }
    let mut client = WatchClient::with_origin(wire.channel.clone(), wire.origin.clone());
    let mut responses = client.watch(UnboundedReceiverStream::new(requests)).await.expect("a stream").into_inner();
    let mut events = vec![Vec::new(); watches.len()];
    let mut created = 0;
    loop {
        let Ok(response) = timeout(RETRY, responses.message()).await else {
            // Ask for progress only after all watches are created. Otherwise the response could overtake events that
            // etcd holds back until it has confirmed their watch.
            if created == watches.len() {
                send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            }
            continue;
        };
        let response = response.expect("no error").expect("the stream goes on");
        assert!(!response.canceled, "{response:?}");
        if response.watch_id == ALL_WATCHES {
            return events;
        }
        created += usize::from(response.created);
        events[response.watch_id as usize].extend(response.events.into_iter().map(convert::watched));
    }
}
