//! Leaves secrets out of an image. No image contains tokens or passwords. With a [`Mask`], values and password hashes
//! are left out too.
//!
//! A secret is replaced by other bytes of the same length, so a replay reaches every size limit at the same moment as
//! the original. Equal values stay equal, so most compares give the same result. A compare for "greater" or "less" may
//! give a different one.
use prost::Message;
use sha1::{Digest, Sha1};

use crate::proto::{etcdserverpb as pb, wire};

/// The deepest nesting of protobuf messages that is searched for secrets. Anything deeper is overwritten with zeros. No
/// member applies a command that is nested so deeply.
const DEPTH_MAX: usize = 100;

/// The secret key that is used to mask values. Without the key, a reader of the image cannot check whether a guessed
/// value is correct.
#[derive(Clone)]
pub struct Mask(pub [u8; 32]);

/// The kinds of protobuf messages and fields inside an `InternalRaftRequest` that are secrets or may contain one.
#[derive(Clone, Copy)]
enum Part {
    Request,
    /// A write to a key through etcd's v2 API.
    OldRequest,
    Put,
    Txn,
    Compare,
    Operation,
    LogIn,
    AddUser,
    ChangePassword,
    Value,
    /// A password, or the secret part of a token. Even a backup contains neither of them.
    Credential,
    PasswordHash,
}

impl Part {
    fn field(self, number: u32) -> Option<Part> {
        use Part::*;
        Some(match (self, number) {
            (Request, pb::InternalRaftRequest::V2) => OldRequest,
            (Request, pb::InternalRaftRequest::PUT) | (Operation, pb::RequestOp::REQUEST_PUT) => Put,
            (Request, pb::InternalRaftRequest::TXN) | (Operation, pb::RequestOp::REQUEST_TXN) => Txn,
            (Request, pb::InternalRaftRequest::AUTHENTICATE) => LogIn,
            (Request, pb::InternalRaftRequest::AUTH_USER_ADD) => AddUser,
            (Request, pb::InternalRaftRequest::AUTH_USER_CHANGE_PASSWORD) => ChangePassword,
            (Txn, pb::TxnRequest::COMPARE) => Compare,
            (Txn, pb::TxnRequest::SUCCESS | pb::TxnRequest::FAILURE) => Operation,
            (Put, pb::PutRequest::VALUE) | (Compare, pb::Compare::VALUE) => Value,
            (LogIn, pb::InternalAuthenticateRequest::PASSWORD | pb::InternalAuthenticateRequest::SIMPLE_TOKEN)
            | (AddUser, pb::AuthUserAddRequest::PASSWORD)
            | (ChangePassword, pb::AuthUserChangePasswordRequest::PASSWORD) => Credential,
            (AddUser, pb::AuthUserAddRequest::HASHEDPASSWORD)
            | (ChangePassword, pb::AuthUserChangePasswordRequest::HASHEDPASSWORD)
            | (OldRequest, pb::Request::VAL | pb::Request::PREVVALUE) => PasswordHash,
            _ => return None,
        })
    }
}

impl Mask {
    pub(super) fn value(&self, value: &mut [u8]) {
        let hash = Sha1::new().chain_update(self.0).chain_update(&*value).finalize();
        value.chunks_mut(hash.len()).for_each(|chunk| chunk.copy_from_slice(&hash[..chunk.len()]));
    }
}

/// Hides the secrets in the data of a normal entry.
pub(super) fn command(mask: Option<&Mask>, data: &mut [u8]) {
    let is_old = mask.is_some() && is_old_request(data);
    hide(mask, if is_old { Part::OldRequest } else { Part::Request }, data, 0);
}

/// Whether the data is a v2 request for a user's key. Paths below `/0/` do not count, because they hold the members and
/// the cluster version.
fn is_old_request(data: &[u8]) -> bool {
    let has_key =
        pb::Request::decode(data).is_ok_and(|old| old.path().starts_with('/') && !old.path().starts_with("/0/"));
    has_key && pb::InternalRaftRequest::decode(data).is_err()
}

