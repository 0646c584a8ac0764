//! Tests with members that ask for pre-votes while their leader is alive.
use detcd_history::node::{Index, MemberId, MessageKind, NodeEvent, PersistId, Role};

use super::story::{Story, TERM};

const RULES: &str = "raft_rules";

/// The tick that ends a member's election timeout may be handled just before a heartbeat that arrives at the same
/// instant.
#[test]
fn a_heartbeat_of_the_same_instant_does_not_forbid_pre_votes() {
    let persist = PersistId(1);
    let written =
        NodeEvent::PersistStarted { persist, term: TERM, vote: None, commit: Index(0), last: None, snapshot: None };
    let heartbeat = NodeEvent::Received {
        from: MemberId(1),
        kind: MessageKind::Heartbeat,
        term: TERM,
        index: Index(0),
        rejects: false,
    };
    let asks = NodeEvent::RoleChanged { role: Role::PreCandidate, term: TERM, leader: None };
    let heard = Story::of_voters(1).at(2, written).at(2, heartbeat);
    heard.clone().at(2, asks.clone()).holds(RULES);
    heard.after_ms(1).at(2, asks).breaks(RULES, "no election while a leader is alive");
}
