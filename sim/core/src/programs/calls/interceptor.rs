//! Connects faults with the calls of programs. A fault adds a [`Rule`] that the connections obey, or waits for a write
//! with a [`WriteTrigger`].
use std::{collections::BTreeMap, fmt, mem, sync::Arc, task::Waker, time::Duration};

use detcd_history::Text;
use detcd_oracle::programs::Verb;
use futures::channel::oneshot;
use parking_lot::Mutex;

use super::{Caller, valve::Cargo};

/// The rules and the triggers of one run. Clones share their state.
#[derive(Clone, Default)]
pub struct Interceptor(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The active rules, each with its number of effects.
    rules: BTreeMap<RuleId, (Rule, u64)>,
    waiters: Vec<Waiter>,
    /// The waker of each open connection, by its number.
    connections: BTreeMap<u64, Waker>,
    last_number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId(u64);

#[derive(Debug, Clone)]
pub struct Rule {
    /// The name of a program or of one of its machines.
    pub program: String,
    /// The rule applies to the keys that begin with this text.
    pub key: String,
    pub action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Each event of a watch arrives this much later, but at the latest when the rule ends.
    DelayEvents(Duration),
    /// The events of a watch arrive together, at multiples of this period.
    BatchEvents(Duration),
    /// No event of a watch arrives, and its connection is reset when the rule ends.
    BreakWatches,
    /// A connection goes silent when the answer to a write arrives, and is reset when the rule ends.
    LoseAnswers,
    HoldRenewals,
}

/// The decision to hold back an item of a connection.
pub(super) struct Hold {
    pub rule: RuleId,
    pub until: Duration,
    /// Whether the connection is reset when the rule ends.
    pub breaks: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The program has sent the request, but the request has not left its machine.
    Before,
    /// The answer has reached the program's machine, but the program has not read it.
    After,
}

/// The moment of a program's write. Its text has the form `before|after write [COUNT] [to KEY]` or
/// `before|after create|delete [COUNT] [of KEY]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteTrigger {
    /// The name of the program that writes, or of one of its machines.
    pub program: String,
    pub moment: Moment,
    pub verb: Verb,
    pub count: u64,
    /// Only writes to keys that begin with this text count.
    pub key: String,
}

/// Each verb with its word, and with the word that comes before the key.
const VERBS: [(Verb, &str, &str); 3] =
    [(Verb::Write, "write", " to "), (Verb::Create, "create", " of "), (Verb::Delete, "delete", " of ")];

struct Waiter {
    trigger: WriteTrigger,
    /// The number of matching writes so far.
    count: u64,
    /// The calls whose answer completes the trigger, each with its machine.
    calls: Vec<(Text, u64)>,
    sender: oneshot::Sender<Text>,
}

impl Interceptor {
    pub fn add(&self, rule: Rule) -> RuleId {
        let id = RuleId(self.next_number());
        self.0.lock().rules.insert(id, (rule, 0));
        self.wake_connections();
        id
    }

    /// Ends a rule, and returns how often it has held something back.
    pub fn remove(&self, id: RuleId) -> u64 {
        let removed = self.0.lock().rules.remove(&id);
        self.wake_connections();
        removed.map_or(0, |(_, effects)| effects)
    }

    /// Returns a receiver that gets the name of the machine that reaches the trigger. The write then stands still for a
    /// moment, so that the receiver can act first.
    pub fn wait_for(&self, trigger: WriteTrigger) -> oneshot::Receiver<Text> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().waiters.push(Waiter { trigger, count: 0, calls: Vec::new(), sender });
        receiver
    }

    fn wake_connections(&self) {
        let connections = mem::take(&mut self.0.lock().connections);
        connections.into_values().for_each(Waker::wake);
    }

    pub(super) fn next_number(&self) -> u64 {
        let mut state = self.0.lock();
        state.last_number += 1;
        state.last_number
    }

    /// Wakes the connection with this number when the rules next change.
    pub(super) fn register(&self, connection: u64, waker: &Waker) {
        self.0.lock().connections.insert(connection, waker.clone());
    }

    pub(super) fn unregister(&self, connection: u64) {
        self.0.lock().connections.remove(&connection);
    }

    pub(super) fn is_active(&self, id: RuleId) -> bool {
        self.0.lock().rules.contains_key(&id)
    }

    pub(super) fn count_effect(&self, id: RuleId) {
        self.0.lock().rules.entry(id).and_modify(|(_, effects)| *effects += 1);
    }

    /// Tells the triggers of a write or of its answer. Returns whether that has completed one of them.
    pub(super) fn reach(&self, caller: &Caller, cargo: &Cargo) -> bool {
        let waiters = &mut self.0.lock().waiters;
        waiters.retain(|waiter| !waiter.sender.is_canceled());
        let completed = Vec::from_iter(waiters.extract_if(.., |waiter| waiter.reach(caller, cargo)));
        let sent = completed.into_iter().map(|waiter| waiter.sender.send(caller.machine.clone()));
        sent.filter(Result::is_ok).count() > 0
    }

    /// Returns the rule that holds back this cargo the longest.
    pub(super) fn hold(&self, caller: &Caller, cargo: &Cargo, arrived: Duration) -> Option<Hold> {
        let state = self.0.lock();
        let rules = state.rules.iter().filter(|(_, (rule, _))| caller.is_called(&rule.program));
        let holds = rules.filter_map(|(id, (rule, _))| {
            let breaks = matches!(rule.action, Action::BreakWatches | Action::LoseAnswers);
            Some(Hold { rule: *id, until: rule.holds_until(cargo, arrived)?, breaks })
        });
        holds.max_by_key(|hold| (hold.until, hold.breaks))
    }

    /// Returns a rule that breaks one of these watches.
    pub(super) fn breaker(&self, caller: &Caller, watches: &[Text]) -> Option<RuleId> {
        let breaks = |rule: &Rule| {
            rule.action == Action::BreakWatches
                && caller.is_called(&rule.program)
                && watches.iter().any(|watch| rule.covers_watch(watch))
        };
        self.0.lock().rules.iter().find(|(_, (rule, _))| breaks(rule)).map(|(id, _)| *id)
    }
}

