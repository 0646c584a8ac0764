//! A client with several watchers on one stream.
//!
//! A watcher watches one range of keys. When its watch ends, it creates a new watch that resumes where the old one
//! stopped. Watches also end without any fault, because their watchers cancel them, or because the client changes to
//! another node.
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use detcd_history::{Event, Keys, NO_ANSWER, STREAM_ENDED, Text, Token, Watch, Watched, WatcherId};
use detcd_node::{config::KeepAlive, proto::etcdserverpb as pb, runtime::host::Net};
use detcd_oracle::model::Refusal;
use detcd_world::{
    executor::{self, SimTime},
    seed::Seed,
};
use futures::{
    channel::mpsc,
    future::{Either, LocalBoxFuture, select},
};
use pb::watch_request::RequestUnion;
use tonic::Streaming;

use super::{Channel, Common, Endpoints, SharedKnown, WorkloadOptions, accounts, convert, edges, keys_end};
use crate::{injected_bugs::InjectedBug, monitor::recorder::Recorder};

/// The pause before the client opens another stream, or a watcher acts again.
const PAUSE: Duration = Duration::from_millis(100);
/// The possible lifetimes of a stream or a watch that does not fail, in milliseconds.
const DURATIONS_MS: [u64; 4] = [500, 2_000, 10_000, 30_000];
/// The longest time between two requests for a progress notification, in milliseconds.
const PROGRESS_MS: u64 = 2_000;
/// The share of watches that begin at the newest revision, and not where the last watch has ended.
const FROM_NOW_PERCENT: u64 = 15;
const SMALL_ID_MAX: i64 = 8;
/// The id in a progress notification for all watches of a stream.
const ALL_WATCHES: i64 = -1;
/// One client in this many reads slowly.
const SLOW: u64 = 4;
/// The longest pause of a slow reader after a response, in milliseconds.
const SLOW_MS: u64 = 200;

pub struct WatchClient {
    net: Arc<dyn Net>,
    recorder: Recorder,
    time: SimTime,
    seed: Seed,
    endpoints: Endpoints,
    timeout: Duration,
    keep_alive: KeepAlive,
    is_slow: bool,
    /// Whether the client asks for the events of a large revision in fragments.
    takes_fragments: bool,
    /// Whether some watches begin at the last compaction, or near the newest revision.
    has_edges: bool,
    watchers: Vec<Watcher>,
    /// The number of streams that the client has opened.
    streams: u64,
    known: SharedKnown,
    users: u64,
    bug: Option<InjectedBug>,
    /// The token of the current stream, and its text. This client never logs in: it takes a token of another client.
    token: Option<(Token, Text)>,
}

struct Watcher {
    id: WatcherId,
    keys: Keys,
    seed: Seed,
    /// The revision from which the watch resumes. 0 before the first watch.
    next: i64,
    /// The number of watches that the watcher has created.
    watches: u64,
    state: State,
    /// The time at which the watcher next creates or cancels a watch.
    acts_at: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    /// The watcher has asked for a watch.
    Asked,
    /// The watch has this id.
    Open(i64),
    /// The watcher has cancelled the watch with this id.
    Cancelled(i64),
}

impl State {
    fn id(self) -> Option<i64> {
        match self {
            State::Open(id) | State::Cancelled(id) => Some(id),
            State::Idle | State::Asked => None,
        }
    }
}

/// A stream while it is open.
struct Stream {
    /// Watches that a compaction has ended. As in etcd, their ids are not free until the client cancels them, too.
    compacted: BTreeSet<i64>,
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    /// The watchers that wait for their watch, in the order of their requests.
    asked: VecDeque<usize>,
    /// The revision in the latest header.
    revision: i64,
    heard_at: Duration,
    /// The fragments of a response so far.
    partial: Option<pb::WatchResponse>,
    /// Whether a watch was denied, so that the client wants another token.
    was_denied: bool,
}

pub fn draw_watched_keys(seed: Seed, options: &WorkloadOptions) -> Keys {
    let mut draw = seed.draws();
    if options.has_edges && draw.chance(60) {
        let keys = edges::span(&mut draw, options.keys, |number| options.key(number));
        // The server refuses to watch an empty range, so watch only the start key in that case.
        return if keys.contains(&keys.start) { keys } else { Keys::one(keys.start) };
    }
    Keys { start: options.key(draw.below(options.keys)), end: (draw.below(3) != 0).then(keys_end) }
}

