//! Gives each request to etcd and to the model.
use std::{net::SocketAddr, time::Duration};

use detcd_history::{Answer, Body, Concurrency, Contender, OpId, Outcome, RaftStatus, Request, Text};
use detcd_oracle::model::{Member, Model, Refusal, concurrency};
use detcd_sim_core::workload::{Channel, Wire};
use detcd_tests::support::net::grpc::origin;
use detcd_world::seed::Seed;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{net::TcpStream, time::timeout};

use super::watches;
use crate::etcd::random::requests::Requests;

/// The number of requests in a round. After each round, the test watches the uncompacted history and compares etcd's
/// events with the model's.
const ROUND: u64 = 2_000;
/// This timeout only keeps the test from waiting forever.
const ANSWER_BOUND: Duration = Duration::from_secs(60);

pub struct Comparison {
    seed: Seed,
    wire: Wire,
    model: Model,
    /// The id of etcd's only member.
    member: u64,
}

impl Comparison {
    pub async fn new(address: SocketAddr, seed: u64) -> Comparison {
        let wire = connect(address).await;
        let outcome = wire.call(&Request::Leases).await;
        let Outcome::Ok(Answer { member, .. }) = outcome else {
            panic!("etcd at {address} does not list its leases: {outcome:?}")
        };
        Comparison { seed: Seed(seed), wire, model: Model::default(), member }
    }

    /// Runs the comparison. Returns the number of watch events that were compared, or the first difference.
    pub async fn run(mut self, mut requests: Requests, count: u64) -> Result<usize, String> {
        let mut events = 0;
        for number in 1..=count {
            let request = requests.next_for(&self.model);
            let outcome = timeout(ANSWER_BOUND, self.wire.call(&request)).await;
            let outcome = outcome.map_err(|_| format!("request {number} has no answer: {request:?}"))?;
            let right = ask_model(&mut self.model, self.member, &request, &outcome);
            if !self.agree(&request, &right, &outcome) {
                let state = self.model.state();
                return Err(format!(
                    "request {number}: {request:?}\n  etcd:  {outcome:?}\n  model: {right:?}\n  {state:?}"
                ));
            }
            requests.learn(&request, &outcome);
            if number % ROUND == 0 {
                let compared = timeout(
                    ANSWER_BOUND,
                    watches::compare(&self.wire, &self.model, self.seed.child("watches", number)),
                );
                events += compared.await.map_err(|_| format!("after request {number}, watches lack events"))??;
            }
        }
        Ok(events)
    }

    fn agree(&self, request: &Request, (revision, right): &(i64, Result<Body, Refusal>), outcome: &Outcome) -> bool {
        match outcome {
            Outcome::Ok(answer) => {
                let member = if request.has_header() { self.member } else { 0 };
                answer.member == member
                    && answer.revision == *revision
                    && self.model.allows(request, self.model.state(), right, &answer.body)
            }
            Outcome::Failed(error) => right.as_ref().is_err_and(|refusal| refusal.error(request) == *error),
            Outcome::Unknown(_) => false,
        }
    }
}

pub async fn connect(address: SocketAddr) -> Wire {
    let stream = TcpStream::connect(address).await.expect("a connection");
    stream.set_nodelay(true).expect("a socket");
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.expect("HTTP/2");
    tokio::spawn(connection);

    Wire { channel: Channel::from(sender), origin: origin(address), op: OpId(0), requires_leader: false }
}

/// Runs the request on the model. Returns the expected revision in the response header, and the expected response.
/// `outcome` is the real server's answer.
pub fn ask_model(model: &mut Model, member: u64, request: &Request, outcome: &Outcome) -> (i64, Result<Body, Refusal>) {
    let result = match request {
        Request::Concurrency(Concurrency::Lock { contender, .. }) => {
            model.apply(&concurrency::enter(contender, &"".into())).map(|_| Body::Lock { key: contender.key() })
        }
        Request::Concurrency(Concurrency::Campaign { contender, value, .. }) => {
            return campaign(model, contender, value);
        }
        _ if request.writes() => model.apply(request),
        _ => {
            // The model has no Raft log, so these fields are copied from etcd's response.
            let raft = match outcome {
                Outcome::Ok(Answer { body: Body::Status { raft, .. }, .. }) => {
                    RaftStatus { leader: Some(member), ..*raft }
                }
                _ => RaftStatus::default(),
            };
            let member = Member { id: member, raft, voters: [member].into(), learners: [].into() };
            model.read(request, model.state(), &member)
        }
    };
    (if request.has_revision() { model.state().revision } else { 0 }, result)
}

/// Applies a campaign to the model. The revision in the response header is that of the campaign's first step.
fn campaign(model: &mut Model, contender: &Contender, value: &Text) -> (i64, Result<Body, Refusal>) {
    let entered = model.apply(&concurrency::enter(contender, value));
    let revision = model.state().revision;
    let result = entered.and_then(|_| {
        let own = concurrency::first(&model.store, &contender.name, revision).expect("it has entered");
        if own.value != *value {
            model.apply(&concurrency::proclaim(contender, own.created, value))?;
        }
        Ok(Body::Campaign { contender: contender.clone(), key: own.key, created: own.created })
    });
    (revision, result)
}
