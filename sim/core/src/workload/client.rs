//! A client that makes calls over one connection.
use std::{collections::VecDeque, pin::Pin, sync::Arc, time::Duration};

use detcd_history::{Event, NO_ANSWER, NodeNumber, OpId, Outcome, Request, Text, Token, WAITED_ENOUGH};
use detcd_node::{config::KeepAlive, runtime::host::Net};
use detcd_oracle::model::{Refusal, is_refusal};
use detcd_world::{
    executor::{self, SimTime},
    seed::Seed,
};
use futures::{
    StreamExt,
    future::{Either, LocalBoxFuture, select},
    stream::FuturesUnordered,
};
use tokio::sync::OnceCell;

use super::{Channel, Common, End, Endpoints, PlannedCall, Wire, accounts, draw_request, wire::unanswered};

/// The probability with which a burst ends after each of its calls.
const BURST_END_PERCENT: u64 = 25;
/// The pause after a burst is this many times the mean pause between calls. That keeps the average number of calls per
/// second the same as without bursts.
const BURST_PAUSE: f64 = 100.0 / BURST_END_PERCENT as f64;
/// In a run that changes users and roles, the percentage of calls that carry no token, a wrong token, or an earlier
/// token.
const ODD_TOKEN_PERCENT: u64 = 12;
/// The pause before a call of the setup is retried.
const SETUP_PAUSE: Duration = Duration::from_millis(50);

/// A simulated client. Each of its random choices has a seed of its own, named after what it decides and its number. So
/// a call that fails, or takes longer, changes no other choice.
pub struct Client {
    number: u64,
    common: Common,
    net: Arc<dyn Net>,
    time: SimTime,
    seed: Seed,
    endpoints: Endpoints,
    connection: Arc<Connection>,
    calls: u64,
    /// The number of calls in a row that have failed over the current connection.
    failures: u32,
    /// The pending logins, and the calls to retry after those logins. The client makes these before any new call.
    again: VecDeque<Intent>,
}

/// A call that a client intends to make.
struct Intent {
    request: Request,
    token: Option<Token>,
    /// The user as whom the client logs in if its token is refused.
    user: Option<Text>,
    /// For a login, the request that is retried after it.
    then: Option<Request>,
}

/// A connection to a node. The first call connects, and the others wait for it.
struct Connection {
    node: NodeNumber,
    channel: OnceCell<Channel>,
}

/// A call that has returned.
struct Done {
    connection: Arc<Connection>,
    intent: Intent,
    outcome: Outcome,
}

type Call = Pin<Box<dyn Future<Output = Done> + Send>>;

impl Client {
    pub fn new(number: u64, net: Arc<dyn Net>, common: &Common) -> Client {
        let seed = common.seed.child("client", number);
        let endpoints = Endpoints::new(common.nodes, number, seed);
        Client {
            number,
            common: common.clone(),
            net,
            time: SimTime::current(),
            seed,
            connection: Connection::new(endpoints.current()),
            endpoints,
            calls: 0,
            failures: 0,
            again: VecDeque::new(),
        }
    }

