//! Requests and answers in words, for reports: `get k0..k9 limit=2`, `k0="a" (created 2, modified 5, version 3)`.
use detcd_history::{
    Alarm, Answer, Auth, Body, Compact, Compare, Concurrency, Delete, Field, Grant, Identity, KeyValue, Keys, Lease,
    Maintenance, NO_END, OpId, Permission, Put, RaftStatus, Range, Relation, Request, Sort, Text, TimeToLive, Token,
    Txn, WatchedEvent,
};

use crate::model::Refusal;

/// The number of characters of a value that are shown. Longer values are cut off.
const VALUE_SHOWN: usize = 40;
const PADDING_MIN: usize = 8;

/// A request, in the style of `etcdctl`.
pub fn request(request: &Request) -> String {
    match request {
        Request::Put(Put { key, value, lease, keeps_lease, previous }) => {
            let value = value.as_ref().map_or("ignore-value".into(), self::value);
            let lease = if *lease == 0 { String::new() } else { format!(" lease={lease:x}") };
            format!(
                "put {} {value}{lease}{}{}",
                self::key(key),
                flag(*keeps_lease, "ignore-lease"),
                flag(*previous, "prev-kv")
            )
        }
        Request::Range(range) => self::range(range),
        Request::Delete(Delete { keys, previous }) => {
            format!("delete {}{}", self::keys(keys), flag(*previous, "prev-kv"))
        }
        Request::Txn(txn) => match txn.as_compare_and_set() {
            Some((key, expected, new)) => {
                let expected = expected.map_or("no value".into(), value);
                format!("compare-and-set {} from {expected} to {}", self::key(key), value(new))
            }
            None => self::txn(txn),
        },
        Request::Compact(Compact { revision, physical }) => {
            format!("compact at revision {revision}{}", flag(*physical, "physical"))
        }
        Request::Grant(Grant { lease, ttl }) => format!("grant lease {lease:x} for {ttl} s"),
        Request::Revoke(Lease { lease }) => format!("revoke lease {lease:x}"),
        Request::Renew(Lease { lease }) => format!("renew lease {lease:x}"),
        Request::TimeToLive(TimeToLive { lease, keys }) => {
            format!("time to live of lease {lease:x}{}", flag(*keys, "keys"))
        }
        Request::Leases => "list leases".into(),
        Request::Concurrency(request) => concurrency(request),
        Request::Maintenance(request) => maintenance(*request),
        Request::Auth(request) => auth(request),
    }
}

fn concurrency(request: &Concurrency) -> String {
    match request {
        Concurrency::Lock { contender, wait_ms } => format!("lock as {} within {wait_ms} ms", contender.key()),
        Concurrency::Unlock { contender } => format!("unlock {}", contender.key()),
        Concurrency::Campaign { contender, value: text, wait_ms } => {
            format!("campaign as {} with {} within {wait_ms} ms", contender.key(), value(text))
        }
        Concurrency::Proclaim { contender, created, value: text } => {
            format!("proclaim {} as {} (created {created})", value(text), contender.key())
        }
        Concurrency::Resign { contender, created } => format!("resign as {} (created {created})", contender.key()),
        Concurrency::Leader { name } => format!("leader of {name}"),
        Concurrency::Observe { name, wait_ms } => format!("observe {name} for {wait_ms} ms"),
    }
}

fn maintenance(request: Maintenance) -> String {
    match request {
        Maintenance::Status => "status".into(),
        Maintenance::Members { linearizable } => format!("list members{}", flag(!linearizable, "serializable")),
        Maintenance::Alarms { kind: None } => "list alarms".into(),
        Maintenance::Alarms { kind: Some(kind) } => format!("list alarms {}", kind.name()),
        Maintenance::Raise(raised) => format!("raise alarm {}", alarm(&raised)),
        Maintenance::Disarm(raised) => format!("disarm alarm {}", alarm(&raised)),
        Maintenance::HashKv { revision } => format!("hashkv revision={revision}"),
        Maintenance::Hash => "hash".into(),
        Maintenance::Defragment => "defragment".into(),
        Maintenance::Snapshot => "save snapshot".into(),
        Maintenance::Serving => "check gRPC health".into(),
        Maintenance::Page(page) => format!("GET {}", page.path()),
    }
}

