//! Conf changes as log entries, encoded as etcd does: a protobuf `ConfChange` whose context is the member in JSON.
use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};

use crate::{
    proto::raftpb::{self, ConfChangeType},
    state_machine::membership::{ConfChange, Member},
    types::{MemberId, RequestId},
};

/// The JSON in a conf change.
#[derive(serde::Serialize, serde::Deserialize)]
struct Context {
    #[serde(flatten)]
    member: Member,
    #[serde(default, rename = "isPromote", skip_serializing_if = "std::ops::Not::not")]
    promote: bool,
    /// The proposing member's limit on learners. Only detcd writes and reads this field.
    #[serde(default, rename = "maxLearners", skip_serializing_if = "Option::is_none")]
    learners_max: Option<usize>,
}

pub fn encode(change: ConfChange, request: RequestId) -> Entry {
    encode_within(change, request, None)
}

/// Encodes a conf change. The addition of a learner includes `learners_max`, the proposing member's limit. This way all
/// members agree on whether the addition is valid, even while an operator is changing `--max-learners`. They also reach
/// the same result when they replay their logs later.
pub fn encode_within(change: ConfChange, request: RequestId, learners_max: Option<usize>) -> Entry {
    let member_with = |id, peer_urls| Member { peer_urls, ..Member::undescribed(id) };
    let json = |member: Member, promote| {
        let learners_max = learners_max.filter(|_| member.is_learner);
        serde_json::to_vec(&Context { member, promote, learners_max }).expect("a member is plain data")
    };
    let (kind, id, context) = match change {
        ConfChange::Add(member) if member.is_learner => {
            (ConfChangeType::ConfChangeAddLearnerNode, member.id, Some(json(member, false)))
        }
        ConfChange::Add(member) => (ConfChangeType::ConfChangeAddNode, member.id, Some(json(member, false))),
        ConfChange::Promote(id) => {
            (ConfChangeType::ConfChangeAddNode, id, Some(json(member_with(id, Vec::new()), true)))
        }
        ConfChange::UpdatePeers(id, urls) => {
            (ConfChangeType::ConfChangeUpdateNode, id, Some(json(member_with(id, urls), false)))
        }
        ConfChange::Remove(id) => (ConfChangeType::ConfChangeRemoveNode, id, None),
    };
    let change = raftpb::ConfChange {
        id: Some(request.0),
        r#type: Some(kind as i32),
        node_id: Some(id.0),
        context: context.map(Bytes::from),
    };
    let mut entry = Entry { data: prost::Message::encode_to_vec(&change).into(), ..Entry::default() };
    entry.set_entry_type(EntryType::EntryConfChange);
    entry
}

/// Writes the learner limit `limit` into an entry that adds a learner but states no limit, as etcd's entries do. A
/// later change of `--max-learners` then cannot affect whether the entry is valid. Returns whether the entry was
/// changed.
pub fn add_missing_limit(entry: &mut Entry, limit: usize) -> bool {
    let Some((request, member)) = addition_without_limit(entry) else { return false };
    entry.data = encode_within(ConfChange::Add(member), request, Some(limit)).data;
    true
}

/// If the entry adds a learner and states no limit on learners, returns its request id and the new member.
pub fn addition_without_limit(entry: &Entry) -> Option<(RequestId, Member)> {
    if entry.entry_type != EntryType::EntryConfChange || learners_max(&entry.data).is_some() {
        return None;
    }
    match decode(&entry.data) {
        Ok((request, ConfChange::Add(member))) if member.is_learner => Some((request, member)),
        _ => None,
    }
}

/// Returns the limit on learners that is stored in a conf change entry. Entries written by etcd have no such limit.
pub fn learners_max(data: &Bytes) -> Option<usize> {
    let change = <raftpb::ConfChange as prost::Message>::decode(data.clone()).ok()?;
    serde_json::from_slice::<Context>(change.context()).ok()?.learners_max
}

/// Decodes the data of an entry. The error says what is wrong with it.
pub fn decode(data: &Bytes) -> Result<(RequestId, ConfChange), String> {
    use ConfChangeType::*;
    // raft-rs's own type cannot tell an update from the addition of a learner, because its enum values differ from
    // etcd's.
    let change = <raftpb::ConfChange as prost::Message>::decode(data.clone());
    let change = change.map_err(|error| format!("not a conf change: {error}"))?;
    let (request, id) = (RequestId(change.id()), MemberId(change.node_id()));
    let kind = ConfChangeType::try_from(change.r#type.unwrap_or(0)).map_err(|error| error.to_string())?;
    if kind == ConfChangeRemoveNode {
        return Ok((request, ConfChange::Remove(id)));
    }
    let Context { member, promote, .. } =
        serde_json::from_slice(change.context()).map_err(|error| format!("the context is not a member: {error}"))?;
    if member.id != id {
        return Err(format!("the conf change is for member {id}, but its context describes member {}", member.id));
    }
    let change = match kind {
        ConfChangeAddNode if promote => ConfChange::Promote(id),
        ConfChangeAddNode => ConfChange::Add(member),
        ConfChangeAddLearnerNode => ConfChange::Add(Member { is_learner: true, ..member }),
        ConfChangeUpdateNode => ConfChange::UpdatePeers(id, member.peer_urls),
        ConfChangeRemoveNode => unreachable!("handled above"),
    };
    Ok((request, change))
}
