//! The users of a run: how they are set up, what clients know of them, and which of them makes a call.
//!
//! The users are root and `u1`, `u2` and so on. At first `u1` has the role `r1`. Root is never deleted and keeps its
//! password, so that operators can always log in.
mod near_miss;

use std::collections::BTreeMap;

use detcd_history::{Auth, Body, Keys, OpId, Outcome, Permission, ROOT, Request, Text, Token};
use detcd_oracle::model::Refusal;
use detcd_world::seed::{Draw, Seed};

pub use self::near_miss::near_miss;
use super::{WorkloadOptions, keys_end};

/// The passwords that users may have. Each user starts with the first.
pub const PASSWORDS: [&str; 2] = ["first", "second"];
/// A forged token that looks like a simple token.
const FORGED: &str = "abcdefghijklmnop.1";
/// A call that uses an earlier token picks it from this many of the latest tokens.
const EARLIER_TOKENS: u64 = 12;

/// The clients' knowledge of the users. Clients share their tokens, so that a member often sees a token before it has
/// applied the login that issued it.
#[derive(Default)]
pub struct Accounts {
    /// Whether the first users and roles exist.
    pub is_set_up: bool,
    /// One `(token, token text)` per login, oldest first.
    tokens: Vec<(Token, Text)>,
    passwords: BTreeMap<Text, Text>,
    /// One `(role, key range)` per permission that was granted.
    pub(super) granted: Vec<(Text, Keys)>,
}

/// The name of the user with this number. User 0 is root.
pub fn user(number: u64) -> Text {
    if number == 0 { ROOT.into() } else { format!("u{number}").into() }
}

pub fn role(number: u64) -> Text {
    if number == 0 { ROOT.into() } else { format!("r{number}").into() }
}

/// The calls that create the users and turn access control on. Each of them may safely be repeated. User n may read and
/// write the keys from key number n - 1 on, or has the permissions of [`patchwork`] instead if the workload has edge
/// cases. In addition, even-numbered users may read all keys, and odd-numbered users may take locks.
pub fn setup(options: &WorkloadOptions) -> Vec<Auth> {
    let mut calls = Vec::new();
    for number in 0..=options.users {
        let (user, role) = (user(number), role(number));
        calls.extend([Auth::AddUser(user.clone(), PASSWORDS[0].into()), Auth::AddRole(role.clone())]);
        calls.push(Auth::GrantRole(user, role.clone()));
        let grant = |start: Text, end: Text, writes| {
            Auth::GrantPermission(
                role.clone(),
                Permission { keys: Keys { start, end: Some(end) }, reads: true, writes },
            )
        };
        if number == 0 {
            continue;
        }
        if options.has_edges {
            calls.extend(patchwork(number, options).map(|permission| Auth::GrantPermission(role.clone(), permission)));
        } else {
            calls.push(grant(options.key((number - 1) % options.keys), keys_end(), true));
        }
        calls.push(if number % 2 == 1 {
            grant("a".into(), options.key(0), true)
        } else {
            grant(options.key(0), keys_end(), false)
        });
    }
    calls.push(Auth::Enable);
    calls
}

/// Generates permissions for this user. Their key ranges are adjacent, overlapping, nested, or separated by gaps.
fn patchwork(user: u64, options: &WorkloadOptions) -> impl Iterator<Item = Permission> {
    // Each row is `(start key number, end key number, may read, may write)`.
    let rights = [
        (0, Some(2), true, true),
        (1, None, true, true),
        (2, Some(3), true, false),
        (3, Some(6), false, true),
        (3, None, true, false),
        (5, Some(9), true, true),
    ];
    let key = move |number| options.key(number + user - 1);
    rights.into_iter().map(move |(start, end, reads, writes)| Permission {
        keys: Keys { start: key(start), end: end.map(key) },
        reads,
        writes,
    })
}

impl Accounts {
    pub fn learn(&mut self, op: OpId, request: &Request, outcome: &Outcome) {
        let Request::Auth(request) = request else { return };
        let refusal = outcome.trouble().and_then(Refusal::of);
        match (request, outcome) {
            (Auth::LogIn(user, _), Outcome::Ok(answer)) if let Body::Token(text) = &answer.body => {
                self.tokens.push((Token::new(user.clone(), op.0), text.clone()));
            }
            (Auth::LogIn(user, wrong), _)
                if refusal == Some(Refusal::LogInFailed) && &**user != ROOT && PASSWORDS.contains(&&**wrong) =>
            {
                self.passwords.insert(user.clone(), PASSWORDS[usize::from(**wrong == *PASSWORDS[0])].into());
            }
            (Auth::AddUser(user, password) | Auth::ChangePassword(user, password), Outcome::Ok(_)) => {
                self.passwords.insert(user.clone(), password.clone());
            }
            (Auth::GrantPermission(role, permission), Outcome::Ok(_)) => {
                self.granted.push((role.clone(), permission.keys.clone()));
            }
            (Auth::RevokePermission(role, keys), _) if refusal.is_none_or(|refusal| !refusal.is_denial()) => {
                self.granted.retain(|(other, granted)| (other, granted) != (role, keys));
            }
            _ => {}
        }
    }

    /// A login request with the password that the user probably has.
    pub fn log_in(&self, user: &Text) -> Auth {
        Auth::LogIn(user.clone(), self.password(user))
    }

    /// The password that the user probably has.
    pub fn password(&self, user: &Text) -> Text {
        self.passwords.get(user).cloned().unwrap_or_else(|| PASSWORDS[0].into())
    }

    /// The user's latest token.
    pub fn token(&self, user: &Text) -> Option<Token> {
        self.tokens.iter().rev().map(|(token, _)| token).find(|token| token.user == *user).cloned()
    }

    /// The text that a call with this token carries.
    pub fn text(&self, token: &Token) -> Text {
        let Some(at) = self.tokens.iter().rposition(|(known, _)| known.login == token.login) else {
            return FORGED.into();
        };
        let text = &self.tokens[at].1;
        let Some(number) = token.near_miss else { return text.clone() };
        let (_, other) = &self.tokens[at.saturating_sub(1)];
        let mut draw = Seed(number.into()).draws();
        loop {
            // Two JWTs may differ in so little that a near miss of one is the other.
            let wrong = near_miss(&mut draw, text, other);
            if self.tokens.iter().all(|(_, right)| **right != wrong) {
                return wrong.into();
            }
        }
    }

    /// Picks an unusual token: none, a forged one, an earlier one of any user, or a near miss of root's latest token,
    /// which would permit everything.
    pub fn odd_token(&self, draw: &mut Draw) -> Option<Token> {
        let earlier = self.tokens.iter().rev().nth(draw.below(EARLIER_TOKENS) as usize);
        match draw.below(8) {
            0 => None,
            1 => Some(Token::new(Text::default(), 0)),
            2..5 => earlier.map(|(token, _)| token.clone()),
            _ => Some(Token { near_miss: Some(draw.below(1 << 30) as u32), ..self.token(&ROOT.into())? }),
        }
    }
}

/// Picks the user that makes this request. Root is picked often, so that enough requests succeed even if the other
/// users have few permissions.
pub fn draw_user(draw: &mut Draw, request: &Request, options: &WorkloadOptions) -> Text {
    let root_percent = match request {
        Request::Auth(request) if request.changes() => 90,
        Request::Auth(_) | Request::Compact(_) | Request::Maintenance(_) => 60,
        _ => 30,
    };
    user(if draw.chance(root_percent) { 0 } else { draw.between(1, options.users) })
}
