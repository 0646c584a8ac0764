//! Encodes commands as log entries and decodes them, in the format of etcd's `InternalRaftRequest`.
//!
//! The log may have been written by a real etcd from version 3.4 on, so decoding follows etcd's rule
//! (`applyEntryNormal` in `server/etcdserver/server.go`): an entry that is not an `InternalRaftRequest` is a request of
//! the old v2 API. The only v2 requests that have an effect in detcd are those about the members and the cluster
//! version.
use bytes::Bytes;
use prost::Message;

use super::{Command, CommandError, Put, Range, Txn, auth, convert::alarm_request, plain_txn};
use crate::{
    error::RequestError,
    image,
    image::image_by,
    limits::STEP_WORK_MAX,
    proto::{
        etcdserverpb::{self as pb, alarm_request::AlarmAction},
        membershippb, wire,
    },
    state_machine::Downgrade,
    types::{LeaseId, MemberId, RequestId, Revision},
};

/// The approximate size of a header that names no user, in bytes.
const HEADER_BYTES: usize = 24;

/// The user who sent a request. While authentication is off, requests have no user, and this is the default value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Caller {
    pub user: String,
    /// The auth revision at which the user's credentials were valid, or 0 if the request had no credentials.
    pub auth_revision: u64,
}

image!(Caller { user, auth_revision });

/// The metadata of a command in the log: its request id and the user who sent it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Header {
    /// The id of the request, or 0 if the entry belongs to none.
    pub request: RequestId,
    pub caller: Caller,
}

impl From<RequestId> for Header {
    fn from(request: RequestId) -> Header {
        Header { request, caller: Caller::default() }
    }
}

impl From<pb::RequestHeader> for Header {
    fn from(pb::RequestHeader { id, username, auth_revision }: pb::RequestHeader) -> Header {
        Header { request: RequestId(id), caller: Caller { user: username, auth_revision } }
    }
}

/// A decoded log entry: a header and a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedCommand {
    pub header: Header,
    /// The command, or the error with which every member rejects it. A rejected command has no effect.
    pub command: Result<Command, RequestError>,
}

/// An encoded command. Appending a header turns it into the data of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedCommand(Vec<u8>);

image_by!(for EncodedCommand, |command, out| out.command(&command.0), |bytes| Ok(EncodedCommand(bytes.bytes()?.into())));

impl LoggedCommand {
    /// The leases that the command grants, revokes or checkpoints.
    pub fn leases(&self) -> Vec<LeaseId> {
        self.command.as_ref().map_or_else(|_| Vec::new(), Command::leases)
    }

    /// Decodes the data of a normal entry. An error means that this version cannot apply the entry, so the member must
    /// stop.
    pub fn decode(data: Bytes) -> Result<LoggedCommand, CommandError> {
        if data.is_empty() {
            // An empty entry is the first entry of a new leader.
            return Ok(LoggedCommand { header: Header::default(), command: Ok(Command::Nothing) });
        }
        if let Some((txn, header)) = plain_txn::split_entry(&data)
            && let Some(txn) = plain_txn::decode(&txn)
        {
            return Ok(LoggedCommand { header: header.into(), command: Ok(Command::Txn(txn)) });
        }
        match pb::InternalRaftRequest::decode(data.clone()) {
            Ok(mut request) => {
                let mut header = Header::from(request.header.take().unwrap_or_default());
                if request.id != 0 {
                    header.request = RequestId(request.id);
                }
                Ok(LoggedCommand { header, command: command_of(request)? })
            }
            Err(error) => match pb::Request::decode(data) {
                Ok(request) => {
                    let header = RequestId(request.id()).into();
                    Ok(LoggedCommand { header, command: Ok(command_of_v2(&request)?) })
                }
                Err(v2) => Err(CommandError::Malformed(error, v2)),
            },
        }
    }
}

/// A log entry whose transaction is left encoded, because it has too many operations to decode in one step of the
/// replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LargeTxn {
    pub header: Header,
    /// The number of operations: see [`Txn::operations`].
    pub operations: usize,
    encoded: Bytes,
}

