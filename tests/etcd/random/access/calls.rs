//! Generates random calls by random users: the calls that the simulator's clients make, and others that they never
//! make.
use std::collections::VecDeque;

use detcd_history::{
    Auth, Concurrency, Identity, Keys, Maintenance, NO_END, OpId, Outcome, Permission, ROOT, Request, Text, Token,
};
use detcd_oracle::model::concurrency;
use detcd_sim_core::workload::accounts::{self, PASSWORDS};
use detcd_world::seed::{Draw, Seed};

use super::{Call, Comparison, server::RootCall};
use crate::etcd::random::requests::Requests;

const SCENARIO: &str = "claim = 'All three decide alike.'
[workload]
users = 4
keys = 6
timeout_ms = 60_000
mix = { txn = 60, delete = 15, lease = 30, contest = 25, maintenance = 12, alarm = 2, rare = 35, auth = 45 }";
/// The most permissions that a role gets in this test, because Go's sort is not stable for longer lists.
const PERMISSIONS_MAX: usize = 12;

pub struct Calls {
    draw: Draw,
    requests: Requests,
    /// A queue of prepared calls. No new random call is generated until it is empty.
    planned: VecDeque<Call>,
}

impl Calls {
    pub fn new(seed: Seed) -> Calls {
        let mut requests = Requests::new(seed, SCENARIO);
        requests.known.accounts.is_set_up = true;
        let planned =
            accounts::setup(&requests.options).into_iter().map(|it| Call::Request(Request::Auth(it))).collect();
        Calls { draw: seed.child("callers", 0).draws(), requests, planned }
    }

    pub fn learn(&mut self, op: OpId, call: &Call, outcome: &Outcome) {
        if let Call::Request(request) = call {
            self.requests.learn(request, outcome);
            self.requests.known.accounts.learn(op, request, outcome);
        }
    }

    pub fn next(&mut self, comparison: &Comparison) -> (Call, Option<Token>) {
        let users = &comparison.model.state().users;
        loop {
            let call = self.planned.pop_front().unwrap_or_else(|| self.draw_call(comparison));
            let known = &self.requests.known.accounts;
            let user = accounts::draw_user(&mut self.draw, &call.as_request(), &self.requests.options);
            let token = known.token(&user);
            let is_fresh = matches!(comparison.identify(&token), Ok(Some(it)) if it.revision == users.revision);
            let password = users.users.get(&user).map(|user| user.password.clone());
            let token = match password {
                _ if self.draw.chance(8) => known.odd_token(&mut self.draw),
                Some(password) if users.is_enabled && !is_fresh && self.draw.chance(85) => {
                    self.planned.push_front(call);
                    return (Call::Request(Request::Auth(Auth::LogIn(user, password))), token);
                }
                _ => token,
            };
            if can_be_compared(&call, &token, comparison) {
                return (call, token);
            }
        }
    }

    fn draw_call(&mut self, comparison: &Comparison) -> Call {
        use RootCall::{AddMember, Downgrade, MoveLeader, PromoteMember, RemoveMember, UpdateMember};
        match self.draw.below(100) {
            0..7 => Call::Watch(self.keys()),
            7..9 => Call::Root(self.draw.one_of(&[
                AddMember,
                RemoveMember,
                UpdateMember,
                PromoteMember,
                MoveLeader,
                Downgrade,
            ])),
            9..13 => Call::Request(Request::Auth(self.odd_request())),
            13..18 if !comparison.model.state().users.is_enabled => {
                let add = Auth::AddUser(ROOT.into(), PASSWORDS[0].into());
                let repairs = [add, Auth::GrantRole(ROOT.into(), ROOT.into()), Auth::Enable];
                Call::Request(Request::Auth(self.draw.one_of(&repairs)))
            }
            _ => Call::Request(match self.requests.next_for(&comparison.model) {
                // Only the current revision is hashed, because members remember different hashes of earlier revisions.
                Request::Maintenance(Maintenance::HashKv { .. }) => {
                    Request::Maintenance(Maintenance::HashKv { revision: 0 })
                }
                request => request,
            }),
        }
    }

