//! Compares what watches receive with the store's history, over random orders of writes, requests and deliveries.
use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::{
    limits::WATCH_UPDATES_PER_STEP_MAX,
    mvcc::RangeEnd,
    proto::{etcdserverpb, mvccpb},
    types::LeaseId,
};

fn put(store: &mut Store, keys: &[u8]) -> Vec<Record> {
    let mut writer = store.write();
    for key in keys {
        writer.put(&[b'a' + key % 4], &[0; 600_000], LeaseId(0));
    }
    writer.finish()
}

fn create(range: KeyRange, start: i64) -> Request {
    let start = Revision(start);
    Request::Create(Create { id: WatchId(0), range, start, filter: Filter::default(), previous: true, progress: false })
}

fn all() -> KeyRange {
    KeyRange { start: Bytes::from_static(b"a"), end: RangeEnd::Unbounded }
}

fn prefix() -> KeyRange {
    KeyRange { start: Bytes::from_static(b"b"), end: RangeEnd::Before(Bytes::from_static(b"d")) }
}

/// A client that collects the updates of a stream, and reports them as delivered later.
#[derive(Default)]
struct Client {
    events: BTreeMap<WatchId, Vec<(i64, crate::mvcc::Key)>>,
    /// The watches that have received a part of a revision.
    incomplete: BTreeSet<WatchId>,
    /// The watches that were created after the last progress notification.
    is_new: BTreeSet<WatchId>,
    unreported: usize,
    progress: Vec<Revision>,
    /// The revision of the last update.
    told: Revision,
}