fn auth(request: &Auth) -> String {
    match request {
        Auth::Enable => "auth enable".into(),
        Auth::Disable => "auth disable".into(),
        Auth::Status => "auth status".into(),
        Auth::LogIn(user, password) => format!("log in as {user} with {password:?}"),
        Auth::AddUser(user, password) => format!("user add {user} with {password:?}"),
        Auth::DeleteUser(user) => format!("user delete {user}"),
        Auth::ChangePassword(user, password) => format!("user passwd {user} {password:?}"),
        Auth::GrantRole(user, role) => format!("user grant-role {user} {role}"),
        Auth::RevokeRole(user, role) => format!("user revoke-role {user} {role}"),
        Auth::GetUser(user) => format!("user get {user}"),
        Auth::Users => "user list".into(),
        Auth::AddRole(role) => format!("role add {role}"),
        Auth::DeleteRole(role) => format!("role delete {role}"),
        Auth::GrantPermission(role, granted) => format!("role grant-permission {role} {}", permission(granted)),
        Auth::RevokePermission(role, revoked) => format!("role revoke-permission {role} {}", keys(revoked)),
        Auth::GetRole(role) => format!("role get {role}"),
        Auth::Roles => "role list".into(),
    }
}

/// Formats a permission, such as `readwrite k1..k5`.
fn permission(permission: &Permission) -> String {
    let (read, write) = (if permission.reads { "read" } else { "" }, if permission.writes { "write" } else { "" });
    format!("{read}{write} {}", keys(&permission.keys))
}

/// Formats what a call carries beside its request: a token, and etcd's require-leader option.
pub fn metadata(token: &Option<Token>, requires_leader: bool) -> String {
    self::token(token) + if requires_leader { ", requiring a leader" } else { "" }
}

/// Formats a token, such as ` as u1 (token of c4#6)`. The text is empty if there is no token.
pub fn token(token: &Option<Token>) -> String {
    match token {
        None => String::new(),
        Some(Token { login: 0, .. }) => " with a forged token".into(),
        Some(Token { login, near_miss: Some(_), .. }) => format!(" with a near miss of the token of {}", OpId(*login)),
        Some(Token { user, login, .. }) => format!(" as {user} (token of {})", OpId(*login)),
    }
}

pub fn identity(identity: Option<&Identity>) -> String {
    identity.map_or("no user".into(), |it| format!("{} (auth revision {})", it.user, it.revision))
}

fn range(range: &Range) -> String {
    let Range { keys, revision, limit, serializable, keys_only, count_only, sort, modified, created } = range;
    let number = |name: &str, number: i64| if number != 0 { format!(" {name}={number}") } else { String::new() };
    let numbers = [
        ("revision", *revision),
        ("limit", *limit),
        ("min-modified", modified[0]),
        ("max-modified", modified[1]),
        ("min-created", created[0]),
        ("max-created", created[1]),
    ];
    let numbers: String = numbers.iter().map(|(name, value)| number(name, *value)).collect();
    let flags = [(*serializable, "serializable"), (*keys_only, "keys-only"), (*count_only, "count-only")];
    let flags: String = flags.iter().map(|(is_set, name)| flag(*is_set, name)).collect();
    let sort = if *sort == Sort::default() { String::new() } else { format!(" sort={:?}/{:?}", sort.by, sort.order) };
    format!("get {}{numbers}{flags}{sort}", self::keys(keys))
}

/// Formats a transaction, such as `txn [k1 version = 0] then {put k1 "a"} else {get k1}`.
fn txn(txn: &Txn) -> String {
    let compare = |Compare { keys, relation, field }: &Compare| {
        let relation = match relation {
            Relation::Equal => "=",
            Relation::NotEqual => "!=",
            Relation::Less => "<",
            Relation::Greater => ">",
        };
        let (name, than) = match field {
            Field::Value(than) => ("value", value(than)),
            Field::Version(than) => ("version", than.to_string()),
            Field::Created(than) => ("created", than.to_string()),
            Field::Modified(than) => ("modified", than.to_string()),
            Field::Lease(than) => ("lease", format!("{than:x}")),
        };
        format!("{} {name} {relation} {than}", self::keys(keys))
    };
    let compares = txn.compares.iter().map(compare).collect::<Vec<_>>().join(", ");
    let branch = |branch: &[Request]| branch.iter().map(request).collect::<Vec<_>>().join("; ");
    format!("txn [{compares}] then {{{}}} else {{{}}}", branch(&txn.success), branch(&txn.failure))
}

