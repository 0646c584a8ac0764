//! An acknowledged write is on the disks of a quorum, and no crash or change of leader loses it.
//!
//! How it checks: the checker follows each member's log, in memory and on disk, by the events that the member reports.
//! - When a leader commits an entry, a quorum of the voters that the leader knows holds this entry durably. The same
//!   holds if another member commits the entry first.
//! - A member acknowledges only committed entries.
//! - What a member reports durable is on its disk.
//! - A member that restarts recovers everything that it had reported durable, plus a prefix of its pending writes.
//! - A new leader has every committed entry of earlier terms. (Late votes can elect a leader of a past term. It may
//!   lack newer entries, because it cannot commit anything.)
//!
//! What it does not see: a write that a client believes acknowledged although no member reports this (see
//! `strict_serializability`), and the content of snapshots (see `state_machine_safety`).
use detcd_history::{
    Damage, Event, Nanos, NodeNumber, Stamped,
    node::{MemberId, NodeEvent, Role},
};

use super::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Violation},
    member_log::{EntryDigest, HardState, MemberLog, RecoveredLog},
    per_node::PerMember,
};
use crate::describe;

#[derive(Default)]
pub struct Durability {
    members: PerMember<Member>,
    /// The entries that leaders committed, with index 1 at position 0. The entries that bootstrap the cluster are not
    /// known, and are `None`.
    committed: Vec<Option<CommittedEntry>>,
    /// The entries in `committed` that were acknowledged.
    acknowledged: Vec<Option<CommittedEntry>>,
}

#[derive(Clone, Copy)]
struct CommittedEntry {
    entry: EntryDigest,
    /// The term of the leader that committed the entry.
    term: u64,
}

#[derive(Default)]
struct Member {
    log: MemberLog,
    /// The voters, according to the entries that the member has applied.
    voters: Vec<u64>,
    is_leader: bool,
    /// The last term in which the member was leader.
    leader_term: u64,
    stepped_down_at: Option<Nanos>,
    commit: u64,
    /// The length of the log prefix that is known to include all acknowledged entries.
    verified: usize,
}

impl Member {
    fn set_voters(&mut self, voters: &[MemberId]) {
        self.voters = voters.iter().map(|id| id.0).collect();
    }
}

