//! Visits the states of a space, breadth first.
//!
//! A state consists of the members, the remaining numbers of timeouts, ticks, crashes and calls, and a set of *items*,
//! which are the messages sent and the facts so far. Members and items get numbers, and the core is stepped only once
//! for each member and event.
//!
//! Two rules leave out states that show nothing new:
//! - A message need never arrive, and more facts only make the checks stricter. So a state can be skipped if another
//!   state equals it except for having more items. The other state is said to *cover* it.
//! - If n2 and n3 play the same role in the space, each order of events has a mirror image. So the first timeout, crash
//!   or call at either of them is at n2. The two differ only in their ids, and in their random timeouts.
//!
//! Many states differ only in old messages. A first search joins them into one state that has the messages of all. This
//! over-approximates what can happen, so if the first search finds no violation, there is none. If it finds one, a
//! second search that joins no states decides whether the violation is real.
use std::{
    borrow::Cow,
    collections::{HashMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    rc::Rc,
};

use detcd_core::{consensus::Message, event::MessageKind, image, replica::test_driver::Survivors, types::Index};
use detcd_sim_core::injected_bugs::InjectedBug;

use super::{
    Request, Space,
    facts::Fact,
    member::{Effects, Member, MemberEvent, Setting},
    rules,
};

const MEMBERS_MAX: usize = 4;
/// The most messages that may change a member's state while it waits for an fsync. The member's replies queue up during
/// that wait, so without a limit the search would never end.
const BACKLOG_MAX: u8 = 1;
/// The number of states between two calls of `progress`.
const PROGRESS_STATES: usize = 1 << 16;

#[derive(Debug, PartialEq, Eq)]
pub struct Explored {
    /// The number of states that were visited.
    pub states: usize,
    /// The number of events that led from one state to another.
    pub transitions: u64,
    /// The number of distinct states that individual members have reached.
    pub members: usize,
    /// Whether every state was visited.
    pub is_complete: bool,
    pub violation: Option<Counterexample>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The events that lead to the violation, from the start of the space.
    pub events: Vec<String>,
    pub rule: String,
}

type MemberNumber = u32;
type ItemNumber = u16;

enum Item {
    Message(Message),
    Fact(Fact),
}

impl Item {
    /// Returns whether two states must agree on this item before they may be joined into one.
    fn must_be_same(&self) -> bool {
        matches!(self, Item::Fact(_)) || self.arrives_once()
    }

    /// Returns whether this message is delivered at most once. The core's contract forbids repeating a proposal, and
    /// each repeated request for a read index would be a new state.
    fn arrives_once(&self) -> bool {
        matches!(self, Item::Message(message) if [MessageKind::Propose, MessageKind::ReadIndex].contains(&message.kind()))
    }
}

/// An event at a member. Messages and calls are given by their numbers, which keeps the event small.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Event {
    Receive(ItemNumber),
    Sync,
    Timeout,
    Tick,
    Crash(Survivors),
    /// A client makes a call. The fields are the call's index in the space's list and, for a read, the index of the
    /// last committed entry.
    Call(u8, u16),
}

/// A state without its items.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    members: [MemberNumber; MEMBERS_MAX],
    timeouts: u8,
    ticks: u8,
    crashes: u8,
    /// A bit for each call that was made.
    called: u8,
    is_symmetric: bool,
    /// Identifies this state's facts and its messages that arrive only once. Two states are joined only if they agree
    /// on these items. It is 0 in the first state, and in a search that joins no states.
    same: u32,
}

struct State {
    key: Key,
    /// The state's items (messages and facts), sorted. The list is cleared once another state makes this one redundant.
    items: Box<[ItemNumber]>,
    /// A bit mask of the items, for quick subset tests. Each item sets the bit of its number modulo 128.
    summary: u128,
    is_covered: bool,
    /// Whether the state is in [`Search::waiting`].
    is_waiting: bool,
    /// The step that led to this state: the previous state, the index of a member, and the event at that member. It is
    /// `None` for a joined state.
    origin: Option<(u32, u8, Event)>,
}