/// Formats a value in quotes. The end of a long value is left out, and so is the padding that simulated clients add to
/// their values.
pub fn value(value: &Text) -> String {
    let padding = Some(value.trim_end_matches('x').len()).filter(|end| *end > 0 && value.len() - end >= PADDING_MIN);
    match padding.into_iter().chain(value.char_indices().nth(VALUE_SHOWN).map(|(end, _)| end)).min() {
        Some(end) => format!("{:?} and {} bytes more", &value[..end], value.len() - end),
        None => format!("{value:?}"),
    }
}

/// Formats a key, and escapes its control characters.
pub fn key(key: &str) -> String {
    key.chars().map(|it| if it.is_control() { it.escape_debug().to_string() } else { it.to_string() }).collect()
}

fn flag(is_set: bool, name: &str) -> String {
    if is_set { format!(" {name}") } else { String::new() }
}

/// Formats keys as `k1`, as `k1..k5` for a range that excludes its end, or as `k1 and later`.
pub fn keys(keys: &Keys) -> String {
    match keys.end.as_deref() {
        None => key(&keys.start),
        Some(NO_END) if &*keys.start == NO_END => "all keys".into(),
        Some(NO_END) => format!("{} and later", key(&keys.start)),
        Some(end) => format!("{}..{}", key(&keys.start), key(end)),
    }
}

pub fn answer(answer: &Answer) -> String {
    match answer.revision {
        0 => body(&answer.body),
        revision => format!("{} at revision {revision}", body(&answer.body)),
    }
}

/// Formats the model's answer.
pub fn result(result: &Result<Body, Refusal>) -> String {
    result.as_ref().map_or_else(Refusal::to_string, body)
}

pub fn body(body: &Body) -> String {
    match body {
        Body::Put { previous: None } | Body::Done => "done".into(),
        Body::Put { previous: Some(previous) } => format!("done, before it {}", key_value(previous)),
        Body::Range { kvs, count, more } => {
            let count = if *count == kvs.len() as i64 { String::new() } else { format!(", {count} keys in all") };
            format!("{}{count}{}", key_values(kvs), if *more { ", more follow" } else { "" })
        }
        Body::Delete { deleted, previous } if previous.is_empty() => format!("{deleted} deleted"),
        Body::Delete { deleted, previous } => format!("{deleted} deleted, before it {}", key_values(previous)),
        Body::Txn { succeeded, responses } => {
            let responses = responses.iter().map(|response| self::body(&response.body)).collect::<Vec<_>>().join("; ");
            format!("{} [{responses}]", if *succeeded { "then" } else { "else" })
        }
        Body::Grant { lease, ttl } => format!("granted {lease:x} for {ttl} s"),
        Body::Compact => "compacted".into(),
        Body::Revoke => "revoked".into(),
        Body::Renew { ttl: 0 } => "there is no such lease".into(),
        Body::Renew { ttl } => format!("renewed for {ttl} s"),
        Body::TimeToLive { granted, left, keys } => format!("{left} of {granted} s left, keys {keys:?}"),
        Body::Leases(leases) => format!("leases {leases:x?}"),
        Body::Lock { key } => format!("locked as {key}"),
        Body::Campaign { key, created, .. } => format!("elected as {key} (created {created})"),
        Body::Leader(kv) => key_value(kv),
        Body::Observed(leaders) => list(leaders, |(revision, kv)| format!("{} at revision {revision}", key_value(kv))),
        Body::Status { raft: RaftStatus { term, leader, committed, applied }, is_learner, errors } => {
            let role = if *is_learner { "learner" } else { "voter" };
            let leader = leader.map_or("no leader".into(), |leader| format!("leader {leader:x}"));
            format!("{role} in term {term}, {leader}, committed {committed}, applied {applied}, errors {errors:?}")
        }
        Body::Members { voters, learners } => format!("voters {voters:x?}, learners {learners:x?}"),
        Body::Alarms(alarms) => format!("alarms {}", list(alarms, alarm)),
        Body::HashKv { hash, compacted, revision } => format!("hash {hash} of the revisions {compacted} to {revision}"),
        Body::Snapshot { revision, content, leases, alarms } => {
            let leases = list(leases, |(lease, ttl)| format!("{lease:x} for {ttl} s"));
            format!(
                "a backup of revision {revision} (hash {:x}), leases {leases}, alarms {}",
                content.0,
                list(alarms, alarm)
            )
        }
        Body::Page { status, lines } => format!("{status} {}", lines.join("; ")),
        Body::AuthStatus { is_enabled, revision } => {
            format!("{}, auth revision {revision}", if *is_enabled { "enabled" } else { "disabled" })
        }
        Body::Token(_) => "a token".into(),
        Body::Names(names) => list(names, Text::to_string),
        Body::Permissions(permissions) => list(permissions, permission),
        Body::Malformed(why) => format!("a malformed answer: {why}"),
    }
}