impl LargeTxn {
    /// Recognises an entry with a large transaction, and returns `None` for any other. This takes a fraction of the
    /// time of decoding it.
    pub fn of(data: &Bytes) -> Option<LargeTxn> {
        // Skip short entries. Each operation takes several bytes, so they cannot hold a large transaction.
        let (encoded, header) = (data.len() > STEP_WORK_MAX).then(|| plain_txn::split_entry(data))??;
        let operations = plain_txn::count_operations(&encoded, usize::MAX)?;
        (operations > STEP_WORK_MAX).then(|| LargeTxn { header: header.into(), operations, encoded })
    }

    pub fn decode(&self) -> LoggedCommand {
        let txn = plain_txn::decode(&self.encoded).expect("what was counted can be read");
        LoggedCommand { header: self.header.clone(), command: Ok(Command::Txn(txn)) }
    }
}

/// The fields of an entry that grant or revoke a lease. Decoding only these is fast, however large the other fields
/// are.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseFields {
    #[prost(message, optional, tag = "8")]
    pub grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    pub revoke: Option<pb::LeaseRevokeRequest>,
    #[prost(int64, tag = "10000")]
    pub ttl_min: i64,
}

impl Command {
    /// Encodes the command for replication.
    pub fn encode(self) -> EncodedCommand {
        let request = self.into_request();
        let mut bytes = Vec::with_capacity(request.encoded_len() + HEADER_BYTES);
        request.encode_raw(&mut bytes);
        EncodedCommand(bytes)
    }

    fn into_request(self) -> pb::InternalRaftRequest {
        let mut request = pb::InternalRaftRequest::default();
        match self {
            Command::Put(put) => request.put = Some(put.into_proto()),
            Command::Range(range) => request.range = Some(range.into_proto()),
            Command::Delete(delete) => request.delete_range = Some(delete.into_proto()),
            Command::Txn(txn) => request.txn = Some(txn.into_proto()),
            Command::Compact { revision } => {
                request.compaction = Some(pb::CompactionRequest { revision: revision.0, physical: false });
            }
            Command::LeaseGrant { id, ttl, ttl_min } => {
                request.lease_ttl_min = ttl_min.unwrap_or(0);
                request.lease_grant = Some(pb::LeaseGrantRequest { ttl, id: id.0 });
            }
            Command::LeaseRevoke { id } => request.lease_revoke = Some(pb::LeaseRevokeRequest { id: id.0 }),
            Command::LeaseCheckpoint { remaining } => {
                let checkpoint =
                    |(id, remaining): (LeaseId, i64)| pb::LeaseCheckpoint { id: id.0, remaining_ttl: remaining };
                let checkpoints = remaining.into_iter().map(checkpoint).collect();
                request.lease_checkpoint = Some(pb::LeaseCheckpointRequest { checkpoints });
            }
            Command::RaiseAlarm(alarm) => {
                request.alarm = Some(alarm_request(alarm, AlarmAction::Activate));
            }
            Command::DisarmAlarm(alarm) => {
                request.alarm = Some(alarm_request(alarm, AlarmAction::Deactivate));
            }
            Command::MemberAttributes { member, name, client_urls } => {
                request.cluster_member_attr_set = Some(membershippb::ClusterMemberAttrSetRequest {
                    member_id: member.0,
                    member_attributes: Some(membershippb::Attributes { name, client_urls }),
                });
            }
            Command::ClusterVersion { version } => {
                request.cluster_version_set = Some(membershippb::ClusterVersionSetRequest { ver: version });
            }
            Command::Downgrade(Downgrade { target }) => {
                let ver = target.map_or_else(String::new, |target| target.to_string());
                let set = membershippb::DowngradeInfoSetRequest { enabled: target.is_some(), ver };
                request.downgrade_info_set = Some(set);
            }
            Command::Auth(change) => auth::encode(change, &mut request),
            Command::LogIn { user: name, secret: simple_token } => {
                request.authenticate =
                    Some(pb::InternalAuthenticateRequest { name, simple_token, ..Default::default() });
            }
            Command::Nothing => unreachable!("no member proposes a command without effect"),
        }
        request
    }
}

impl EncodedCommand {
    /// Appends the header and returns the data of the entry. etcd also writes the header last.
    pub fn with_header(mut self, Header { request, caller }: Header) -> Bytes {
        let Caller { user: username, auth_revision } = caller;
        wire::put_message(
            pb::InternalRaftRequest::HEADER,
            &pb::RequestHeader { id: request.0, username, auth_revision },
            &mut self.0,
        );
        self.0.into()
    }