/// The result of an event at a member: the member's new state and the items that it has produced, or the rule that it
/// has broken.
type Outcome = Result<(MemberNumber, Rc<[ItemNumber]>), Rc<str>>;

type Map<K, V> = HashMap<K, V, BuildHasherDefault<Mix>>;

struct Search<'a> {
    space: &'a Space,
    setting: Setting,
    members: Vec<Member>,
    member_numbers: Map<u128, MemberNumber>,
    items: Vec<Item>,
    message_numbers: Map<Vec<u8>, ItemNumber>,
    fact_numbers: Map<Fact, ItemNumber>,
    outcomes: Map<(MemberNumber, Event), Outcome>,
    states: Vec<State>,
    /// The states that have not been visited since they were added or joined.
    waiting: VecDeque<u32>,
    /// For each key, the states whose items are not a subset of another state's items.
    widest: Map<Key, Vec<u32>>,
    transitions: u64,
    /// The index of the last entry at the start of the space. Facts about earlier entries are not kept, because they
    /// follow from the facts about the entry at this index.
    first: Option<Index>,
    /// The number that [`Key::same`] uses for each set of items. `None` if the search joins no states.
    sets: Option<Map<Vec<ItemNumber>, u32>>,
}

/// Explores a space. Stops at the first violation, or after `states_max` states. `progress` gets the number of states
/// now and then.
pub fn explore(space: &Space, bug: Option<InjectedBug>, states_max: usize, progress: &dyn Fn(usize)) -> Explored {
    match run(Search::new(space, bug, true), states_max, progress) {
        Explored { violation: Some(_), .. } => run(Search::new(space, bug, false), states_max, progress),
        explored => explored,
    }
}

fn run(mut search: Search, states_max: usize, progress: &dyn Fn(usize)) -> Explored {
    let (mut visited, mut violation) = (0usize, None);
    while violation.is_none()
        && search.widest.len() < states_max
        && let Some(next) = search.waiting.pop_front()
    {
        let state = &mut search.states[next as usize];
        state.is_waiting = false;
        if !state.is_covered {
            violation = search.visit(next as usize).err();
        }
        visited += 1;
        if visited.is_multiple_of(PROGRESS_STATES) {
            progress(search.widest.len());
        }
    }
    Explored {
        states: search.widest.values().map(Vec::len).sum(),
        transitions: search.transitions,
        members: search.members.len(),
        is_complete: search.waiting.is_empty() && violation.is_none(),
        violation,
    }
}

/// Builds the initial state by electing n1 and delivering all messages. Returns the members, and the facts that the
/// election produced.
fn quiet_cluster(count: usize) -> (Vec<Member>, Vec<Fact>) {
    let setting = Setting { bug: None, slow_disks: &[] };
    let (mut members, mut facts): (Vec<_>, _) = ((1..=count as u64).map(Member::new).collect(), Vec::new());
    let mut waiting = VecDeque::from([(0, MemberEvent::Timeout)]);
    while let Some((place, happening)) = waiting.pop_front() {
        let (member, effects) = members[place].after(&happening, setting).expect("a first election breaks no rule");
        members[place] = member;
        facts.extend(effects.facts);
        waiting.extend(effects.sent.into_iter().map(|sent| (sent.to().0 as usize - 1, MemberEvent::Receive(sent))));
    }
    assert!(members[0].leads_in.is_some(), "n1 wins the first election");
    (members, facts)
}