fn hide(mask: Option<&Mask>, part: Part, mut bytes: &mut [u8], depth: usize) {
    match (part, mask) {
        (Part::OldRequest | Part::Put | Part::Txn | Part::PasswordHash, None) => {}
        (Part::Value, Some(mask)) => mask.value(bytes),
        // Keep the padding, so that the base64 stays valid.
        (Part::PasswordHash, _) => bytes.iter_mut().filter(|byte| **byte != b'=').for_each(|byte| *byte = b'A'),
        (Part::Credential, _) => bytes.fill(b'A'),
        _ if depth > DEPTH_MAX => bytes.fill(0),
        _ => {
            while let Some((number, head, len)) = first_field(bytes) {
                let (field, rest) = bytes.split_at_mut(head + len);
                if let Some(inner) = part.field(number) {
                    hide(mask, inner, &mut field[head..], depth + 1);
                }
                bytes = rest;
            }
        }
    }
}

/// Parses the first field of a protobuf message and returns `(field number, head size, content size)`. The content is
/// the payload of a length-delimited field, and is empty for other fields. The head is the rest of the field.
fn first_field(message: &[u8]) -> Option<(u32, usize, usize)> {
    let mut rest = message;
    let (number, value) = wire::take(&mut rest)?;
    let len = if let wire::Value::Delimited(content) = value { content.len() } else { 0 };
    Some((number, message.len() - rest.len() - len, len))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::{compare::TargetUnion, request_op::Request};

    /// A request that contains this value, password and hash in every place where they can occur.
    fn request(value: &[u8], password: &str, hash: &str) -> Vec<u8> {
        let put = pb::PutRequest { key: "key".into(), value: value.to_vec().into(), lease: 7, ..Default::default() };
        let target_union = Some(TargetUnion::Value(put.value.clone()));
        let txn = |request: Request| pb::TxnRequest {
            compare: vec![pb::Compare { target_union: target_union.clone(), ..Default::default() }],
            success: vec![pb::RequestOp { request: Some(request.clone()) }],
            failure: vec![pb::RequestOp { request: Some(request) }],
        };
        let name = || "alice".to_owned();
        let secret = || password.to_owned();
        let request = pb::InternalRaftRequest {
            txn: Some(txn(Request::RequestTxn(txn(Request::RequestPut(put.clone()))))),
            put: Some(put),
            authenticate: Some(pb::InternalAuthenticateRequest {
                name: name(),
                password: secret(),
                simple_token: secret(),
            }),
            auth_user_add: Some(pb::AuthUserAddRequest {
                name: name(),
                password: secret(),
                options: None,
                hashed_password: hash.to_owned(),
            }),
            auth_user_change_password: Some(pb::AuthUserChangePasswordRequest {
                name: name(),
                password: secret(),
                hashed_password: hash.to_owned(),
            }),
            ..Default::default()
        };
        request.encode_to_vec()
    }

    #[test]
    fn a_key_of_the_old_api_loses_its_value_but_a_member_does_not() {
        let request = |path: &str, value: &str| {
            let (method, path, val) = (Some("PUT".into()), Some(path.into()), Some(value.into()));
            pb::Request { id: Some(7), method, path, prev_value: val.clone(), val, ..Default::default() }
                .encode_to_vec()
        };
        for (path, hidden) in [("/1/key", "AAAAA"), ("/0/version", "3.5.0")] {
            let mut data = request(path, "3.5.0");
            command(Some(&Mask([1; 32])), &mut data);
            assert_eq!(data, request(path, hidden));
        }
    }

    #[test]
    fn only_values_and_passwords_change() {
        let value = *b"a value that is longer than one hash";
        let [hidden, other] = [1, 2].map(|secret| {
            let mut hidden = value;
            Mask([secret; 32]).value(&mut hidden);
            hidden
        });
        assert!(hidden != value && hidden != other);
        let mut data = request(&value, "sesame", "c2VjcmV0cw==");
        command(Some(&Mask([1; 32])), &mut data);
        assert_eq!(data, request(&hidden, "AAAAAA", "AAAAAAAAAA=="));
    }

    #[test]
    fn without_a_mask_only_what_a_backup_lacks_is_hidden() {
        let mut data = request(b"value", "sesame", "c2VjcmV0cw==");
        command(None, &mut data);
        assert_eq!(data, request(b"value", "AAAAAA", "c2VjcmV0cw=="));
    }
}