    pub fn decode(&self) -> Command {
        let logged = LoggedCommand::decode(Bytes::copy_from_slice(&self.0)).expect("this version encoded it");
        logged.command.expect("only valid commands are encoded")
    }
}

/// Converts a request to its command, or to the error with which every member rejects it. A read request other than a
/// range becomes `Command::Nothing`, because only the member that received it needs the result.
fn command_of(mut request: pb::InternalRaftRequest) -> Result<Result<Command, RequestError>, CommandError> {
    let command = if let Some(range) = request.range {
        Range::try_from(range).map(Command::Range)
    } else if let Some(put) = request.put {
        Ok(Command::Put(put.into()))
    } else if let Some(delete) = request.delete_range {
        Ok(Command::Delete(delete.into()))
    } else if let Some(txn) = request.txn {
        Txn::try_from(txn).map(Command::Txn)
    } else if let Some(compaction) = request.compaction {
        Ok(Command::Compact { revision: Revision(compaction.revision) })
    } else if let Some(grant) = request.lease_grant {
        let ttl_min = Some(request.lease_ttl_min).filter(|ttl_min| *ttl_min > 0);
        Ok(Command::LeaseGrant { id: LeaseId(grant.id), ttl: grant.ttl, ttl_min })
    } else if let Some(revoke) = request.lease_revoke {
        Ok(Command::LeaseRevoke { id: LeaseId(revoke.id) })
    } else if let Some(checkpoint) = request.lease_checkpoint {
        let remaining = checkpoint.checkpoints.into_iter().map(|lease| (LeaseId(lease.id), lease.remaining_ttl));
        Ok(Command::LeaseCheckpoint { remaining: remaining.collect() })
    } else if let Some(alarm) = request.alarm {
        Ok(alarm.into())
    } else if let Some(set) = request.cluster_member_attr_set {
        let membershippb::Attributes { name, client_urls } = set.member_attributes.unwrap_or_default();
        Ok(Command::MemberAttributes { member: MemberId(set.member_id), name, client_urls })
    } else if let Some(set) = request.cluster_version_set {
        Ok(Command::ClusterVersion { version: set.ver })
    } else if let Some(set) = request.downgrade_info_set {
        let target = set.enabled.then(|| set.ver.parse());
        let target = target.transpose().map_err(|_| CommandError::Version(set.ver))?;
        Ok(Command::Downgrade(Downgrade { target }))
    } else if request.downgrade_version_test.is_some()
        || request.auth_status.is_some()
        || request.auth_user_get.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_get.is_some()
        || request.auth_role_list.is_some()
    {
        Ok(Command::Nothing)
    } else {
        Ok(auth::take(&mut request)?.ok_or(CommandError::Unknown)?)
    };
    // No client can write an empty key, and the store relies on that.
    Ok(command.and_then(|command| match &command {
        Command::Put(Put { key, .. }) if key.is_empty() => Err(RequestError::EmptyKey),
        Command::Txn(txn) if txn.any_put(|put| put.key.is_empty()) => Err(RequestError::EmptyKey),
        _ => Ok(command),
    }))
}