impl Checker for Durability {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Started { node, member } => self.members.started(*node, *member),
            Event::Tampered { node, damage: Damage::Replaced } => self.members[*node].log.tamper(),
            Event::Unsynced { node, persist, what } => {
                let subject = format!("{node} reports batch {persist} durable");
                return Violation::new(subject, "the whole batch on the disk", format!("{what} there")).report();
            }
            Event::Node { node, event: what } => return self.node_event(event.at, *node, what),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl Durability {
    fn node_event(&mut self, at: Nanos, node: NodeNumber, event: &NodeEvent) -> Finding {
        let member = &mut self.members[node];
        match event {
            NodeEvent::Appended { index, term, hash } => {
                let entry = member.log.digest(index.0, term.0, *hash);
                member.log.append(index.0, entry);
                member.verified = member.verified.min(index.0 as usize - 1);
            }
            NodeEvent::LogRestarted { index, .. } => {
                member.log.replace_by_snapshot(index.0);
                member.verified = 0;
            }
            NodeEvent::Repairing { index, term } => member.log.repair(index.0, term.0),
            NodeEvent::ConfChangeApplied { voters, .. } => member.set_voters(voters),
            NodeEvent::SnapshotInstalled { index, members, .. } => {
                member.set_voters(&members.voters);
                member.commit = member.commit.max(index.0);
            }
            NodeEvent::PersistStarted { persist, term, vote, .. } => {
                member.log.persist(persist.0, HardState { term: term.0, vote: *vote });
            }
            NodeEvent::Persisted { persist } => member.log.persisted(persist.0),
            NodeEvent::Committed { index } => return self.committed(at, node, index.0),
            NodeEvent::Recovered { .. } => return self.recovered(node, event),
            NodeEvent::Acknowledged { request, index } => return self.acknowledged(node, request.0, index.0),
            NodeEvent::RoleChanged { role: Role::Leader, term, .. } => {
                (member.is_leader, member.leader_term) = (true, term.0);
                return self.elected(node, term.0);
            }
            NodeEvent::RoleChanged { .. } => {
                member.stepped_down_at = std::mem::take(&mut member.is_leader).then_some(at);
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    fn recovered(&mut self, node: NodeNumber, event: &NodeEvent) -> Finding {
        let NodeEvent::Recovered { term, vote, commit, before, last, entries, applied, members, .. } = event else {
            unreachable!("called for this event only")
        };
        let member = &mut self.members[node];
        let violation = |index: Option<u64>, expected: String, got: String| {
            let violation = Violation::new(format!("{node} restarts and reads its log"), expected, got);
            Violation { index, ..violation }.about_vote_of(node).report()
        };
        let (hard_state, durable) = (member.log.durable_hard_state, member.log.durable.clone());
        let recovered = RecoveredLog::new(*term, *vote, *before, entries);
        let is_possible = member.log.recover(&recovered);
        (member.is_leader, member.stepped_down_at) = (false, None);
        (member.commit, member.verified) = (commit.0, 0);
        member.set_voters(&members.voters);
        if commit > last || applied > last {
            let got = format!("commit index {commit}, a snapshot at index {applied}, and a log that ends at {last}");
            return violation(Some(last.0 + 1), "a log that reaches to its commit index and its snapshot".into(), got);
        }
        if !is_possible {
            let show = |hard_state: HardState, log: &[EntryDigest]| {
                let (HardState { term, vote }, last) = (hard_state, log.last().map_or(0, |entry| entry.term));
                let vote = describe::vote(vote);
                format!("term {term}, {vote}, {} entries, the last one of term {last}", log.len())
            };
            let pairs = (1..).zip(durable.iter().zip(&member.log.memory));
            let other = pairs.into_iter().find(|(_, (a, b))| !a.matches(**b));
            // Find the first entry that is lost or replaced. If there is none, the term or the vote is lost.
            let missing = (member.log.memory.len() < durable.len()).then_some(member.log.memory.len() + 1);
            let lost = other.map(|(index, _)| index as usize).or(missing);
            // If one of the lost entries was acknowledged to a client, report that entry, because it is the more
            // convincing evidence.
            let is_acknowledged = |index: &usize| self.acknowledged.get(index - 1).is_some_and(Option::is_some);
            let lost = lost.map(|lost| (lost..=durable.len()).find(is_acknowledged).unwrap_or(lost) as u64);
            let other = other.map_or(String::new(), |(index, (a, b))| {
                format!("; entry {index} is of term {}, and was of term {}", b.term, a.term)
            });
            let expected = format!("what was durable ({}), or more", show(hard_state, &durable));
            return violation(lost, expected, format!("{}{other}", show(recovered.hard_state, &member.log.memory)));
        }
        Ok(CHECKED)
    }

    /// Handles a member's new commit index. If the member leads, or is the first to commit this entry, a quorum must
    /// have the entry on disk. Otherwise it only repeats what a leader decided. A member that steps down at this very
    /// moment may have committed in either role. Its commit is recorded if it would be valid for a leader, and is
    /// ignored otherwise.
    fn committed(&mut self, at: Nanos, node: NodeNumber, index: u64) -> Finding {
        let member = &mut self.members[node];
        let before = std::mem::replace(&mut member.commit, index).min(index);
        let is_first = (1..index as usize).contains(&self.committed.len()) && before < index;
        if !member.is_leader && member.stepped_down_at != Some(at) && !is_first {
            return Ok(NOTHING);
        }
        let (decides, leader_term, voters) = (member.is_leader || is_first, member.leader_term, member.voters.clone());
        let entries = member.log.memory.get(before as usize..index as usize).map(<[EntryDigest]>::to_vec);
        let subject = || format!("{node} commits entry {index}");
        let Some(last) = entries.as_ref().and_then(|entries| entries.last()).copied() else {
            let got = format!("its log ends at index {}", member.log.memory.len());
            return Violation::new(subject(), "the entry in its log", got).at_index(index).report();
        };
        // The member has just stepped down, and may have committed this entry as a follower, which may commit entries
        // of any term.
        if !decides && last.term != leader_term {
            return Ok(NOTHING);
        }
        let position = index as usize - 1;
        let holds = |log: &MemberLog| log.durable.get(position).is_some_and(|held| held.matches(last));
        let holders: Vec<_> = self.members.iter().filter(|(.., it)| holds(&it.log)).map(|(_, id, _)| id).collect();
        if voters.iter().filter(|id| holders.contains(id)).count() <= voters.len() / 2 {
            if !decides {
                return Ok(NOTHING);
            }
            let ids = |ids: &[u64]| ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(" ");
            let expected = format!("this entry, of term {}, durable on a quorum of {}", last.term, ids(&voters));
            let term = |member: &Member| member.log.durable.get(position).map_or(0, |held| held.term);
            let terms = self.members.iter().map(|(node, _, member)| format!("{node}: {}", term(member)));
            let terms = terms.collect::<Vec<_>>().join(", ");
            let got = format!("it is durable on {}; terms of the durable entries there: {terms}", ids(&holders));
            return Violation::new(subject(), expected, got).at_index(index).report();
        }
        if self.committed.len() <= position {
            self.committed.resize(position + 1, None);
        }
        for (position, entry) in (before as usize..).zip(entries.into_iter().flatten()) {
            // A leader commits only with an entry of its own term, so the last entry has the leader's term.
            self.committed[position].get_or_insert(CommittedEntry { entry, term: last.term });
        }
        Ok(CHECKED)
    }

    fn acknowledged(&mut self, node: NodeNumber, request: u64, index: u64) -> Finding {
        let position = index as usize - 1;
        let violation = |expected: String, got: String| {
            Violation::new(format!("{node} acknowledges request {request:x}"), expected, got).at_index(index).report()
        };
        let log = &self.members[node].log.memory;
        let Some(entry) = log.get(position).copied() else {
            return violation(format!("entry {index} in its log"), format!("its log ends at index {}", log.len()));
        };
        let committed = match self.committed.get(position).copied().flatten() {
            Some(committed) if committed.entry.matches(entry) => committed,
            committed => {
                let expected = format!("its entry {index} committed: term {}, hash {:x}", entry.term, entry.hash);
                let got = committed.map_or(
                    "no leader committed an entry there".into(),
                    |CommittedEntry { entry, .. }| {
                        format!("another entry is committed there: term {}, hash {:x}", entry.term, entry.hash)
                    },
                );
                return violation(expected, got);
            }
        };
        self.members.iter_mut().for_each(|member| member.verified = member.verified.min(position));
        if self.acknowledged.len() <= position {
            self.acknowledged.resize(position + 1, None);
        }
        self.acknowledged[position] = Some(committed);
        Ok(CHECKED)
    }

    fn elected(&mut self, node: NodeNumber, term: u64) -> Finding {
        let member = &mut self.members[node];
        let mut verified = self.acknowledged.len();
        for (position, acknowledged) in self.acknowledged.iter().enumerate().skip(member.verified) {
            let Some(CommittedEntry { entry, term: committed_in }) = acknowledged else { continue };
            if *committed_in >= term {
                verified = verified.min(position);
                continue;
            }
            let held = member.log.memory.get(position);
            if held.is_none_or(|held| !held.matches(*entry)) {
                let index = position as u64 + 1;
                let expected = format!("entry {index} of term {} in its log, as it was acknowledged", entry.term);
                let got = held.map_or("it has no such entry".into(), |held| format!("an entry of term {}", held.term));
                let subject = format!("{node} becomes leader in term {term}");
                return Violation::new(subject, expected, got).at_index(index).report();
            }
        }
        member.verified = verified;
        self.has_last_committed(node, term)
    }

    /// Checks that a new leader's log has the last entry that was committed before `term`. A log with that entry also
    /// has all earlier entries (see `log_matching`).
    fn has_last_committed(&self, node: NodeNumber, term: u64) -> Finding {
        let mut committed = self.committed.iter().enumerate().filter_map(|(position, it)| Some((position, (*it)?)));
        let Some((position, last)) = committed.rfind(|(_, it)| it.term < term) else { return Ok(CHECKED) };
        if self.members[node].log.memory.get(position).is_some_and(|held| held.matches(last.entry)) {
            return Ok(CHECKED);
        }
        let index = position as u64 + 1;
        let subject = format!("{node} becomes leader in term {term}");
        let expected = format!("entry {index} of term {} in its log, as it was committed", last.entry.term);
        Violation::new(subject, expected, "it has no such entry").at_index(index).report()
    }
}