impl WatchClient {
    pub fn new(number: u64, net: Arc<dyn Net>, common: &Common) -> WatchClient {
        let Common { options, nodes, recorder, .. } = common;
        let (nodes, seed) = (*nodes, common.seed.child("watcher", number));
        let watcher = |slot| {
            let seed = seed.child("range", slot);
            Watcher {
                id: WatcherId(number * WatcherId::PER_STREAM + slot),
                keys: draw_watched_keys(seed, options),
                seed,
                next: 0,
                watches: 0,
                state: State::Idle,
                acts_at: Duration::ZERO,
            }
        };
        WatchClient {
            net,
            recorder: recorder.clone(),
            time: SimTime::current(),
            seed,
            endpoints: Endpoints::new(nodes, seed.child("first endpoint", 0).draws().below(nodes as u64), seed),
            timeout: Duration::from_millis(options.timeout_ms),
            keep_alive: options.keep_alive(),
            is_slow: seed.child("slow", 0).draws().below(SLOW) == 0,
            takes_fragments: seed.child("fragments", 0).draws().chance(options.fragment_percent),
            has_edges: options.has_edges,
            watchers: (0..options.watches).map(watcher).collect(),
            streams: 0,
            known: common.known.clone(),
            users: options.users,
            bug: common.bug,
            token: None,
        }
    }

