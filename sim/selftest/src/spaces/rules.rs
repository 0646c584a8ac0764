//! The rules that concern several members.
use detcd_core::types::{Index, MemberId, Term};

use super::{facts::Fact, member::Member};

/// Checks a new fact against the earlier facts and the members' states. The error describes the violation.
pub fn check_new<'a>(new: &Fact, earlier: impl Iterator<Item = &'a Fact>, members: &[&Member]) -> Result<(), String> {
    for old in earlier {
        match (old, new) {
            (Fact::Led { term, leader: first }, Fact::Led { term: same, leader })
                if term == same && first != leader =>
            {
                return Err(format!("n{first} and n{leader} both lead in term {term}"));
            }
            (Fact::Voted { term, voter, candidate: first }, Fact::Voted { term: same, voter: again, candidate })
                if (term, voter) == (same, again) && first != candidate =>
            {
                return Err(format!("n{voter} votes for n{first} and for n{candidate} in term {term}"));
            }
            (Fact::Applied { index, digest: first }, Fact::Applied { index: same, digest })
                if index == same && first != digest =>
            {
                return Err(format!("two members are in different states after entry {index}"));
            }
            _ => {}
        }
    }
    let is_durable = |index: Index, term: Term, member: &MemberId| {
        let entry = members[member.0 as usize - 1].disk.entry(index);
        entry.is_some_and(|entry| entry.term == term.0)
    };
    match new {
        Fact::Committed { index, entry_term, voters, .. } => {
            let is_quorum = |voters: &Vec<MemberId>| {
                2 * voters.iter().filter(|voter| is_durable(*index, *entry_term, voter)).count() > voters.len()
            };
            let error = || format!("entry {index} is committed, but not on the disks of a quorum");
            voters.iter().any(is_quorum).then_some(()).ok_or_else(error)
        }
        _ => Ok(()),
    }
}

/// Checks that each leader has all entries that leaders of earlier terms have committed.
pub fn check_leaders<'a>(facts: impl Iterator<Item = &'a Fact>, members: &[&Member]) -> Result<(), String> {
    for fact in facts {
        let Fact::Committed { index, entry_term, term, .. } = fact else { continue };
        for (number, member) in (1..).zip(members) {
            if member.leads_in.is_some_and(|own| own > *term) && member.term_of(*index) != Some(*entry_term) {
                return Err(format!("n{number} leads without entry {index}, which was committed in term {term}"));
            }
        }
    }
    Ok(())
}
