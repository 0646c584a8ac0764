//! Imitates clients and peers that send malformed or unusual requests. A member must answer as `odd_requests.toml`
//! specifies, and keep running.
use std::sync::LazyLock;

use detcd_sim_core::{faults::context::Injection, workload::accounts::near_miss};
use detcd_world::addresses::{client_url, metrics_url, peer_url};
use serde::Deserialize;

use super::exchange::{Exchange, Response, is_excuse};
use crate::trials;

/// The timeout of a request, in election timeouts.
const TIMEOUT_ELECTIONS: u32 = 5;

/// The beginning of a header value that stands for a near miss of the rest.
const NEAR: &str = "near ";

static TABLE: LazyLock<Vec<Row>> = LazyLock::new(|| {
    #[derive(Deserialize)]
    struct File {
        rows: Vec<Row>,
    }
    toml::from_str::<File>(include_str!("../../../data/odd_requests.toml")).expect("the table is valid").rows
});

/// One request with its expected answer. The comment at the top of `odd_requests.toml` describes the fields.
#[derive(Deserialize)]
struct Row {
    #[serde(default)]
    to: Port,
    answer: String,
    #[serde(flatten)]
    exchange: Exchange,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Port {
    #[default]
    Clients,
    Peers,
    Metrics,
    /// The client port. The request is sent only if the member is configured to limit what browsers may do.
    Browsers,
}

/// Sends the target random requests from `odd_requests.toml`, none of them twice. Returns how many were answered.
pub async fn run(injection: &Injection<'_>, requests_max: u64) -> u64 {
    let is_monitored = !injection.context.cluster.config(injection.target()).listen_metrics_urls.is_empty();
    let applies = |row: &&Row| match row.to {
        Port::Clients | Port::Peers => true,
        Port::Metrics | Port::Browsers => is_monitored,
    };
    let mut left: Vec<_> = TABLE.iter().filter(applies).collect();
    let mut draw = injection.seed.child("odd_requests", 0).draws();
    let Some(names) = names(injection).await else { return 0 };
    let mut answered = 0;
    for _ in 0..requests_max {
        if left.is_empty() || injection.time_left().is_zero() {
            break;
        }
        let row = left.swap_remove(draw.below(left.len() as u64) as usize);
        answered += u64::from(try_row(injection, row, &names).await.is_some());
    }
    answered
}

/// The value of each `$NAME` placeholder in `odd_requests.toml`.
type Names = Vec<(&'static str, String)>;

/// Looks up the values of placeholders such as `$CLUSTER`. Returns `None` if the target does not report its cluster id.
async fn names(injection: &Injection<'_>) -> Option<Names> {
    let Response { headers, .. } = make(injection, &Exchange::get("/version"), Port::Peers).await?;
    let cluster = headers.get("x-etcd-cluster-id")?.to_str().ok()?.to_owned();
    let member = injection.context.cluster.member(injection.target());
    let machines = &injection.context.cluster;
    let peer = machines.numbers().map(|number| machines.member(number)).find(|other| ![0, member].contains(other));
    Some(vec![
        ("$CLUSTER", cluster),
        ("$PEER_HEX", format!("{:x}", peer.unwrap_or(5))),
        ("$MEMBER_HEX", format!("{member:x}")),
        ("$MEMBER", member.to_string()),
    ])
}

/// Sends the request of one row, and records the answer. Returns `None` if there is no answer to judge.
async fn try_row(injection: &Injection<'_>, row: &Row, names: &Names) -> Option<()> {
    let fill = |text: &str| names.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value));
    let mut draw = injection.seed.child(&row.exchange.to_string(), 0).draws();
    let mut header = |value: &str| match value.strip_prefix(NEAR) {
        Some(right) => near_miss(&mut draw, &fill(right), &fill("$PEER_HEX")),
        None => fill(value),
    };
    let exchange = Exchange {
        send: fill(&row.exchange.send),
        body: fill(&row.exchange.body),
        headers: row.exchange.headers.iter().map(|(name, value)| (name.clone(), header(value))).collect(),
        ..row.exchange.clone()
    };
    let before = Surroundings::of(injection);
    let mut answer = make(injection, &exchange, row.to).await.map(|told| told.text);
    // If there is no answer, the request is repeated, but only if `/health` succeeds. A member that is not healthy now
    // need not answer.
    if answer.is_none() {
        make(injection, &Exchange::get("/health"), Port::Clients).await.filter(|told| told.text.starts_with("200"))?;
        answer = make(injection, &exchange, row.to).await.map(|told| told.text);
    }
    let after = Surroundings::of(injection);
    let is_undisturbed = before.is_calm && before == after;
    let is_same_member = names.iter().any(|(_, id)| *id == after.member.to_string());
    let may_be_forged = answer.is_none() || exchange.is_bare();
    let answer = answer.unwrap_or_else(|| "no answer, twice".to_owned());
    if is_excuse(&answer) || !is_same_member || (may_be_forged && !is_undisturbed) {
        return None;
    }
    let expected: Vec<_> = row.answer.split(" | ").map(fill).collect();
    trials::record(injection, &format!("{}, {exchange}", injection.target()), &expected, &answer);
    Some(())
}

/// The circumstances that could explain why a connection breaks or stays silent.
#[derive(PartialEq, Eq)]
struct Surroundings {
    /// Whether no other fault is active, and there is time for a whole request.
    is_calm: bool,
    faults: usize,
    lost_segments: u64,
    member: u64,
}

impl Surroundings {
    fn of(injection: &Injection<'_>) -> Surroundings {
        let context = injection.context;
        let has_time = injection.time_left() > TIMEOUT_ELECTIONS * context.election;
        let state = context.state.lock();
        Surroundings {
            is_calm: has_time && state.active.len() == 1 && context.works(injection.target()),
            faults: state.injected.len(),
            lost_segments: context.cluster.net.stats().segments_lost,
            member: context.cluster.member(injection.target()),
        }
    }
}

async fn make(injection: &Injection<'_>, exchange: &Exchange, port: Port) -> Option<Response> {
    let url = match port {
        Port::Clients | Port::Browsers => client_url(injection.target()),
        Port::Peers => peer_url(injection.target()),
        Port::Metrics => metrics_url(injection.target()),
    };
    let timeout = injection.time_left().min(TIMEOUT_ELECTIONS * injection.context.election);
    exchange.make(injection.context.operator.net(), &url, timeout).await
}