fn alarm(alarm: &Alarm) -> String {
    format!("{} of member {:x}", alarm.kind.name(), alarm.member)
}

fn list<T>(things: &[T], describe: impl Fn(&T) -> String) -> String {
    format!("[{}]", things.iter().map(describe).collect::<Vec<_>>().join(", "))
}

fn key_values(kvs: &[KeyValue]) -> String {
    if kvs.is_empty() { "not found".into() } else { kvs.iter().map(key_value).collect::<Vec<_>>().join(", ") }
}

fn key_value(kv: &KeyValue) -> String {
    let KeyValue { key, created, modified, version, lease, .. } = kv;
    let lease = if *lease == 0 { String::new() } else { format!(", lease {lease:x}") };
    format!(
        "{}={} (created {created}, modified {modified}, version {version}{lease})",
        self::key(key),
        value(&kv.value)
    )
}

pub fn watched(event: &WatchedEvent) -> String {
    let WatchedEvent { kv, deleted, previous } = event;
    let what = if *deleted {
        format!("delete {} (modified {})", key(&kv.key), kv.modified)
    } else {
        format!("put {}", key_value(kv))
    };
    what + &previous.as_ref().map_or(String::new(), |previous| format!(", before it {}", key_value(previous)))
}

/// Formats the expected and the actual answer to a request. If they are ranges that differ only in some keys, the other
/// keys are left out.
pub fn difference(expected: &Body, got: &Body) -> (String, String) {
    let (Body::Range { kvs: a, count, more }, Body::Range { kvs: b, .. }) = (expected, got) else {
        return (body(expected), body(got));
    };
    let only = |kvs: &[KeyValue], other: &[KeyValue]| -> Vec<_> {
        kvs.iter().filter(|kv| !other.contains(kv)).cloned().collect()
    };
    let (only_a, only_b, common) = (only(a, b), only(b, a), a.iter().filter(|kv| b.contains(kv)).count());
    let is_all = matches!(got, Body::Range { count: c, more: m, .. } if (c, m) == (count, more));
    if common == 0 || !is_all || only_a.is_empty() && only_b.is_empty() {
        return (body(expected), body(got));
    }
    let rest = format!("besides {common} keys that are right");
    (format!("{}, {rest}", key_values(&only_a)), format!("{}, {rest}", key_values(&only_b)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(values: &[(&str, &str)], count: i64) -> Body {
        let kv = |(key, value): &(&str, &str)| {
            let (key, value) = ((*key).into(), (*value).into());
            KeyValue { key, value, created: 2, modified: 3, version: 1, lease: 0 }
        };
        Body::Range { kvs: values.iter().map(kv).collect(), count, more: false }
    }

    #[test]
    fn requests_read_as_commands() {
        let keys = Keys { start: "a".into(), end: Some("c".into()) };
        let get = Range { revision: 7, limit: 2, serializable: true, count_only: true, ..Range::new(keys) };
        assert_eq!(request(&Request::Range(get)), "get a..c revision=7 limit=2 serializable count-only");
        let swap = Txn::compare_and_set(&"a".into(), None, "x".into());
        assert_eq!(request(&Request::Txn(swap.clone())), "compare-and-set a from no value to \"x\"");
        let txn = Txn { failure: vec![], ..swap };
        assert_eq!(request(&Request::Txn(txn)), "txn [a version = 0] then {put a \"x\"} else {}");
        let long = Put { key: "a".into(), value: Some("x".repeat(50).into()), ..Put::default() };
        assert_eq!(request(&Request::Put(long)), format!("put a {:?} and 10 bytes more", "x".repeat(40)));
    }

    #[test]
    fn a_difference_leaves_out_what_is_right() {
        let (expected, got) = difference(&range(&[("a", "1"), ("b", "2")], 2), &range(&[("a", "1"), ("b", "3")], 2));
        assert_eq!(expected, "b=\"2\" (created 2, modified 3, version 1), besides 1 keys that are right");
        assert_eq!(got, "b=\"3\" (created 2, modified 3, version 1), besides 1 keys that are right");
        let (expected, got) = difference(&range(&[("a", "1")], 1), &range(&[("a", "1")], 2));
        assert_ne!(expected, got);
    }
}
