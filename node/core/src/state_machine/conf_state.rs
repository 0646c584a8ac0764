//! Converts the membership to a `ConfState`: the ids of voters and learners, as raft and etcd's files need them.
use super::membership::{Configuration, Membership};
use crate::{proto::raftpb, types::MemberId};

impl Membership {
    /// Returns a `ConfState` with the ids of the voters and learners in ascending order. It has no outgoing voters,
    /// because joint consensus is not used.
    pub fn conf_state(&self) -> raftpb::ConfState {
        let ids =
            |learners| self.members().filter(move |member| member.is_learner == learners).map(|member| member.id.0);
        raftpb::ConfState {
            voters: ids(false).collect(),
            learners: ids(true).collect(),
            auto_leave: Some(false),
            ..Default::default()
        }
    }
}

impl From<&raftpb::ConfState> for Configuration {
    fn from(state: &raftpb::ConfState) -> Configuration {
        let ids = |ids: &[u64]| {
            let mut ids: Vec<_> = ids.iter().copied().map(MemberId).collect();
            ids.sort();
            ids
        };
        Configuration { voters: ids(&state.voters), learners: ids(&state.learners) }
    }
}

/// Encodes a `ConfState` as the JSON that etcd stores in its backend. Empty lists are left out.
pub fn to_json(state: &raftpb::ConfState) -> Vec<u8> {
    #[derive(serde::Serialize)]
    struct Json<'a> {
        #[serde(skip_serializing_if = "<[u64]>::is_empty")]
        voters: &'a [u64],
        #[serde(skip_serializing_if = "<[u64]>::is_empty")]
        learners: &'a [u64],
        auto_leave: bool,
    }
    let json = Json { voters: &state.voters, learners: &state.learners, auto_leave: state.auto_leave() };
    serde_json::to_vec(&json).expect("numbers are valid JSON")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::membership::{ConfChange, Member};

    #[test]
    fn voters_and_learners_are_listed_in_ascending_order() {
        let mut membership = Membership::default();
        let members = ["c", "a", "b"].map(|name| Member::initial(name, vec![format!("http://{name}:1")], "t"));
        let mut expected: Vec<_> = members.iter().map(|member| member.id.0).collect();
        for (member, is_learner) in members.into_iter().zip([true, false, false]) {
            membership.apply(ConfChange::Add(Member { is_learner, ..member })).unwrap();
        }
        let learner = expected.remove(0);
        expected.sort();
        let state = membership.conf_state();
        assert_eq!((&state.voters, &state.learners), (&expected, &vec![learner]));
        let json =
            format!(r#"{{"voters":[{},{}],"learners":[{learner}],"auto_leave":false}}"#, expected[0], expected[1]);
        assert_eq!(to_json(&state), json.as_bytes());
        assert_eq!(to_json(&Membership::default().conf_state()), br#"{"auto_leave":false}"#);
    }
}