impl Rule {
    /// A watch of a prefix also reports the longer keys that the rule may name.
    pub(super) fn covers_watch(&self, watch: &str) -> bool {
        watch.starts_with(&self.key) || self.key.starts_with(watch)
    }

    fn holds_until(&self, cargo: &Cargo, arrived: Duration) -> Option<Duration> {
        match (self.action, cargo) {
            (_, Cargo::Events(watches)) if !watches.iter().any(|watch| self.covers_watch(watch)) => None,
            (Action::DelayEvents(delay), Cargo::Events(_)) => Some(arrived.saturating_add(delay)),
            (Action::BatchEvents(period), Cargo::Events(_)) => {
                Some(period * (arrived.as_nanos() / period.as_nanos() + 1) as u32)
            }
            (Action::LoseAnswers, Cargo::Answer { keys, .. }) if has_key(keys, &self.key) => Some(Duration::MAX),
            (Action::BreakWatches, Cargo::Events(_)) | (Action::HoldRenewals, Cargo::Renewal) => Some(Duration::MAX),
            _ => None,
        }
    }
}

fn has_key(keys: &[Text], prefix: &str) -> bool {
    keys.iter().any(|key| key.starts_with(prefix))
}

impl Waiter {
    fn reach(&mut self, caller: &Caller, cargo: &Cargo) -> bool {
        let WriteTrigger { program, moment, verb, count, key } = &self.trigger;
        match cargo {
            Cargo::Write { number, verb: called, keys }
                if caller.is_called(program) && verb.selects(*called) && has_key(keys, key) =>
            {
                self.count += 1;
                // Later writes qualify too, because the one that the trigger names may never get an answer.
                if self.count >= *count {
                    self.calls.push((caller.machine.clone(), *number));
                }
                self.count == *count && *moment == Moment::Before
            }
            Cargo::Answer { number, .. } => self.calls.contains(&(caller.machine.clone(), *number)),
            _ => false,
        }
    }
}

impl Moment {
    /// Reads a text of the form `before|after WORD [COUNT]`, and returns its moment and its count.
    pub(in crate::programs) fn read(text: &str) -> Option<(Moment, u64)> {
        let (word, count) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [word, _] => (word, 1),
            [word, _, count] => (word, count.parse().ok().filter(|count| *count > 0)?),
            _ => return None,
        };
        [Moment::Before, Moment::After].into_iter().find(|moment| moment.to_string() == word).zip(Some(count))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Moment::Before { "before" } else { "after" })
    }
}

impl WriteTrigger {
    /// Returns `None` if the text is not about a write.
    ///
    /// # Errors
    /// The result is an error if the text is about a write, but has a mistake.
    pub fn parse(text: &str, program: &str) -> Option<Result<WriteTrigger, String>> {
        let (verb, word, before_key) =
            text.split_whitespace().take(2).find_map(|word| VERBS.into_iter().find(|verb| verb.1 == word))?;
        let (head, key) = text.split_once(before_key).unwrap_or((text, ""));
        let trigger = Moment::read(head).map(|(moment, count)| WriteTrigger {
            program: program.into(),
            moment,
            verb,
            count,
            key: key.into(),
        });
        let preposition = before_key.trim();
        let expected = format!(
            "expected before|after {word} [COUNT] [{preposition} KEY], such as `after {word} 2 {preposition} jobs/`"
        );
        Some(trigger.ok_or(expected))
    }
}

/// Formats the trigger as in scenario files, without its program.
impl fmt::Display for WriteTrigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, word, before_key) = VERBS.into_iter().find(|verb| verb.0 == self.verb).expect("each verb has a word");
        write!(f, "{} {word}", self.moment)?;
        if self.count > 1 {
            write!(f, " {}", self.count)?;
        }
        if self.key.is_empty() { Ok(()) } else { write!(f, "{before_key}{}", self.key) }
    }
}