impl<'a> Search<'a> {
    fn new(space: &'a Space, bug: Option<InjectedBug>, joins: bool) -> Search<'a> {
        let (quiet, facts) = quiet_cluster(space.members());
        let mut search = Search {
            space,
            setting: Setting { bug, slow_disks: space.slow_disks },
            members: Vec::new(),
            member_numbers: Map::default(),
            items: Vec::new(),
            message_numbers: Map::default(),
            fact_numbers: Map::default(),
            outcomes: Map::default(),
            states: Vec::new(),
            waiting: VecDeque::new(),
            widest: Map::default(),
            transitions: 0,
            first: facts.iter().filter_map(Fact::index).max(),
            sets: joins.then(Map::default),
        };
        let mut members = [0; MEMBERS_MAX];
        members.iter_mut().zip(quiet).for_each(|(number, member)| *number = search.number_member(member));
        let items = search.number_items(Effects { sent: Vec::new(), facts });
        let Space { timeouts, ticks, crashes, .. } = *space;
        search.add(
            Key { members, timeouts, ticks, crashes, called: 0, is_symmetric: space.is_symmetric(), same: 0 },
            &items,
            None,
        );
        search
    }

    fn number_member(&mut self, member: Member) -> MemberNumber {
        *self.member_numbers.entry(member.hash()).or_insert_with(|| {
            self.members.push(member);
            self.members.len() as MemberNumber - 1
        })
    }

    /// Gives a number to each message and fact, and returns the numbers sorted.
    fn number_items(&mut self, Effects { sent, facts }: Effects) -> Vec<ItemNumber> {
        let mut add = |item| {
            self.items.push(item);
            ItemNumber::try_from(self.items.len() - 1).expect("a small space has few different messages")
        };
        let mut numbers = Vec::new();
        for message in sent {
            let known = self.message_numbers.entry(image::to_bytes(&message));
            numbers.push(*known.or_insert_with(|| add(Item::Message(message))));
        }
        for fact in facts.into_iter().filter(|fact| fact.index().is_none() || fact.index() >= self.first) {
            numbers.push(*self.fact_numbers.entry(fact.clone()).or_insert_with(|| add(Item::Fact(fact))));
        }
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    fn facts<'s>(&'s self, items: &'s [ItemNumber]) -> impl Iterator<Item = &'s Fact> + Clone {
        items
            .iter()
            .filter_map(|item| if let Item::Fact(fact) = &self.items[*item as usize] { Some(fact) } else { None })
    }

    fn visit(&mut self, number: usize) -> Result<(), Counterexample> {
        let (key, items) = (self.states[number].key, self.states[number].items.clone());
        for (place, event) in self.events(key, &items) {
            self.follow(number, key, &items, place, event).map_err(|rule| {
                let events = self.path(number).into_iter().chain([(place, event)]);
                Counterexample { events: events.map(|(place, event)| self.describe(place, event)).collect(), rule }
            })?;
        }
        Ok(())
    }

    /// Returns every event that may happen next, each with the position of its member.
    fn events(&self, key: Key, items: &[ItemNumber]) -> Vec<(u8, Event)> {
        let mut events = Vec::with_capacity(items.len());
        for item in items {
            let Item::Message(message) = &self.items[*item as usize] else { continue };
            let place = message.to().0 as usize - 1;
            if self.members[key.members[place] as usize].backlog < BACKLOG_MAX {
                events.push((place as u8, Event::Receive(*item)));
            }
        }
        for place in 0..self.space.members() as u8 {
            let member = &self.members[key.members[usize::from(place)] as usize];
            let mut may = |is_possible: bool, event| events.extend(is_possible.then_some((place, event)));
            may(member.disk.awaited().next().is_some(), Event::Sync);
            if key.is_symmetric && place == 2 || member.has_ended {
                continue;
            }
            may(key.timeouts > 0 && member.leads_in.is_none() && member.is_voter, Event::Timeout);
            may(key.ticks > 0 && member.leads_in.is_some(), Event::Tick);
            if key.crashes > 0 {
                member.disk.outcomes().into_iter().for_each(|survivors| may(true, Event::Crash(survivors)));
            }
            for (at, call) in (0..).zip(self.space.calls).filter(|(at, _)| key.called & 1 << at == 0) {
                let committed = self.facts(items).filter_map(|fact| match fact {
                    Fact::Committed { index, .. } if call.what == Request::Read => Some(index.0 as u16),
                    _ => None,
                });
                may(call.at.contains(&place), Event::Call(at, committed.max().unwrap_or(0)));
            }
        }
        events
    }

    fn outcome(&mut self, member: MemberNumber, event: Event) -> Outcome {
        if let Some(known) = self.outcomes.get(&(member, event)) {
            return known.clone();
        }
        let happening = match event {
            Event::Receive(item) => MemberEvent::Receive(self.message(item).clone()),
            Event::Sync => MemberEvent::Sync,
            Event::Timeout => MemberEvent::Timeout,
            Event::Tick => MemberEvent::Tick,
            Event::Crash(survivors) => MemberEvent::Crash(survivors),
            Event::Call(at, index) => MemberEvent::Call(self.space.calls[usize::from(at)].what, Index(index.into())),
        };
        let outcome = match self.members[member as usize].after(&happening, self.setting) {
            Ok((member, effects)) => Ok((self.number_member(member), self.number_items(effects).into())),
            Err(rule) => Err(rule.into()),
        };
        self.outcomes.insert((member, event), outcome.clone());
        outcome
    }

    fn message(&self, item: ItemNumber) -> &Message {
        let Item::Message(message) = &self.items[item as usize] else { unreachable!("only a message is received") };
        message
    }

    fn follow(
        &mut self,
        from: usize,
        before: Key,
        items: &[ItemNumber],
        place: u8,
        event: Event,
    ) -> Result<(), String> {
        let (member, new) = self.outcome(before.members[usize::from(place)], event).map_err(|rule| rule.to_string())?;
        let mut key = before;
        key.members[usize::from(place)] = member;
        match event {
            Event::Receive(_) | Event::Sync => {}
            Event::Timeout => key.timeouts -= 1,
            Event::Tick => key.ticks -= 1,
            Event::Crash(_) => key.crashes -= 1,
            Event::Call(at, _) => key.called |= 1 << at,
        }
        key.is_symmetric &= place != 1 || matches!(event, Event::Receive(_) | Event::Sync);
        let new: Vec<_> = new.iter().copied().filter(|item| items.binary_search(item).is_err()).collect();
        if key == before && new.is_empty() {
            return Ok(());
        }
        self.transitions += 1;
        let spent = if let Event::Receive(item) = event { Some(item) } else { None };
        let spent = spent.filter(|item| self.items[*item as usize].arrives_once());
        let mut after = Cow::Borrowed(items);
        if !new.is_empty() || spent.is_some() {
            after = union(items, &new).into_iter().filter(|item| Some(*item) != spent).collect();
        }
        if spent.is_some() || new.iter().any(|item| self.items[*item as usize].must_be_same()) {
            key.same = self.number_set(&after);
        }
        let members = key.members.map(|member| &self.members[member as usize]);
        let members = &members[..self.space.members()];
        self.facts(&new).try_for_each(|fact| rules::check_new(fact, self.facts(&after), members))?;
        rules::check_leaders(self.facts(&after), members)?;
        self.add(key, &after, Some((from as u32, place, event)));
        Ok(())
    }

    /// Returns the value of [`Key::same`] for these items.
    fn number_set(&mut self, items: &[ItemNumber]) -> u32 {
        let Some(sets) = &mut self.sets else { return 0 };
        let (set, count) = (items.iter().copied().filter(|item| self.items[*item as usize].must_be_same()), sets.len());
        *sets.entry(set.collect()).or_insert(count as u32 + 1)
    }

    fn add(&mut self, key: Key, items: &[ItemNumber], origin: Option<(u32, u8, Event)>) {
        if self.sets.is_none() {
            return self.add_unless_covered(key, items, origin);
        }
        let Some(&[other]) = self.widest.get(&key).map(Vec::as_slice) else {
            return self.add_unless_covered(key, items, None);
        };
        let state = &mut self.states[other as usize];
        if !is_subset(items, &state.items) {
            state.items = union(items, &state.items).into();
            if !std::mem::replace(&mut state.is_waiting, true) {
                self.waiting.push_back(other);
            }
        }
    }

    fn add_unless_covered(&mut self, key: Key, items: &[ItemNumber], origin: Option<(u32, u8, Event)>) {
        let summary = items.iter().fold(0, |summary, item| summary | 1 << (item % 128));
        let widest = self.widest.entry(key).or_default();
        let covers = |other: &State| summary & !other.summary == 0 && is_subset(items, &other.items);
        if widest.iter().any(|other| covers(&self.states[*other as usize])) {
            return;
        }
        widest.retain(|other| {
            let other = &mut self.states[*other as usize];
            other.is_covered = other.summary & !summary == 0 && is_subset(&other.items, items);
            if other.is_covered {
                other.items = Box::default();
            }
            !other.is_covered
        });
        widest.push(self.states.len() as u32);
        self.waiting.push_back(self.states.len() as u32);
        self.states.push(State { key, items: items.into(), summary, is_covered: false, is_waiting: true, origin });
    }

    /// Returns the events that lead to this state.
    fn path(&self, state: usize) -> Vec<(u8, Event)> {
        let origins = std::iter::successors(self.states[state].origin, |(from, ..)| self.states[*from as usize].origin);
        let mut events: Vec<_> = origins.map(|(_, place, event)| (place, event)).collect();
        events.reverse();
        events
    }

    fn describe(&self, place: u8, event: Event) -> String {
        let what = match event {
            Event::Receive(item) => {
                let message = self.message(item);
                let (kind, rejects) = (message.kind(), if message.rejects() { ", which rejects" } else { "" });
                format!(
                    "receives {kind} from n{}: term {}, index {}{rejects}",
                    message.from(),
                    message.term(),
                    message.index()
                )
            }
            Event::Sync => "ends an fsync".into(),
            Event::Timeout => "hears from no leader for an election timeout".into(),
            Event::Tick => "ticks".into(),
            Event::Crash(Survivors { batches, entries }) => {
                format!("loses power and starts again; {batches} batches and {entries} further entries survive")
            }
            Event::Call(at, _) => format!("is asked for {}", self.space.calls[usize::from(at)].what),
        };
        format!("n{} {what}", place + 1)
    }
}

fn union(one: &[ItemNumber], other: &[ItemNumber]) -> Vec<ItemNumber> {
    let mut all = [one, other].concat();
    all.sort();
    all.dedup();
    all
}

/// Returns whether `some` is a subset of `all`. Both must be sorted.
fn is_subset(some: &[ItemNumber], all: &[ItemNumber]) -> bool {
    let mut all = all.iter();
    some.iter().all(|item| all.find(|other| *other >= item) == Some(item))
}

/// A fast hasher for numbers that no attacker controls.
#[derive(Default)]
struct Mix(u64);

impl Hasher for Mix {
    fn finish(&self) -> u64 {
        self.0.rotate_left(26)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(4) {
            let word = chunk.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
            self.0 = self.0.wrapping_add(word).wrapping_mul(0xf135_7aea_2e62_a9c5);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::spaces::{Call, QUIET, call};

    /// Counts the distinct states that a single member can reach after a put, with a simple search that skips no state.
    fn members_of_plain_search() -> usize {
        let setting = Setting { bug: None, slow_disks: &[] };
        let (quiet, _) = quiet_cluster(3);
        let mut found: BTreeSet<_> = quiet.iter().map(Member::hash).collect();
        let mut visited = BTreeSet::new();
        let mut open = vec![(quiet, BTreeMap::new(), 0, MemberEvent::Call(Request::Put, Index(0)))];
        while let Some((mut members, mut sent, place, happening)) = open.pop() {
            let (member, effects) = Member::after(&members[place], &happening, setting).unwrap();
            found.insert(member.hash());
            members[place] = member;
            sent.extend(effects.sent.into_iter().map(|message| (image::to_bytes(&message), message)));
            let state = (Vec::from_iter(members.iter().map(Member::hash)), Vec::from_iter(sent.keys().cloned()));
            if !visited.insert(state) {
                continue;
            }
            for message in sent.values() {
                let place = message.to().0 as usize - 1;
                open.push((members.clone(), sent.clone(), place, MemberEvent::Receive(message.clone())));
            }
        }
        found.len()
    }

    #[test]
    fn neither_covering_nor_joining_loses_a_state_of_a_member() {
        const PUT: &[Call] = &[call(Request::Put, 0..1)];
        let space = Space { calls: PUT, ..QUIET };
        let members = |joins| run(Search::new(&space, None, joins), usize::MAX, &|_| {}).members;
        assert_eq!(members(false), members_of_plain_search());
        assert!(members(true) >= members(false));
    }
}
