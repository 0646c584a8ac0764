//! If two members have an entry with the same index and term, their logs are the same up to this entry.
//!
//! How it checks: the checker remembers the first entry that it sees for each index and term, with a hash of the log
//! before it. Any other member with an entry at that index and term must have the same entry and hash. The checker also
//! verifies that a leader only appends to its log, and that a committed entry never changes and is the same on all
//! members.
//!
//! A member may use a term twice if it forgot the term in a crash and no other member has an entry of that term. This
//! happens because a sole voter becomes leader before its term is durable. (It sends no messages until the term is
//! durable.)
//!
//! What it does not see: entries that a snapshot replaced.
use std::collections::BTreeMap;

use detcd_history::{
    Damage, Event, NodeNumber, Stamped,
    node::{NodeEvent, Role},
};

use super::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Violation},
    member_log::{EntryDigest, HardState, MemberLog, RecoveredLog},
    per_node::PerMember,
};

#[derive(Default)]
pub struct LogMatching {
    members: PerMember<Member>,
    known: KnownEntries,
    /// For each term, the only node that has appended entries with this term. `None` if several nodes have.
    writers: BTreeMap<u64, Option<NodeNumber>>,
    /// The committed log. The entry of index 1 is at position 0.
    committed: Vec<EntryDigest>,
}

#[derive(Default)]
struct Member {
    log: MemberLog,
    /// The term in which the member is leader.
    leads_in: Option<u64>,
    commit: u64,
    /// The length of the log prefix that is known to match `committed`.
    verified: usize,
}