    /// Returns an unusual auth request, which involves root, an empty or unknown name, a user without a password, or an
    /// edge case of a permission.
    fn odd_request(&mut self) -> Auth {
        let user: Text = self.draw.one_of(&[ROOT, ROOT, "", "guest", "guest"]).into();
        let role: Text = self.draw.one_of(&[ROOT, ROOT, "", "unknown", "r1"]).into();
        match self.draw.below(16) {
            0 if &*user != ROOT => Auth::AddUser(user, "".into()),
            1 => Auth::DeleteUser(user),
            2 => Auth::ChangePassword(user, PASSWORDS[0].into()),
            3 => Auth::GrantRole(user, role),
            4 => Auth::RevokeRole(user, role),
            5 => Auth::GetUser(user),
            6 => Auth::LogIn(user, self.draw.one_of(&["", PASSWORDS[0]]).into()),
            7 if &*role != "unknown" => Auth::AddRole(role),
            8 if &*role != "r1" => Auth::DeleteRole(role),
            9 => Auth::GetRole(role),
            10 => Auth::RevokePermission(role, self.keys()),
            11 => Auth::Disable,
            _ => {
                let role = if self.draw.chance(20) { role } else { accounts::role(self.draw.between(1, 4)) };
                let (reads, writes) = self.draw.one_of(&[(true, true), (true, false), (false, true)]);
                let keys = if self.draw.chance(5) { Keys::one("".into()) } else { self.keys() };
                Auth::GrantPermission(role, Permission { keys, reads, writes })
            }
        }
    }

    /// Returns a random key range. It may cover only some of a lock's keys, or end right after a key.
    fn keys(&mut self) -> Keys {
        const BOUNDS: [&str; 12] = [NO_END, "job/", "job/4", "job0", "k0", "k1", "k1\0", "k2", "k3", "k4", "k5", "l"];
        let [start, end] = [(); 2].map(|()| Text::from(self.draw.one_of(&BOUNDS)));
        Keys { start, end: self.draw.one_of(&[None, Some(NO_END.into()), Some(end.clone()), Some(end)]) }
    }
}

fn can_be_compared(call: &Call, token: &Option<Token>, comparison: &Comparison) -> bool {
    let (model, request) = (&comparison.model, call.as_request());
    let is_denied = comparison.decide(&request, token).is_err();
    match &request {
        // etcd's answer to an altered token depends on the token's random text. If the index in a simple token has
        // grown, etcd waits until its log has reached that index.
        _ if token.as_ref().is_some_and(|token| token.near_miss.is_some()) => false,
        Request::Auth(Auth::GrantPermission(role, _)) => {
            model.state().users.roles.get(role).is_none_or(|granted| granted.len() < PERMISSIONS_MAX)
        }
        // Try to raise an alarm only if the attempt will be denied. During an alarm the servers would differ: etcd
        // checks for the alarm before the permission, and detcd checks the permission first.
        Request::Maintenance(Maintenance::Raise(_)) => is_denied,
        // Avoid a denied campaign in which the caller may write its own key but not read the other keys, because etcd
        // then leaves the caller's key behind.
        Request::Concurrency(Concurrency::Campaign { contender, .. }) if is_denied => {
            let enters = |caller: Option<Identity>| {
                model.permits(&concurrency::enter(contender, &"".into()), caller.as_ref(), model.state())
            };
            comparison.identify(token).and_then(enters).is_err()
        }
        request => !has_empty_range(request),
    }
}

/// Returns whether the request has an empty key range. etcd's decision about such a range depends on the shape of its
/// interval tree.
fn has_empty_range(request: &Request) -> bool {
    let is_empty = |keys: &Keys| !keys.contains(&keys.start);
    match request {
        Request::Range(range) => is_empty(&range.keys),
        Request::Delete(delete) => is_empty(&delete.keys),
        Request::Txn(txn) => {
            txn.compares.iter().any(|compare| is_empty(&compare.keys))
                || txn.success.iter().chain(&txn.failure).any(has_empty_range)
        }
        _ => false,
    }
}