    /// Watches until it is dropped at the end of the run.
    pub fn run(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.watch_forever())
    }

    async fn watch_forever(mut self) {
        loop {
            self.streams += 1;
            self.token = self.draw_token();
            let (reason, wanted) = match self.stream().await {
                Ok(()) => ("the client changes to another node".to_owned(), true),
                Err(reason) => (reason, false),
            };
            for watcher in &mut self.watchers {
                if watcher.state != State::Idle {
                    watcher.state = State::Idle;
                    let what = Watched::Ended { reason: reason.clone(), wanted, compacted: 0 };
                    self.recorder.record(Event::Watch { watcher: watcher.id, what });
                }
            }
            self.endpoints.change();
            self.time.sleep_until(self.time.now() + PAUSE).await;
        }
    }

    fn draw_token(&self) -> Option<(Token, Text)> {
        let user = accounts::user(self.seed.child("user", self.streams).draws().between(0, self.users));
        let accounts = &self.known.lock().accounts;
        let token = accounts.token(&user)?;
        let other = self.bug.and_then(|bug| accounts.token(&bug.user_of_watches()?));
        let text = accounts.text(other.as_ref().unwrap_or(&token));
        Some((token, text))
    }

    /// Watches over one stream until it ends, or until the client changes to another node by itself.
    async fn stream(&mut self) -> Result<(), String> {
        let mut draw = self.seed.child("stream", self.streams).draws();
        let lasts = Duration::from_millis(draw.one_of(&DURATIONS_MS));
        let (requests, receiver) = mpsc::unbounded();
        let mut stream = Stream {
            requests,
            asked: VecDeque::new(),
            compacted: BTreeSet::new(),
            revision: 0,
            partial: None,
            was_denied: false,
            heard_at: self.time.now(),
        };
        for at in 0..self.watchers.len() {
            self.ask(at, &mut stream)?;
        }
        let mut responses = self.open(receiver).await?;
        let until = self.time.now() + lasts;
        let mut progress_at = self.time.now();
        loop {
            let now = self.time.now();
            if now >= until || stream.was_denied {
                return Ok(());
            }
            if now >= progress_at {
                progress_at = now + Duration::from_millis(draw.between(1, PROGRESS_MS));
                self.recorder
                    .record(Event::ProgressAsked { client: self.watchers[0].id.client(), stream: self.streams });
                stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))?;
            }
            for at in (0..self.watchers.len()).filter(|at| now >= self.watchers[*at].acts_at).collect::<Vec<_>>() {
                self.act(at, &mut stream)?;
            }
            let is_silent = now >= stream.heard_at + 2 * self.timeout + Duration::from_millis(PROGRESS_MS);
            if is_silent && !self.is_slow && self.expects_progress(&stream) {
                return Err(NO_ANSWER.to_owned());
            }
            let acts_at = self.watchers.iter().map(|watcher| watcher.acts_at).min().unwrap_or(until);
            let wakes_at = acts_at.min(until).min(progress_at);
            let mut sleep = self.time.sleep_until(wakes_at);
            while let Either::Left((response, _)) = select(std::pin::pin!(next(&mut responses)), &mut sleep).await {
                stream.heard_at = self.time.now();
                self.take(response?, &mut stream)?;
                if self.is_slow {
                    let pause = Duration::from_millis(draw.below(SLOW_MS));
                    self.time.sleep_until(self.time.now() + pause).await;
                    // Without this check a client with a backlog would never act, because `select` prefers a response.
                    if self.time.now() >= wakes_at {
                        break;
                    }
                }
            }
        }
    }

    async fn open(
        &self,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    ) -> Result<Streaming<pb::WatchResponse>, String> {
        let node = self.endpoints.current();
        let open = async {
            let mut channel = Channel::connect_with(&*self.net, node, self.keep_alive).await?;
            channel.token = self.token.as_ref().map(|(_, text)| text.clone());
            let mut client = pb::watch_client::WatchClient::with_origin(channel, Channel::origin(node));
            Ok(client.watch(requests).await.map_err(|status| status.to_string())?.into_inner())
        };
        executor::timeout(self.timeout, open).await.ok_or(NO_ANSWER)?
    }

    /// Makes `watchers[at]` create a watch if it has none, or cancel its watch if one is open.
    fn act(&mut self, at: usize, stream: &mut Stream) -> Result<(), String> {
        let watcher = &mut self.watchers[at];
        match watcher.state {
            State::Idle => self.ask(at, stream),
            State::Open(id) => {
                watcher.state = State::Cancelled(id);
                watcher.acts_at = self.time.now() + PAUSE;
                stream.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id }))
            }
            State::Asked | State::Cancelled(_) => {
                watcher.acts_at = self.time.now() + PAUSE;
                Ok(())
            }
        }
    }

    fn ask(&mut self, at: usize, stream: &mut Stream) -> Result<(), String> {
        let small_ids = self.free_small_ids(stream);
        let watcher = &mut self.watchers[at];
        watcher.watches += 1;
        let mut draw = watcher.seed.child("watch", watcher.watches).draws();
        let is_later = watcher.next > 0 && draw.chance(15);
        let mut watch = Watch {
            keys: watcher.keys.clone(),
            start: watcher.next + if is_later { draw.between(1, 10) as i64 } else { 0 },
            previous: draw.chance(50),
            no_puts: draw.chance(10),
            no_deletes: draw.chance(10),
            progress: false,
            is_slow: self.is_slow,
            token: self.token.as_ref().map(|(token, _)| token.clone()),
        };
        // The server chooses an id if the client does not.
        let large_id = (watcher.id.0 + 1) * 1_000 + watcher.watches;
        let own_id = if small_ids.is_empty() { large_id as i64 } else { draw.one_of(&small_ids) };
        let watch_id = if draw.chance(30) { own_id } else { 0 };
        watch.progress = draw.chance(50);
        if self.has_edges && draw.chance(30) {
            let known = self.known.lock();
            let start = draw.one_of(&[known.compacted, known.revision - 20, known.revision]);
            watch.start = edges::near(&mut draw, start).max(1);
        }
        if draw.chance(FROM_NOW_PERCENT) {
            watch.start = 0;
        }
        let create = pb::WatchCreateRequest { watch_id, fragment: self.takes_fragments, ..convert::watch(&watch) };
        (watcher.next, watcher.state) = (watch.start, State::Asked);
        watcher.acts_at = self.time.now() + Duration::from_millis(draw.one_of(&DURATIONS_MS));
        stream.asked.push_back(at);
        let (id, node, number) = (watcher.id, self.endpoints.current(), self.streams);
        self.recorder.record(Event::Watch { watcher: id, what: Watched::Asked { node, stream: number, watch } });
        stream.send(RequestUnion::CreateRequest(create))
    }

    /// Returns small watch ids that are unused on this stream, and that the server would soon assign by itself. Returns
    /// none while a create request is unanswered, because the server may be assigning one of these ids.
    fn free_small_ids(&self, stream: &Stream) -> Vec<i64> {
        if self.watchers.iter().any(|watcher| watcher.state == State::Asked) {
            return Vec::new();
        }
        let is_taken = |id: &i64| self.watchers.iter().any(|watcher| watcher.state.id() == Some(*id));
        (1..=SMALL_ID_MAX).filter(|id| !is_taken(id) && !stream.compacted.contains(id)).collect()
    }

    /// Whether the server is expected to answer progress requests. It does not answer them while any watch on the
    /// stream has a start revision in the future.
    fn expects_progress(&self, stream: &Stream) -> bool {
        self.watchers.iter().all(|watcher| watcher.next <= stream.revision + 1)
    }

    fn take(&mut self, response: pb::WatchResponse, stream: &mut Stream) -> Result<(), String> {
        let whole = if self.takes_fragments { stream.join(response) } else { Some(response) };
        let Some(response) = whole else { return Ok(()) };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        stream.revision = revision;
        if response.created {
            let at = stream.asked.pop_front().ok_or("the server created a watch that nobody asked for")?;
            if response.canceled {
                stream.was_denied |= is_denied(&response);
                self.ended(at, response);
            } else {
                let watcher = &mut self.watchers[at];
                watcher.state = State::Open(response.watch_id);
                if watcher.next == 0 {
                    watcher.next = revision + 1;
                }
                self.record(at, Watched::Created { revision });
            }
            return Ok(());
        }
        let of_watch = |watcher: &Watcher| {
            watcher.state.id().is_some_and(|id| response.watch_id == ALL_WATCHES || response.watch_id == id)
        };
        let concerned: Vec<_> = (0..self.watchers.len()).filter(|at| of_watch(&self.watchers[*at])).collect();
        if response.events.is_empty() && !response.canceled {
            for at in concerned {
                let watcher = &mut self.watchers[at];
                watcher.next = watcher.next.max(revision + 1);
                self.record(at, Watched::Progress { revision, is_answer: response.watch_id == ALL_WATCHES });
            }
            return Ok(());
        }
        if response.compact_revision != 0 {
            stream.compacted.insert(response.watch_id);
        } else if response.canceled && concerned.is_empty() && stream.compacted.remove(&response.watch_id) {
            // This confirms the client's cancellation of a watch that a compaction had already ended.
            return Ok(());
        }
        let [at] = concerned[..] else { return Err(format!("there is no watch {}", response.watch_id)) };
        if response.canceled {
            self.ended(at, response);
            return Ok(());
        }
        let events: Vec<_> = response.events.into_iter().map(convert::watched).collect();
        let last = events.iter().map(|event| event.kv.modified).max().unwrap_or(0);
        self.watchers[at].next = self.watchers[at].next.max(last + 1);
        self.record(at, Watched::Events { revision, events });
        Ok(())
    }

    /// Handles a response with which the server has ended the watch.
    fn ended(&mut self, at: usize, response: pb::WatchResponse) {
        let watcher = &mut self.watchers[at];
        let wanted = matches!(watcher.state, State::Cancelled(_)) || is_denied(&response);
        watcher.state = State::Idle;
        watcher.acts_at = self.time.now() + PAUSE;
        let (reason, compacted) = (response.cancel_reason, response.compact_revision);
        watcher.next = watcher.next.max(compacted);
        self.record(at, Watched::Ended { reason, wanted, compacted });
    }

    fn record(&self, at: usize, what: Watched) {
        self.recorder.record(Event::Watch { watcher: self.watchers[at].id, what });
    }
}

impl Stream {
    /// Joins fragments, and returns a response once it is whole. Like etcd's Go client, this loses any other response
    /// that arrives between two fragments.
    fn join(&mut self, response: pb::WatchResponse) -> Option<pb::WatchResponse> {
        match &mut self.partial {
            None => self.partial = Some(response),
            Some(partial) if partial.watch_id == response.watch_id => {
                partial.events.extend(response.events);
                partial.fragment = response.fragment;
            }
            Some(_) => {}
        }
        self.partial.take_if(|partial| !partial.fragment)
    }

    fn send(&self, request: RequestUnion) -> Result<(), String> {
        let sent = self.requests.unbounded_send(pb::WatchRequest { request_union: Some(request) });
        sent.map_err(|_| "the stream is closed".to_owned())
    }
}

fn is_denied(response: &pb::WatchResponse) -> bool {
    response.created && Refusal::of(&response.cancel_reason).is_some_and(Refusal::is_denial)
}

async fn next(responses: &mut Streaming<pb::WatchResponse>) -> Result<pb::WatchResponse, String> {
    match responses.message().await {
        Ok(Some(response)) => Ok(response),
        Ok(None) => Err(STREAM_ENDED.to_owned()),
        Err(status) => Err(status.to_string()),
    }
}
