//! Tests with a new leader that confirms a read too early.
use detcd_history::node::{Index, NodeEvent, Term};

use super::story::{Story, TERM};

#[test]
fn a_leader_confirms_reads_only_at_an_entry_of_its_term() {
    let appended = |index, term| NodeEvent::Appended { index: Index(index), term, hash: 0 };
    let leads = Story::of_voters(1).at(1, appended(1, Term(1))).at(1, appended(2, TERM));
    let confirms = |index| leads.clone().at(1, NodeEvent::ReadConfirmed { index: Index(index), term: TERM });
    confirms(2).holds("raft_rules");
    confirms(1).breaks("raft_rules", "an entry of its own term");
}