    /// Makes random calls until `end` says to stop.
    pub fn run(self, end: End) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.make_calls(end))
    }

    async fn make_calls(mut self, end: End) {
        if self.number == 0 && self.common.options.users > 0 {
            self.set_up_users(&end).await;
        }
        let mean_ns = self.common.options.clients as f64 * 1e9 / self.common.options.ops_per_second as f64;
        let (mut next, mut open) = (self.time.now(), FuturesUnordered::<Call>::new());
        let mut has_gone_back = false;
        loop {
            let percent = if end.is_late(next) { self.common.options.late_rate_percent } else { 100 };
            let mean_ns = mean_ns * (100.0 / percent as f64);
            next = self.common.options.skip_rest((next + self.pause(mean_ns)).max(self.time.now()));
            if end.has_come(next) {
                break;
            }
            self.wait_until(next, &mut open).await;
            if open.len() as u64 >= self.common.options.calls_at_once
                && let Some(done) = open.next().await
            {
                self.returned(done);
            }
            if end.has_come(self.time.now()) {
                break;
            }
            if !has_gone_back && end.spreads() {
                has_gone_back = true;
                self.endpoints = Endpoints::new(self.common.nodes, self.number, self.seed);
                self.connection = Connection::new(self.endpoints.current());
            }
            let intent = self.next_intent();
            open.push(self.call(OpId::new(self.number, self.calls), intent));
        }
        while open.next().await.is_some() {}
    }

    /// Turns access control on while the other clients make their calls. Each call of the setup is retried until it
    /// succeeds or the store refuses it, because a refusal shows that an earlier attempt has succeeded.
    async fn set_up_users(&mut self, end: &End) {
        for request in accounts::setup(&self.common.options) {
            while !end.has_come(self.time.now()) {
                self.calls += 1;
                let intent = Intent::once(Request::Auth(request.clone()), None);
                let done = self.call(OpId::new(self.number, self.calls), intent).await;
                let is_done = done.outcome.trouble().is_none_or(is_refusal);
                self.returned(done);
                if is_done {
                    break;
                }
                self.time.sleep_until(self.time.now() + SETUP_PAUSE).await;
            }
        }
        self.common.known.lock().accounts.is_set_up = true;
    }

    /// Makes these calls, and no random ones.
    pub async fn make(mut self, calls: Vec<PlannedCall>) {
        let mut open = FuturesUnordered::<Call>::new();
        for call in calls {
            self.wait_until(Duration::from_micros(call.at_us), &mut open).await;
            if self.connection.node != call.node() {
                self.connection = Connection::new(call.node());
            }
            open.push(self.call(call.op(), Intent::once(call.request, call.token)));
        }
        while open.next().await.is_some() {}
    }

    /// Waits until this time, and handles the calls that return meanwhile.
    async fn wait_until(&mut self, time: Duration, open: &mut FuturesUnordered<Call>) {
        let mut sleep = self.time.sleep_until(time);
        while !open.is_empty()
            && let Either::Left((done, _)) = select(open.next(), &mut sleep).await
        {
            self.returned(done.expect("a call is open"));
        }
        sleep.await;
    }

    /// Picks the pause before the next call. It is random, between zero and twice the mean, so that clients do not call
    /// in lockstep. A client that may have several calls open sends bursts instead, so that members receive the calls
    /// together: most of its pauses are zero, and the rest are longer.
    fn pause(&self, mean_ns: f64) -> Duration {
        let mut draw = self.seed.child("pause", self.calls).draws();
        let bursts = self.common.options.calls_at_once > 1;
        let (pauses, length) = if bursts { (draw.chance(BURST_END_PERCENT), BURST_PAUSE) } else { (true, 1.0) };
        if pauses { Duration::from_nanos((mean_ns * 2.0 * length * draw.unit()) as u64) } else { Duration::ZERO }
    }

    fn next_intent(&mut self) -> Intent {
        let seed = self.seed.child("call", self.calls);
        self.calls += 1;
        let (options, known) = (&self.common.options, self.common.known.lock());
        if let Some(intent) = self.again.pop_front() {
            return Intent { token: intent.user.as_ref().and_then(|user| known.accounts.token(user)), ..intent };
        }
        let request = draw_request(seed, format!("c{}-{}", self.number, self.calls), options, &known);
        if options.users == 0 {
            return Intent::once(request, None);
        }
        let mut draw = seed.child("caller", 0).draws();
        if options.mix.auth > 0 && draw.chance(ODD_TOKEN_PERCENT) {
            return Intent::once(request, known.accounts.odd_token(&mut draw));
        }
        let user = accounts::draw_user(&mut draw, &request, options);
        Intent { request, token: known.accounts.token(&user), user: Some(user), then: None }
    }

    fn call(&self, op: OpId, intent: Intent) -> Call {
        let client = self.number;
        let (connection, net, recorder) = (self.connection.clone(), self.net.clone(), self.common.recorder.clone());
        let (keep_alive, bug) = (self.common.options.keep_alive(), self.common.bug);
        let (timeout, known) = (Duration::from_millis(self.common.options.timeout_ms), self.common.known.clone());
        let awaits_greeting = self.common.options.awaits_greeting;
        let mut draw = self.seed.child("way", op.call()).draws();
        let uses_gateway = draw.chance(self.common.options.gateway_percent);
        let requires_leader = draw.chance(self.common.options.require_leader_percent);
        let streams_ranges = draw.chance(self.common.options.range_stream_percent);
        Box::pin(async move {
            let Intent { request, token, .. } = &intent;
            let text = token.as_ref().map(|token| {
                let accounts = &known.lock().accounts;
                let other = bug.and_then(|bug| accounts.token(&bug.user_of_call(request, &token.user)?));
                accounts.text(other.as_ref().unwrap_or(token))
            });
            let node = connection.node;
            recorder.record(Event::Call {
                op,
                client,
                node,
                request: request.clone(),
                token: token.clone(),
                requires_leader,
            });
            let send = async {
                let mut channel = match connection.channel(&*net, keep_alive, awaits_greeting).await {
                    Ok(channel) => channel,
                    Err(error) => return Outcome::Failed(error), // Nothing was sent.
                };
                (channel.uses_gateway, channel.streams_ranges, channel.token) = (uses_gateway, streams_ranges, text);
                Wire { channel, origin: Channel::origin(node), op, requires_leader }.call(request).await
            };
            let answer = executor::timeout(timeout, send).await;
            let mut outcome = answer.unwrap_or_else(|| unanswered(request, NO_ANSWER.to_owned()));
            if let (Some(bug), Outcome::Ok(answer)) = (bug, &mut outcome) {
                bug.alter_answer(request, answer);
            }
            recorder.record(Event::Return { op, outcome: outcome.clone() });
            known.lock().accounts.learn(op, request, &outcome);
            Done { connection, intent, outcome }
        })
    }

    /// Plans a retry. Like etcd's clients, the client logs in if its token is refused, and then retries the call.
    /// Another client may have logged in already.
    fn plan_repetition(&mut self, Intent { request, token, user, then }: Intent, outcome: &Outcome) {
        let Some(user) = user else { return };
        let accounts = &self.common.known.lock().accounts;
        let log_in = |then| (Request::Auth(accounts.log_in(&user)), Some(then));
        let (request, then) = match (then, outcome.trouble().map(Refusal::of)) {
            (Some(then), None) => (then, None),
            (Some(then), Some(None)) => log_in(then),
            (None, Some(Some(refusal))) if refusal.needs_log_in() && accounts.token(&user) == token => log_in(request),
            (None, Some(Some(refusal))) if refusal.needs_log_in() => (request, None),
            _ => return,
        };
        self.again.push_back(Intent { request, token: None, user: Some(user), then });
    }

    /// Handles a call that has returned. The client moves to another node if its current node has not answered, or has
    /// failed twice in a row.
    fn returned(&mut self, done: Done) {
        let Done { connection, intent, outcome } = done;
        self.common.known.lock().learn(&intent.request, &outcome);
        self.plan_repetition(intent, &outcome);
        if !Arc::ptr_eq(&connection, &self.connection) {
            return;
        }
        match outcome.trouble() {
            None => self.failures = 0,
            // A refusal is a correct answer.
            Some(why) if is_refusal(why) || why.starts_with("InvalidArgument") => self.failures = 0,
            Some(why) if why.starts_with(WAITED_ENOUGH) => {}
            Some(why) => {
                self.failures += 1;
                if why == NO_ANSWER || self.failures >= 2 {
                    self.failures = 0;
                    self.endpoints.change();
                    self.connection = Connection::new(self.endpoints.current());
                }
            }
        }
    }
}

impl Intent {
    /// An intent whose call is not retried.
    fn once(request: Request, token: Option<Token>) -> Intent {
        Intent { request, token, user: None, then: None }
    }
}

impl Connection {
    fn new(node: NodeNumber) -> Arc<Connection> {
        Arc::new(Connection { node, channel: OnceCell::new() })
    }

    async fn channel(&self, net: &dyn Net, keep_alive: KeepAlive, awaits_greeting: bool) -> Result<Channel, String> {
        let connect = || async {
            match awaits_greeting {
                true => Channel::connect_greeted(net, self.node, keep_alive).await,
                false => Channel::connect_with(net, self.node, keep_alive).await,
            }
        };
        self.channel.get_or_try_init(connect).await.cloned()
    }
}