impl Client {
    fn receive(&mut self, updates: &mut Vec<WatchUpdate>) {
        for update in updates.drain(..) {
            assert!(update.revision >= self.told, "{update:?} after revision {}", self.told);
            self.told = update.revision;
            match update.payload {
                Payload::Events(events) => {
                    let seen = self.events.entry(update.watch).or_default();
                    let continues = self.incomplete.remove(&update.watch);
                    if let (Some((last, _)), Some(first)) = (seen.last(), events.first()) {
                        let first = first.record.modified().0;
                        assert!(*last < first || continues && *last == first, "a revision was split or repeated");
                    }
                    for event in events.iter() {
                        assert!(event.record.modified() <= update.revision);
                        assert!(
                            self.progress.last() < Some(&event.record.modified())
                                || self.is_new.contains(&update.watch)
                        );
                        self.unreported += event.bytes();
                        seen.push((event.record.modified().0, event.record.key().into()));
                    }
                    if !events.is_complete {
                        self.incomplete.insert(update.watch);
                    }
                }
                Payload::Progress => {
                    self.progress.push(update.revision);
                    self.is_new.clear();
                }
                Payload::Created => {
                    self.is_new.insert(update.watch);
                    self.events.entry(update.watch).or_default();
                }
                Payload::Canceled(reason) => panic!("{reason:?}"),
            }
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put(Vec<u8>),
    /// Puts keys into the store without passing the changes to the hub.
    PutAside(Vec<u8>),
    Create(u8, u8),
    Report,
    CatchUp,
    Progress,
    Notify,
}

fn limits() -> impl Strategy<Value = Limits> {
    let sizes = |small, large| prop_oneof![Just(small), Just(large)];
    let updates = prop_oneof![Just(1), Just(3), Just(100)];
    (updates, sizes(1, 1_000), sizes(1, 1 << 20), sizes(1, 4 << 20)).prop_map(|(updates, records, bytes, stream)| {
        Limits {
            watch_updates_per_step_max: updates,
            watch_slice_records_max: records,
            watch_slice_bytes_max: bytes,
            watch_stream_bytes_max: stream,
            ..Limits::DEFAULT
        }
    })
}

proptest! {
    #[test]
    fn every_watch_receives_each_event_from_its_start_once(limits in limits(), steps in proptest::collection::vec(prop_oneof![
        4 => proptest::collection::vec(any::<u8>(), 1..7).prop_map(Step::Put),
        1 => proptest::collection::vec(any::<u8>(), 1..7).prop_map(Step::PutAside),
        2 => any::<(u8, u8)>().prop_map(|(start, range)| Step::Create(start, range)),
        2 => Just(Step::Report),
        3 => Just(Step::CatchUp),
        1 => Just(Step::Notify),
        1 => Just(Step::Progress),
    ], 1..80)) {
        let (mut store, mut hub) = (Store::default(), WatchHub::new(limits));
        let (mut client, mut updates) = (Client::default(), Vec::new());
        let (stream, mut watches) = (StreamId(1), Vec::new());
        for step in steps {
            match step {
                Step::Put(keys) => {
                    let changes = put(&mut store, &keys);
                    hub.applied(&changes, &store, &mut updates);
                }
                Step::PutAside(keys) => {
                    let before = store.revision();
                    put(&mut store, &keys);
                    hub.changed_since(before);
                }
                Step::Create(n, range) => {
                    let start = i64::from(n) % (store.revision().0 + 4);
                    let range = if range % 3 == 0 { all() } else { prefix() };
                    watches.push((if start == 0 { store.revision().0 + 1 } else { start }, range.clone()));
                    hub.handle(stream, create(range, start), &store, &mut updates);
                }
                Step::Report => {
                    let bytes = std::mem::take(&mut client.unreported);
                    hub.handle(stream, Request::Delivered(bytes), &store, &mut updates);
                }
                Step::CatchUp => hub.catch_up(&store, &mut updates),
                Step::Progress => hub.handle(stream, Request::Progress, &store, &mut updates),
                Step::Notify => hub.begin_progress_round(),
            }
            hub.check(&store);
            client.receive(&mut updates);
        }
        for calls in 0.. {
            if !hub.has_work(&store) && client.unreported == 0 {
                break;
            }
            prop_assert!(calls < 10_000, "the hub never ends");
            hub.catch_up(&store, &mut updates);
            hub.check(&store);
            client.receive(&mut updates);
            let bytes = std::mem::take(&mut client.unreported);
            hub.handle(stream, Request::Delivered(bytes), &store, &mut updates);
        }
        prop_assert_eq!(client.incomplete, BTreeSet::new());
        prop_assert!(hub.progress_unanswered.is_empty());
        for (n, (start, range)) in watches.iter().enumerate() {
            let expected: Vec<_> = store
                .history(Revision(*start))
                .filter(|record| range.contains(record.key()))
                .map(|record| (record.modified().0, record.key().into()))
                .collect();
            prop_assert_eq!(client.events.get(&WatchId(n as i64)), Some(&expected), "watch {} from {}", n, start);
        }
        hub.handle(stream, Request::Close, &store, &mut updates);
        while hub.has_work(&store) {
            hub.catch_up(&store, &mut updates);
        }
        hub.check(&store);
        prop_assert_eq!((hub.count(), hub.streams.len(), hub.groups.len()), (0, 0, 0));
    }
}

/// The stream has so many watches that serving them takes several steps. Each step also has a write, so the watches
/// never catch up completely.
#[test]
fn each_request_for_progress_is_answered_while_clients_write() {
    let mut store = Store::default();
    let mut hub = WatchHub::new(Limits::DEFAULT);
    let mut client = Client::default();
    let mut updates = Vec::new();
    let stream = StreamId(1);
    for _ in 0..3 * WATCH_UPDATES_PER_STEP_MAX {
        hub.handle(stream, create(all(), 0), &store, &mut updates);
    }
    for step in 0..400 {
        let mut writer = store.write();
        writer.put(b"b", b"", LeaseId(0));
        let changes = writer.finish();
        hub.applied(&changes, &store, &mut updates);
        if step % 20 == 0 {
            assert_eq!(client.progress.len(), step / 20);
            hub.handle(stream, Request::Progress, &store, &mut updates);
        }
        hub.catch_up(&store, &mut updates);
        assert!(hub.has_work(&store));
        client.receive(&mut updates);
        hub.handle(stream, Request::Delivered(std::mem::take(&mut client.unreported)), &store, &mut updates);
    }
    assert!(
        (0..).zip(&client.progress).all(|(number, revision)| revision.0 >= 20 * number + 2),
        "{:?}",
        client.progress
    );
}

/// Ten thousand watches reconnect at different revisions. No watch may wait for all others.
#[test]
fn no_call_does_more_than_its_share_of_work() {
    let (mut store, mut hub, mut updates) = (Store::default(), WatchHub::default(), Vec::new());
    for _ in 0..1_000 {
        let mut writer = store.write();
        writer.put(b"b", b"", LeaseId(0));
        writer.finish();
    }
    let mut received = 0;
    for n in 0..10_000 {
        hub.handle(StreamId(n), create(prefix(), 2 + n as i64 % 1_000), &store, &mut updates);
    }
    updates.clear();
    let mut calls = 0;
    while hub.has_work(&store) {
        hub.catch_up(&store, &mut updates);
        assert!(updates.len() <= WATCH_UPDATES_PER_STEP_MAX + 1, "{} updates", updates.len());
        let events = updates.drain(..).map(|update| match update.payload {
            Payload::Events(events) => events.len(),
            other => panic!("{other:?}"),
        });
        received += events.sum::<usize>();
        calls += 1;
    }
    assert_eq!(received, 10 * 1_000 * 1_001 / 2);
    let calls_min = 10_000 / WATCH_UPDATES_PER_STEP_MAX;
    assert!(calls < calls_min * 5 / 2, "each watch needs one update, but it took {calls} calls");
}

/// New watches, each with a different range, keep being created at the same old revision, faster than they can be
/// served. A watch at another revision must still get its events.
#[test]
fn new_watches_at_one_revision_do_not_keep_another_waiting() {
    let (mut store, mut hub, mut updates) = (Store::default(), WatchHub::default(), Vec::new());
    for _ in 0..5_000 {
        let mut writer = store.write();
        writer.put(b"b", b"", LeaseId(0));
        writer.finish();
    }
    for step in 0..1_000 {
        for n in 0..2 * WATCH_UPDATES_PER_STEP_MAX {
            let end = RangeEnd::Before(format!("c{step}/{n}").into());
            let request = create(KeyRange { start: Bytes::from_static(b"b"), end }, 2);
            hub.handle(StreamId(1), request, &store, &mut updates);
        }
        if step == 10 {
            hub.handle(StreamId(2), create(prefix(), 4_000), &store, &mut updates);
        }
        updates.clear();
        hub.catch_up(&store, &mut updates);
        if updates.iter().any(|update| update.stream == StreamId(2)) {
            return;
        }
    }
    panic!("the watch of the second stream has received nothing");
}

/// A hub with this many watches. Each has its own range, and all ranges contain the keys from `a` to `c`.
fn with_overlapping_watches(watches: usize, store: &Store) -> WatchHub {
    let (mut hub, mut updates) = (WatchHub::default(), Vec::new());
    for n in 0..watches {
        let end = RangeEnd::Before(format!("c{n}").into());
        let request = create(KeyRange { start: Bytes::from_static(b"a"), end }, 0);
        hub.handle(StreamId(n as u64), request, store, &mut updates);
    }
    hub
}

/// Runs the hub until all watches have caught up, and returns the updates. Asserts that no step exceeds the limit on
/// updates.
fn catch_up(hub: &mut WatchHub, store: &Store) -> Vec<WatchUpdate> {
    let mut all = Vec::new();
    while hub.has_work(store) {
        let mut updates = Vec::new();
        hub.catch_up(store, &mut updates);
        assert!(updates.len() <= WATCH_UPDATES_PER_STEP_MAX, "{} updates", updates.len());
        all.extend(updates);
    }
    all
}

#[test]
fn watches_of_different_ranges_share_the_limit_of_a_step() {
    let (mut store, mut updates) = (Store::default(), Vec::new());
    let mut hub = with_overlapping_watches(4 * WATCH_UPDATES_PER_STEP_MAX, &store);
    let changes = put(&mut store, &[1]);
    hub.applied(&changes, &store, &mut updates);
    assert_eq!(updates.len(), WATCH_UPDATES_PER_STEP_MAX);
    assert_eq!(catch_up(&mut hub, &store).len(), 3 * WATCH_UPDATES_PER_STEP_MAX);
}

/// One revision has a thousand changes, and each change matches a thousand watches.
#[test]
fn many_changes_for_many_watches_are_read_from_history() {
    let (mut store, mut updates) = (Store::default(), Vec::new());
    let mut hub = with_overlapping_watches(1_000, &store);
    let mut writer = store.write();
    (0..1_000).for_each(|n| drop(writer.put(format!("b{n}").as_bytes(), b"", LeaseId(0))));
    let changes = writer.finish();
    hub.applied(&changes, &store, &mut updates);
    assert_eq!(updates, []);
    let events = |update: &WatchUpdate| match &update.payload {
        Payload::Events(events) => events.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(catch_up(&mut hub, &store).iter().map(events).sum::<usize>(), 1_000_000);
}

#[test]
fn watches_that_fall_behind_together_share_what_is_read() {
    let mut store = Store::default();
    let mut hub = with_overlapping_watches(5_000, &store);
    put(&mut store, &[1]);
    hub.changed_since(Revision(1));
    assert_eq!(catch_up(&mut hub, &store).len(), 5_000);
    let slices = hub.behind.begin_slice();
    assert!(slices < 20, "{slices} slices of history were read");
}

#[test]
fn a_long_change_leaves_watches_of_other_keys_alone() {
    let (mut store, mut updates) = (Store::default(), Vec::new());
    let mut hub = with_overlapping_watches(5_000, &store);
    let mut writer = store.write();
    writer.put(b"z", b"", LeaseId(0));
    writer.finish();
    hub.changed_since(Revision(1));
    hub.catch_up(&store, &mut updates);
    assert_eq!((updates, hub.live.len(), hub.has_work(&store)), (vec![], 5_000, false));
}

#[test]
fn events_are_encoded_as_prost_does() {
    let mut store = Store::default();
    put(&mut store, &[1]);
    put(&mut store, &[1, 2]);
    let mut writer = store.write();
    writer.delete(&prefix());
    writer.finish();
    for previous in [false, true] {
        let event = |record: &Record| {
            let previous = if previous { store.before(record).cloned() } else { None };
            Event { record: record.clone(), previous }
        };
        let events = Events::new(store.history(Revision(0)).map(event).collect());
        let proto = events.iter().map(|event| {
            let kv = match event.record.to_proto() {
                kv if !event.record.is_tombstone() => kv,
                kv => mvccpb::KeyValue { key: kv.key, mod_revision: kv.mod_revision, ..Default::default() },
            };
            let prev_kv = event.previous.as_ref().map(Record::to_proto);
            mvccpb::Event { r#type: i32::from(event.record.is_tombstone()), kv: Some(kv), prev_kv }
        });
        let proto: Vec<_> = proto.collect();
        for from in 0..=proto.len() {
            let rest = events.get(from).map_or(Position { main: 99, sub: 0 }, |event| *event.record.position());
            let expected = etcdserverpb::WatchResponse { events: proto[from..].to_vec(), ..Default::default() };
            let expected = prost::Message::encode_to_vec(&expected);
            for bytes_max in [1, 1_300_000, usize::MAX] {
                let parts: Vec<_> = events.since(rest).encoded(bytes_max).collect();
                assert!(parts.concat() == expected);
                assert!(parts.len() == events.since(rest).len() || parts.iter().all(|part| part.len() < bytes_max));
            }
        }
    }
}

#[test]
fn a_watch_that_needs_compacted_events_is_canceled() {
    let (mut store, mut hub, mut updates) = (Store::default(), WatchHub::default(), Vec::new());
    for key in 0..5 {
        put(&mut store, &[key]);
    }
    store.compact_at_once(Revision(4));
    let Request::Create(old) = create(prefix(), 3) else { unreachable!("`create` makes no other request") };
    hub.handle(StreamId(1), Request::Create(Create { id: WatchId(7), ..old }), &store, &mut updates);
    hub.handle(StreamId(1), create(prefix(), 4), &store, &mut updates);
    hub.catch_up(&store, &mut updates);
    let canceled = updates.iter().filter_map(|update| match update {
        WatchUpdate { watch, payload: Payload::Canceled(reason), .. } => Some((*watch, *reason)),
        _ => None,
    });
    assert_eq!(canceled.collect::<Vec<_>>(), [(WatchId(7), Canceled::Compacted(Revision(4)))]);
    // As in etcd, the id is free only after the client has canceled the watch, too.
    for expected in ["mvcc: duplicate watch ID provided on the WatchStream", ""] {
        updates.clear();
        let Request::Create(again) = create(prefix(), 4) else { unreachable!("`create` makes no other request") };
        let again = Request::Create(Create { id: WatchId(7), ..again });
        hub.handle(StreamId(1), again, &store, &mut updates);
        let is_invalid = updates[0].payload == Payload::Canceled(Canceled::Invalid(expected));
        assert_eq!(is_invalid, !expected.is_empty(), "{updates:?}");
        hub.handle(StreamId(1), Request::Cancel(WatchId(7)), &store, &mut updates);
    }
    hub.check(&store);
}

#[test]
fn invalid_requests_are_rejected_with_etcds_texts() {
    #[track_caller]
    fn check(request: Request, reason: &'static str) {
        let (store, mut hub, mut updates) = (Store::default(), WatchHub::default(), Vec::new());
        let Request::Create(first) = create(prefix(), 0) else { unreachable!() };
        hub.handle(StreamId(1), Request::Create(Create { id: WatchId(5), ..first }), &store, &mut updates);
        hub.handle(StreamId(1), request, &store, &mut updates);
        let update = updates.last().expect("the request is answered");
        assert_eq!((update.watch, &update.payload), (WatchId(-1), &Payload::Canceled(Canceled::Invalid(reason))));
    }
    let Request::Create(plain) = create(prefix(), 0) else { unreachable!() };
    let empty = KeyRange { start: Bytes::from_static(b"d"), end: RangeEnd::Before(Bytes::from_static(b"b")) };
    check(create(prefix(), -1), "etcdserver: mvcc: required revision has been compacted");
    check(create(empty, 0), "mvcc: watcher range is empty");
    check(Request::Create(Create { id: WatchId(5), ..plain }), "mvcc: duplicate watch ID provided on the WatchStream");
}

#[test]
fn overlapping_ranges_count_as_work_although_their_watches_get_no_events() {
    const KEYS: usize = 200;
    for is_live in [true, false] {
        let mut store = Store::default();
        let mut hub = WatchHub::new(Limits::DEFAULT);
        let mut updates = Vec::new();
        for number in 0..10_000 {
            let Request::Create(create) = create(KeyRange { start: number.to_string().into(), ..all() }, 0) else {
                unreachable!()
            };
            let filter = Filter { no_puts: true, no_deletes: false };
            hub.handle(StreamId(1), Request::Create(Create { filter, ..create }), &store, &mut Vec::new());
        }
        let mut writer = store.write();
        (0..KEYS).for_each(|key| drop(writer.put(&[b'a', key as u8], b"", LeaseId(0))));
        let changes = writer.finish();
        if is_live {
            assert!(hub.applied(&changes, &store, &mut updates) >= hub.limits.watch_slice_records_max);
        } else {
            hub.handle(StreamId(2), create(all(), 1), &store, &mut updates);
        }
        let mut steps = 0;
        while hub.has_work(&store) {
            hub.catch_up(&store, &mut updates);
            steps += 1;
        }
        assert!((KEYS / 10..2 * KEYS).contains(&steps), "{steps} steps, live: {is_live}");
        let mut client = Client::default();
        client.receive(&mut updates);
        assert_eq!(client.events.values().flatten().count(), if is_live { 0 } else { KEYS });
    }
}