/// Converts a request of the v2 API. etcd up to 3.5 replicates a member's attributes and the cluster version as writes
/// to its v2 store. The log may also hold linearizable reads (etcd 3.4 makes one for each `GET /health`) and entries
/// that expire keys of the v2 store.
fn command_of_v2(request: &pb::Request) -> Result<Command, CommandError> {
    if ["QGET", "SYNC"].contains(&request.method()) {
        return Ok(Command::Nothing);
    }
    let unknown = || CommandError::V2 { method: request.method().to_owned(), path: request.path().to_owned() };
    if request.method() != "PUT" {
        return Err(unknown());
    }
    if request.path() == "/0/version" {
        return Ok(Command::ClusterVersion { version: request.val().to_owned() });
    }
    let member = request.path().strip_prefix("/0/members/").and_then(|path| path.strip_suffix("/attributes"));
    let member = member.and_then(|hex| u64::from_str_radix(hex, 16).ok()).ok_or_else(unknown)?;
    #[derive(serde::Deserialize)]
    struct Attributes {
        #[serde(default)]
        name: String,
        #[serde(default, rename = "clientURLs")]
        client_urls: Vec<String>,
    }
    let attributes: Attributes = serde_json::from_str(request.val()).map_err(|_| unknown())?;
    let (name, client_urls) = (attributes.name, attributes.client_urls);
    Ok(Command::MemberAttributes { member: MemberId(member), name, client_urls })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        mvcc::KeyRange,
        state_machine::command::{Compare, Relation, Target},
    };

    fn decoded(request: &pb::InternalRaftRequest) -> Result<LoggedCommand, CommandError> {
        LoggedCommand::decode(request.encode_to_vec().into())
    }

    #[test]
    fn an_entry_has_the_request_and_its_caller() {
        let command = Command::LeaseCheckpoint { remaining: vec![(LeaseId(-5), 7), (LeaseId(5), 0)] };
        let caller = Caller { user: "alice".to_owned(), auth_revision: 3 };
        let header = Header { request: RequestId(u64::MAX), caller };
        let data = command.clone().encode().with_header(header.clone());
        assert_eq!(LoggedCommand::decode(data.clone()), Ok(LoggedCommand { header, command: Ok(command) }));
        // The bytes are the same as an etcd member would have written.
        assert_eq!(data, pb::InternalRaftRequest::decode(data.clone()).unwrap().encode_to_vec());
    }

    #[test]
    fn requests_that_only_read_are_applied_as_nothing() {
        let request = pb::InternalRaftRequest::default;
        let reads = [
            pb::InternalRaftRequest { alarm: Some(pb::AlarmRequest::default()), ..request() },
            pb::InternalRaftRequest { auth_status: Some(pb::AuthStatusRequest {}), ..request() },
            pb::InternalRaftRequest { auth_user_list: Some(pb::AuthUserListRequest {}), ..request() },
        ];
        for read in &reads {
            assert_eq!(decoded(read).unwrap().command, Ok(Command::Nothing));
        }
        assert_eq!(decoded(&pb::InternalRaftRequest { id: 1, ..request() }), Err(CommandError::Unknown));
    }

    #[test]
    fn a_password_in_clear_text_is_not_applied() {
        let change = pb::AuthUserChangePasswordRequest { password: "secret".into(), ..Default::default() };
        let request = pb::InternalRaftRequest { auth_user_change_password: Some(change), ..Default::default() };
        assert_eq!(decoded(&request), Err(CommandError::ClearPassword));
    }

    #[test]
    fn reads_of_the_v2_api_change_nothing() {
        let request = |method: &str, path: &str| {
            let (method, path) = (Some(method.to_owned()), Some(path.to_owned()));
            let request = pb::Request { id: Some(u64::MAX), method, path, ..pb::Request::default() };
            LoggedCommand::decode(request.encode_to_vec().into())
        };
        for method in ["QGET", "SYNC"] {
            assert_eq!(request(method, "/").unwrap().command, Ok(Command::Nothing));
        }
        let error = request("PUT", "/1/key").unwrap_err().to_string();
        assert!(error.contains("old v2 API (PUT /1/key)"), "{error}");
    }

    #[test]
    fn a_compare_with_a_number_of_another_field_compares_with_zero() {
        use pb::compare::TargetUnion;
        #[track_caller]
        fn check(target: i32, result: i32, expected: (Target, Relation)) {
            let target_union = Some(TargetUnion::Version(5));
            let compare = pb::Compare { target, result, key: "k".into(), target_union, ..pb::Compare::default() };
            let (target, relation) = expected;
            let expected = Compare { range: KeyRange::new("k".into(), Bytes::new()), relation, target };
            assert_eq!(Compare::from(compare), expected);
            let txn = Command::Txn(Txn { compare: vec![expected], ..Txn::default() });
            assert_eq!(txn.clone().encode().decode(), txn);
        }
        check(0, 0, (Target::Version(5), Relation::Equal));
        check(1, 1, (Target::Created(0), Relation::Greater));
        check(2, 2, (Target::Modified(0), Relation::Less));
        check(3, 3, (Target::Value(Bytes::new()), Relation::NotEqual));
        check(4, 4, (Target::Lease(0), Relation::Unknown));
        check(5, 0, (Target::Unknown, Relation::Equal));
    }
}
