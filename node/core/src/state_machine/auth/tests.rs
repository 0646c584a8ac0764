//! Tests of the auth rules that `tests/etcd/random` cannot observe when it compares detcd with etcd.
use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use super::{Action, Auth, Caller, ROOT};
use crate::{
    error::RequestError,
    lease::Leases,
    mvcc::KeyRange,
    proto::{authpb::Permission, etcdserverpb as pb},
    state_machine::command::{AuthChange, Command, Op, Txn},
    types::LeaseId,
};

fn add_user(name: &str) -> AuthChange {
    AuthChange::AddUser(pb::AuthUserAddRequest { name: name.into(), ..Default::default() })
}

fn grant_role(user: &str, role: &str) -> AuthChange {
    AuthChange::GrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn change_password(name: &str, hash: &str) -> AuthChange {
    let (name, hashed_password) = (name.into(), hash.into());
    AuthChange::ChangePassword(pb::AuthUserChangePasswordRequest { name, hashed_password, ..Default::default() })
}

/// Builds an `Auth` with authentication enabled, in which the user `ann` has one role for each list of permissions.
pub fn with_roles(roles: &[Vec<Permission>]) -> Auth {
    let mut changes = vec![add_user(ROOT), grant_role(ROOT, ROOT), add_user("ann"), AuthChange::Enable];
    for (number, permissions) in roles.iter().enumerate() {
        let name = number.to_string();
        changes.extend([AuthChange::AddRole(pb::AuthRoleAddRequest { name: name.clone() }), grant_role("ann", &name)]);
        let grant =
            |perm: &Permission| pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(perm.clone()) };
        changes.extend(permissions.iter().map(grant).map(AuthChange::GrantPermission));
    }
    let mut auth = Auth::default();
    for change in changes {
        assert_eq!(Command::Auth(change.clone()).encode().decode(), Command::Auth(change.clone()));
        assert!(matches!(auth.change(&change), Ok(()) | Err(RequestError::InvalidAuthManagement)));
    }
    auth
}

fn reloaded(auth: &Auth) -> Auth {
    let mut loaded = Auth::default();
    loaded.load_enabled(&auth.enabled_row().unwrap()).unwrap();
    loaded.load_revision(u64::from_be_bytes(auth.revision_row().unwrap())).unwrap();
    auth.user_rows().for_each(|(name, value)| loaded.load_user(name.as_bytes(), &value).unwrap());
    auth.role_rows().for_each(|(name, value)| loaded.load_role(name.as_bytes(), &value).unwrap());
    loaded.check_loaded().unwrap();
    loaded
}

#[test]
fn a_log_in_lasts_until_something_happens_to_its_password() {
    let delete = AuthChange::DeleteUser(pb::AuthUserDeleteRequest { name: "ann".into() });
    let cases = [
        (vec![add_user("bob"), change_password("bob", ""), grant_role("ann", ROOT)], true),
        (vec![change_password("ann", "")], false),
        (vec![delete, add_user("ann")], false),
        (vec![AuthChange::Disable, AuthChange::Enable], false),
    ];
    for (changes, lasts) in cases {
        let mut auth = with_roles(&[]);
        let revision = auth.revision();
        assert!(reloaded(&auth).accepts_login("ann", revision));
        changes.iter().for_each(|change| auth.change(change).unwrap());
        assert_eq!(auth.accepts_login("ann", revision), lasts, "{changes:?}");
        assert!(auth.accepts_login("ann", auth.revision()));
        assert!(!reloaded(&auth).accepts_login("ann", revision), "a snapshot does not tell what has changed");
    }
}

#[test]
fn a_hash_that_is_not_base64_changes_nothing() {
    let mut auth = with_roles(&[]);
    auth.change(&change_password("ann", "aGFz\r\naB==")).unwrap();
    let revision = auth.revision();
    assert_eq!(auth.change(&change_password("ann", "$2a$")), Err(RequestError::UserWithoutPassword));
    assert_eq!((auth.password_of("ann"), auth.revision()), (Ok("hash".into()), revision));
}

/// Generates a key of up to two bytes, each 0, 1 or 2. So ranges often touch, and one key often directly follows
/// another.
fn key(len_min: usize) -> impl Strategy<Value = Bytes> {
    vec(0..3u8, len_min..=2).prop_map(Bytes::from)
}

fn permission() -> impl Strategy<Value = Permission> {
    (key(1), key(0)).prop_map(|(key, range_end)| Permission { perm_type: 2, key, range_end })
}

/// A set of keys that is dense enough to have a key in every gap between ranges whose bounds come from [`key`].
fn all_keys() -> Vec<Vec<u8>> {
    let longer = |keys: &Vec<Vec<u8>>| {
        Some(keys.iter().flat_map(|key| (0..4).map(move |byte| [&key[..], &[byte]].concat())).collect())
    };
    std::iter::successors(Some(vec![Vec::new()]), longer).skip(1).take(3).flatten().collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_range_or_a_lease_is_permitted_if_each_of_its_keys_is(
        roles in vec(vec(permission(), 0..5), 0..4),
        (start, end) in (key(1), key(0)),
        attached in vec(key(1), 0..5),
    ) {
        let auth = reloaded(&with_roles(&roles));
        let has = |key: &[u8]| {
            roles.iter().flatten().any(|granted| KeyRange::new(granted.key.clone(), granted.range_end.clone()).contains(key))
        };
        let mut leases = Leases::default();
        leases.grant(LeaseId(1), 5, None).unwrap();
        attached.iter().for_each(|key| leases.attach(key, LeaseId(1)));
        let ann = Caller { user: "ann".into(), auth_revision: auth.revision() };
        let range = KeyRange::new(start, end);
        let expected = has(&range.start) && all_keys().iter().all(|key| !range.contains(key) || has(key));
        prop_assert_eq!(auth.permit(&leases, &ann, Action::Read(&range)).is_ok(), expected);
        let expected = attached.iter().all(|key| has(key));
        prop_assert_eq!(auth.permit(&leases, &ann, Action::RenewLease(LeaseId(1))).is_ok(), expected);
    }

    /// This covers two optimisations: a lease is checked only once however many puts name it, and the user's roles are
    /// merged into one if there are many puts.
    #[test]
    fn a_transaction_is_permitted_if_each_of_its_puts_is(
        roles in vec(vec(permission(), 0..5), 1..4),
        copies in prop_oneof![Just(1), Just(50)],
        attached in vec((key(1), 1..3i64), 0..3),
        [outer, nested] in [vec((key(1), 0..3i64), 0..3), vec((key(1), 0..3i64), 0..3)],
    ) {
        let auth = with_roles(&roles);
        let mut leases = Leases::default();
        (1..3).for_each(|id| leases.restore(LeaseId(id), 5, 0));
        attached.iter().for_each(|(key, lease)| leases.attach(key, LeaseId(*lease)));
        let ann = Caller { user: "ann".into(), auth_revision: auth.revision() };
        let permits = |command| auth.permit(&leases, &ann, Action::Apply(&command)).is_ok();
        let put = |(key, lease): &(Bytes, i64)| pb::PutRequest { key: key.clone(), lease: *lease, ..Default::default() }.into();
        let inner = Op::Txn(Txn { failure: nested.iter().map(put).map(Op::Put).collect(), ..Txn::default() });
        let txn = Txn { success: outer.iter().map(put).map(Op::Put).chain(vec![inner; copies]).collect(), ..Txn::default() };
        prop_assert_eq!(permits(Command::Txn(txn)), outer.iter().chain(&nested).map(put).map(Command::Put).all(permits));
    }
}
