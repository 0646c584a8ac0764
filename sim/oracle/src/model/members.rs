//! Conf changes: which of them are valid, and what they do (`ValidateConfigurationChange` in etcd's
//! `server/etcdserver/api/membership/cluster.go`).
use detcd_history::{MemberRow, MemberTable, OperatorRequest, Text};

/// Returns the members after a conf change about the member `id`, or `None` if the change is not valid.
pub fn change(before: &MemberTable, change: &OperatorRequest, id: u64, learners_max: usize) -> Option<MemberTable> {
    let others = || before.members.iter().filter(|(other, _)| **other != id).map(|(_, row)| row);
    let are_free = |urls: &[Text]| others().all(|other| !other.peer_urls.iter().any(|url| urls.contains(url)));
    let mut after = before.clone();
    let is_valid = match change {
        OperatorRequest::Add { url, learner } => {
            let peer_urls: Vec<_> = url.split(',').map(Text::from).collect();
            let has_room = !learner || others().filter(|other| other.is_learner).count() < learners_max;
            let is_allowed = has_room && are_free(&peer_urls) && !before.removed.contains(&id);
            is_allowed && after.members.insert(id, MemberRow { peer_urls, is_learner: *learner }).is_none()
        }
        OperatorRequest::Promote { .. } => std::mem::take(&mut after.members.get_mut(&id)?.is_learner),
        OperatorRequest::Remove { .. } => {
            after.members.remove(&id)?;
            after.removed.insert(id);
            others().any(|other| !other.is_learner)
        }
        OperatorRequest::Update { urls, .. } => {
            after.members.get_mut(&id)?.peer_urls.clone_from(urls);
            are_free(urls)
        }
        OperatorRequest::MoveLeader { .. } => unreachable!("a leader transfer is no conf change"),
    };
    is_valid.then_some(after)
}
