//! Compares access control. A real etcd 3.6, a real detcd and the model must make the same decision on each call, with
//! the same status code and message.
mod advisories;
mod calls;
mod server;

use std::{collections::BTreeMap, env, fs};

use detcd_history::{Auth, Body, Identity, Keys, Maintenance, OpId, Outcome, Range, Request, Token};
use detcd_oracle::model::{Credentials, Model, Refusal, is_public, validity};
use detcd_tests::support::{Kind, ReferenceEtcd};
use detcd_world::seed::Seed;
use tokio::runtime::{Builder, Runtime};

use self::{
    calls::Calls,
    server::{RootCall, Server},
};
use super::model::comparison::ask_model;

const REQUESTS: u64 = 3_000;
/// The number of requests for one seed. Each seed gets new servers, which issue JWTs if the seed is even.
const REQUESTS_A_SEED: u64 = 1_500;

#[derive(Debug, Clone)]
enum Call {
    Request(Request),
    /// Creates a watch.
    Watch(Keys),
    Root(RootCall),
}

struct Comparison {
    runtime: Runtime,
    /// The etcd server and the detcd server, in that order.
    servers: [Server; 2],
    model: Model,
    signs_tokens: bool,
    /// Maps the id of each successful login call to the user and the auth revision of the token that it returned.
    logins: BTreeMap<u64, Identity>,
    calls: u64,
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcd_detcd_and_the_model_decide_alike() {
    let number = |name, default| env::var(name).map_or(default, |value| value.parse().expect("a number"));
    let first = number("DETCD_SEED", 1);
    let mut decisions = BTreeMap::<String, u64>::new();
    for seed in first..first + number("DETCD_REQUESTS", REQUESTS).div_ceil(REQUESTS_A_SEED) {
        let mut comparison = Comparison::start(seed % 2 == 0);
        let mut calls = Calls::new(Seed(seed));
        for _ in 0..REQUESTS_A_SEED {
            let (call, token) = calls.next(&comparison);
            let is_enabled = comparison.model.state().users.is_enabled;
            let outcome = comparison.call(&call, &token).unwrap_or_else(|error| panic!("DETCD_SEED={seed}: {error}"));
            calls.learn(comparison.op(), &call, &outcome);
            let denial = outcome.trouble().and_then(Refusal::of).filter(|refusal| refusal.is_denial());
            let decision = denial.map_or("permitted".into(), |denial| denial.to_string());
            *decisions.entry(if is_enabled { decision } else { "while disabled".into() }).or_default() += 1;
        }
    }
    println!("equal decisions: {decisions:#?}");
    for expected in ["permitted", "permission denied"] {
        assert!(decisions.keys().any(|decision| decision.contains(expected)), "no call ended with: {expected}");
    }
}

impl Comparison {
    fn start(signs_tokens: bool) -> Comparison {
        let reference = ReferenceEtcd::find();
        let directory = tempfile::tempdir().expect("a directory");
        let key = directory.path().join("key");
        fs::write(&key, "a key that only this test knows.").expect("a file");
        let jwt = format!("jwt,priv-key={},sign-method=HS256,ttl=1h", key.display());
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let start = |kind| Server::start(&runtime, &reference, kind, if signs_tokens { &jwt } else { "simple" });
        let servers = [Kind::Etcd36, Kind::Detcd].map(start);
        Comparison { runtime, servers, model: Model::default(), signs_tokens, logins: BTreeMap::new(), calls: 0 }
    }

    /// Returns the id of the latest call.
    fn op(&self) -> OpId {
        OpId(self.calls)
    }

    /// Sends the call to both servers and the model. Returns etcd's outcome, or a description of how they differ.
    fn call(&mut self, call: &Call, token: &Option<Token>) -> Result<Outcome, String> {
        self.calls += 1;
        let (op, users) = (self.op(), self.model.state().users.clone());
        let [etcd, detcd] = self.servers.each_mut().map(|server| self.runtime.block_on(server.call(op, call, token)));
        let request = call.as_request();
        let right = match (self.decide(&request, token), call) {
            (Err(refusal), _) => (0, Err(refusal)),
            (Ok(_), Call::Request(_)) => ask_model(&mut self.model, 0, &request, &etcd),
            (Ok(_), _) => (0, Ok(Body::Done)),
        };
        if let (Request::Auth(Auth::LogIn(user, _)), Ok(_)) = (&request, &right.1) {
            self.logins.insert(op.0, Identity { user: user.clone(), revision: users.revision });
        }
        let is_right = |outcome: &Outcome| match (outcome, call) {
            // For these calls, only check that the model allows them too. Other tests compare the content of the
            // responses.
            (Outcome::Ok(_), Call::Request(Request::Maintenance(_)) | Call::Watch(_) | Call::Root(_)) => {
                right.1.is_ok()
            }
            (Outcome::Ok(answer), _) => {
                answer.revision == right.0 && self.model.allows(&request, self.model.state(), &right.1, &answer.body)
            }
            (Outcome::Failed(error), Call::Root(_)) if right.1.is_ok() => {
                !Refusal::of(error).is_some_and(Refusal::is_denial)
            }
            (Outcome::Failed(error), _) => right.1.as_ref().is_err_and(|refusal| refusal.error(&request) == *error),
            (Outcome::Unknown(_), _) => false,
        };
        if is_right(&etcd) && is_right(&detcd) && etcd.trouble() == detcd.trouble() {
            return Ok(etcd);
        }
        let (number, credentials) = (self.calls, self.credentials(token));
        Err(format!(
            "call {number} with {credentials:?}: {call:?}\n  etcd:  {etcd:?}\n  detcd: {detcd:?}\n  model: {right:?}\n  {users:?}"
        ))
    }

    /// Returns the caller's identity if the model permits the request, and otherwise the refusal.
    fn decide(&self, request: &Request, token: &Option<Token>) -> Result<Option<Identity>, Refusal> {
        validity::check(request)?;
        let caller = if is_public(request) { None } else { self.identify(token)? };
        self.model.decide(request, caller.as_ref(), self.model.state()).map(|()| caller)
    }

    fn identify(&self, token: &Option<Token>) -> Result<Option<Identity>, Refusal> {
        self.model.state().users.identify(&self.credentials(token))
    }

    fn credentials(&self, token: &Option<Token>) -> Credentials {
        match token.as_ref().map(|token| self.logins.get(&token.login).cloned()) {
            None => Credentials::None,
            Some(None) => Credentials::Unknown,
            Some(Some(identity)) if self.signs_tokens => Credentials::Signed(identity),
            Some(Some(identity)) => Credentials::Simple(identity),
        }
    }
}

impl Call {
    /// Returns a request that needs the same permissions as this call.
    fn as_request(&self) -> Request {
        match self {
            Call::Request(request) => request.clone(),
            Call::Watch(keys) => Request::Range(Range::new(keys.clone())),
            Call::Root(_) => Request::Maintenance(Maintenance::Hash),
        }
    }
}
