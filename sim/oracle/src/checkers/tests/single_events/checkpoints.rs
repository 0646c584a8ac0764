//! Tests with a member that makes no checkpoint after one has failed, or that keeps an outdated one.
use detcd_history::{
    Event,
    node::{Digest, Index, NodeEvent, RequestId, Revision},
};

use super::story::{Story, TERM, node};

#[test]
fn a_checkpoint_that_has_failed_is_made_once_the_fault_is_over() {
    let index = Index(2);
    let applied =
        NodeEvent::Applied { index, term: TERM, request: RequestId(0), revision: Revision(1), digest: Digest(0) };
    let applies_later = |story: Story| story.after_ms(60_000).at(2, applied.clone());
    let completes = |story: Story| story.at(2, NodeEvent::CheckpointDone { index });
    let failed = Story::of_quiet_voters(3)
        .at(2, NodeEvent::CheckpointStarted { index })
        .at(2, NodeEvent::CheckpointFailed { index, reason: "the disk is full".into() });
    applies_later(failed.clone()).breaks("checkpoints", "a complete checkpoint");
    applies_later(completes(failed.clone())).holds("checkpoints");
    completes(applies_later(failed.healthy([1, 3]))).holds("checkpoints");
}

#[test]
fn a_checkpoint_does_not_replace_a_newer_snapshot() {
    let installed = NodeEvent::SnapshotInstalled {
        index: Index(5),
        term: TERM,
        revision: Revision(1),
        digest: Digest(0),
        members: Box::default(),
    };
    let overtaken = Story::of_quiet_voters(3).at(2, NodeEvent::CheckpointStarted { index: Index(4) }).at(2, installed);
    overtaken.clone().at(2, NodeEvent::CheckpointDone { index: Index(5) }).holds("checkpoints");
    overtaken.at(2, NodeEvent::CheckpointDone { index: Index(4) }).breaks("checkpoints", "it to be dropped");
}

#[test]
fn a_member_restarts_from_its_last_checkpoint() {
    let restarts_at = |index| {
        let index = Index(index);
        let recovered = NodeEvent::Recovered {
            term: TERM,
            vote: None,
            commit: index,
            before: index,
            last: index,
            entries: Box::default(),
            applied: index,
            revision: Revision(1),
            digest: Digest(0),
            members: Box::default(),
        };
        let done = Story::of_quiet_voters(3).at(2, NodeEvent::CheckpointDone { index: Index(5) });
        done.then(Event::Started { node: node(2), member: 2 }).at(2, recovered)
    };
    restarts_at(5).holds("checkpoints");
    restarts_at(4).breaks("checkpoints", "its checkpoint at index 5");
}