impl Checker for LogMatching {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Started { node, member } => self.members.started(*node, *member),
            Event::Tampered { node, damage: Damage::Replaced } => {
                let member = &mut self.members[*node];
                member.log.tamper();
                (member.commit, member.verified) = (0, 0);
            }
            Event::Node { node, event } => return self.node_event(*node, event),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl LogMatching {
    fn node_event(&mut self, node: NodeNumber, event: &NodeEvent) -> Finding {
        let member = &mut self.members[node];
        match *event {
            NodeEvent::Appended { index, term, hash } => return self.appended(node, index.0, term.0, hash),
            NodeEvent::Committed { index } => return self.committed(node, index.0),
            NodeEvent::LogRestarted { index, .. } => {
                member.log.replace_by_snapshot(index.0);
                member.verified = 0;
            }
            NodeEvent::PersistStarted { persist, term, vote, .. } => {
                member.log.persist(persist.0, HardState { term: term.0, vote });
            }
            NodeEvent::Repairing { index, term } => member.log.repair(index.0, term.0),
            NodeEvent::Persisted { persist } => member.log.persisted(persist.0),
            NodeEvent::RoleChanged { role, term, .. } => member.leads_in = (role == Role::Leader).then_some(term.0),
            NodeEvent::Recovered { term, vote, commit, before, ref entries, .. } => {
                // `durability` checks the recovered log.
                let _ = member.log.recover(&RecoveredLog::new(term, vote, before, entries));
                (member.leads_in, member.commit, member.verified) = (None, commit.0, 0);
                self.forget_terms_after(node, term.0);
                return self.recovered(node, before.0);
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    fn recovered(&mut self, node: NodeNumber, before: u64) -> Finding {
        for (index, entry) in (1..).zip(&self.members[node].log.memory).skip(before as usize) {
            let known = self.known.entry(index, *entry);
            if !known.matches(*entry) {
                let subject = format!("{node} restarts and reads entry {index} of term {}", entry.term);
                let expected = format!("hash {:x}, as this entry had before", known.hash);
                return Violation::new(subject, expected, format!("hash {:x}", entry.hash)).at_index(index).report();
            }
        }
        Ok(CHECKED)
    }

    /// Handles a node that has restarted in `term`. The node has forgotten any later terms and may use them again, so
    /// their entries are dropped. A term's entries are kept if another node has also appended entries of that term.
    fn forget_terms_after(&mut self, node: NodeNumber, term: u64) {
        for (term, _) in self.writers.extract_if(term + 1.., |_, writer| *writer == Some(node)) {
            self.known.forget_term(term);
        }
    }

    fn appended(&mut self, node: NodeNumber, index: u64, term: u64, hash: u64) -> Finding {
        let member = &mut self.members[node];
        let mut entry = member.log.digest(index, term, hash);
        let position = index as usize - 1;
        let violation = |expected: String, got: String| {
            Violation::new(format!("{node} appends entry {index} of term {term}"), expected, got)
                .at_index(index)
                .report()
        };
        if position > member.log.memory.len() {
            let expected = format!("entry {}, as its log ends before it", member.log.memory.len() + 1);
            return violation(expected, format!("entry {index}"));
        }
        if let Some(old) = member.log.memory.get(position) {
            let old_entry = format!("term {}, hash {:x}", old.term, old.hash);
            if member.leads_in == Some(term) {
                let expected =
                    format!("a new index, as a leader never replaces entries of its log (it leads in {term})");
                return violation(expected, format!("it replaces an entry: {old_entry}"));
            }
            if index <= member.commit && !old.matches(entry) {
                let expected = format!("the committed entry to stay: {old_entry}");
                return violation(expected, format!("term {term}, hash {hash:x}"));
            }
        }
        self.writers.entry(term).or_insert(Some(node)).take_if(|writer| *writer != node);
        let known = self.known.entry(index, entry);
        if !known.matches(entry) {
            let expected = format!("hash {:x}, as on the first member that had this entry", known.hash);
            return violation(expected, format!("hash {hash:x}"));
        }
        if entry.chain == 0 {
            entry.chain = known.chain; // This member's earlier entries are unknown.
        } else if known.chain == 0 {
            *known = entry;
        } else if known.chain != entry.chain {
            let expected = format!("the log before it as on the first member that had this entry: {:x}", known.chain);
            return violation(expected, format!("another log before it: {:x}", entry.chain));
        }
        member.log.append(index, entry);
        member.verified = member.verified.min(position);
        Ok(CHECKED)
    }

    fn committed(&mut self, node: NodeNumber, index: u64) -> Finding {
        let member = &mut self.members[node];
        let violation = |index: u64, expected: String, got: String| {
            Violation::new(format!("{node} commits entry {index}"), expected, got).at_index(index).report()
        };
        if index < member.commit {
            let expected = format!("a commit index of at least {}, as before", member.commit);
            return violation(index, expected, format!("commit index {index}"));
        }
        member.commit = index;
        let last = member.log.memory.len();
        if last < index as usize {
            return violation(index, "the entry in its log".into(), format!("its log ends at index {last}"));
        }
        for position in member.verified..index as usize {
            let held = member.log.memory[position];
            match self.committed.get_mut(position) {
                None => self.committed.push(held),
                Some(committed) if committed.term == 0 => *committed = held,
                Some(committed) if committed.matches(held) => {}
                Some(EntryDigest { term, hash, .. }) => {
                    let expected = format!("the entry that another member committed: term {term}, hash {hash:x}");
                    let got = format!("term {}, hash {:x}", held.term, held.hash);
                    return violation(position as u64 + 1, expected, got);
                }
            }
        }
        member.verified = index as usize;
        Ok(CHECKED)
    }
}

/// The first entry that was seen for each index and term.
#[derive(Default)]
struct KnownEntries {
    /// The first entry that was seen at each index, with index 1 at position 0. This covers most entries, because an
    /// index rarely has entries of several terms.
    first: Vec<Option<EntryDigest>>,
    /// Any further entries for an index, by index and term.
    others: BTreeMap<(u64, u64), EntryDigest>,
}

impl KnownEntries {
    /// Returns the known entry that has this index and the term of `entry`. If there is none, stores and returns
    /// `entry`.
    fn entry(&mut self, index: u64, entry: EntryDigest) -> &mut EntryDigest {
        let position = index as usize - 1;
        if self.first.len() <= position {
            self.first.resize(position + 1, None);
        }
        match self.first[position].get_or_insert(entry).term == entry.term {
            true => self.first[position].as_mut().expect("it was just inserted"),
            false => self.others.entry((index, entry.term)).or_insert(entry),
        }
    }

    fn forget_term(&mut self, term: u64) {
        self.others.retain(|(_, of), _| *of != term);
        for (position, first) in self.first.iter_mut().enumerate() {
            if first.take_if(|entry| entry.term == term).is_some() {
                let index = position as u64 + 1;
                let other = self.others.range((index, 0)..=(index, u64::MAX)).next().map(|(key, _)| *key);
                *first = other.and_then(|key| self.others.remove(&key));
            }
        }
    }
}
