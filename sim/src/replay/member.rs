//! Replays one member's recording through the core, and keeps the events from one part of the recording.
use std::{
    collections::{BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use detcd_core::{
    event::NodeEvent,
    flight::{Cause, Header, Mark, Played, Player, RecordingError},
    replica::{Config, Input, Output},
    state_machine::command::{Command, Header as CommandHeader, LoggedCommand},
    types::{Digest, MemberId},
};
use detcd_history::NodeNumber;

/// The most events in a chapter. A chapter is a stretch of events that begins with the member's state.
const CHAPTER_EVENTS: usize = 60_000;
/// The most chapters that are kept. Together they have as many events as the HTML page can show.
const CHAPTERS_MAX: usize = 4;

/// A recording that was replayed. Times are since the Unix epoch, by the member's own clock.
pub struct Member {
    pub file: String,
    pub node: NodeNumber,
    pub config: Config,
    pub header: Header,
    pub begins: Duration,
    pub ends: Duration,
    /// The number of the last input that was replayed.
    pub last_input: u64,
    /// The last state of the member that the replay has reached.
    pub mark: Mark,
    pub end: End,
    /// The voters and learners that the member knew at its last input.
    pub cluster: BTreeSet<MemberId>,
    pub events: Vec<(Duration, Seen)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The replay handled all recorded inputs without stopping, as the real member did.
    Whole,
    /// The replay panics or halts at the last input, as the member did.
    Stops(String),
    Differs(String),
}

pub enum Seen {
    Node(NodeEvent),
    Tick,
    Write(Box<Command>),
    Read,
}

/// A recording that has been opened, but not replayed yet.
pub struct Opening<'a> {
    file: String,
    player: Player<'a>,
    first: Option<Played>,
}

#[derive(Default)]
struct Chapter {
    introduction: Vec<(Duration, Seen)>,
    events: Vec<(Duration, Seen)>,
}

struct Window {
    /// The time from which events are kept. With `None`, the last chapters are kept.
    from: Option<Duration>,
    chapters: VecDeque<Chapter>,
    is_closed: bool,
}

impl<'a> Opening<'a> {
    pub fn new(file: &str, mut player: Player<'a>) -> Result<Opening<'a>, RecordingError> {
        Ok(Opening { file: file.to_owned(), first: player.next_input()?, player })
    }

    pub fn cause(&self) -> &Cause {
        &self.player.header.cause
    }

    pub fn begins(&self) -> Duration {
        self.player.header.origin + self.first.as_ref().map_or(Duration::ZERO, |first| first.time)
    }

    pub fn play(self, from: Option<Duration>) -> Member {
        let begins = self.begins();
        let Opening { file, mut player, first } = self;
        let (config, header) = (player.replica().config().clone(), player.header.clone());
        let mut window = Window { from, chapters: VecDeque::new(), is_closed: false };
        let (mut ends, mut last_input) = (begins, header.inputs_before);
        let mut next = Ok(first);
        let stop = loop {
            let played = match next {
                Ok(Some(played)) => played,
                Ok(None) => break Ok(None),
                Err(error) => break Err(error),
            };
            (ends, last_input) = (header.origin + played.time, played.number);
            match step(&mut player, played.input, ends, &mut window) {
                Ok(None) => next = player.next_input(),
                stop => break stop,
            }
        };
        let end = match stop {
            Ok(stop) => judge(&header, stop, matches!(player.next_input(), Ok(None)), last_input),
            Err(error) => End::Differs(error.to_string()),
        };
        let (node, mark, events) = (NodeNumber(0), player.mark(), window.into_events());
        let known = player.replica().state_machine().membership.configuration();
        let cluster = known.voters.into_iter().chain(known.learners).collect();
        Member { file, node, config, header, begins, ends, last_input, mark, end, cluster, events }
    }
}

/// The reason why a replayed replica has stopped.
enum Stop {
    Panic(String),
    Halt(String),
}

fn step(player: &mut Player, input: Input, at: Duration, window: &mut Window) -> Result<Option<Stop>, RecordingError> {
    let is_masked = player.header.is_masked;
    let has_digest = !is_masked && player.replica().state_machine().digest_is_whole();
    let mut chapter =
        window.chapter(at, || player.replica().introduce().map(|event| known(event, is_masked, has_digest)));
    if let Some(events) = &mut chapter {
        events.extend(seen(&input).map(|seen| (at, seen)));
    }
    let mut outputs = Vec::new();
    let result = catch_unwind(AssertUnwindSafe(|| player.step(input, &mut outputs)));
    let has_digest = !is_masked && player.replica().state_machine().digest_is_whole();
    let mut stop = None;
    for output in outputs {
        let event = match output {
            Output::Note(event) => known(event, is_masked, has_digest),
            Output::Send(message) => message.sent(),
            Output::Halt(halt) => {
                stop = Some(Stop::Halt(halt.to_string()));
                continue;
            }
            _ => continue,
        };
        if let Some(events) = &mut chapter {
            events.push((at, Seen::Node(event)));
        }
    }
    match result {
        Ok(result) => result.map(|()| stop),
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            Ok(Some(Stop::Panic(text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default())))
        }
    }
}

fn seen(input: &Input) -> Option<Seen> {
    Some(match input {
        Input::Message(message) => Seen::Node(message.received()),
        Input::Persisted(persist) => Seen::Node(NodeEvent::Persisted { persist: *persist }),
        Input::Tick { .. } => Seen::Tick,
        Input::Read { .. } => Seen::Read,
        Input::Propose(proposal) => {
            let data = proposal.command.clone().with_header(CommandHeader::default());
            Seen::Write(Box::new(LoggedCommand::decode(data).ok()?.command.ok()?))
        }
        _ => return None,
    })
}

/// Zeroes the event's hashes and digests if they cannot be compared with those of other members.
fn known(mut event: NodeEvent, is_masked: bool, has_digest: bool) -> NodeEvent {
    match &mut event {
        NodeEvent::Appended { hash, .. } if is_masked => *hash = 0,
        NodeEvent::Recovered { entries, .. } if is_masked => entries.iter_mut().for_each(|(_, hash)| *hash = 0),
        _ => {}
    }
    if let NodeEvent::Applied { digest, .. }
    | NodeEvent::Recovered { digest, .. }
    | NodeEvent::SnapshotInstalled { digest, .. } = &mut event
        && !has_digest
    {
        *digest = Digest(0);
    }
    event
}

/// Compares how the replay has ended, at input number `input`, with how the real member ended.
fn judge(Header { cause, is_masked, .. }: &Header, stop: Option<Stop>, is_last: bool, input: u64) -> End {
    match (cause, stop) {
        (Cause::Panic { message, is_in_step: true }, Some(Stop::Panic(own)))
            if is_last && (*is_masked || own == *message) =>
        {
            End::Stops(own)
        }
        (Cause::Failure(_), Some(Stop::Halt(own))) if is_last => End::Stops(own),
        (_, Some(Stop::Panic(own))) => End::Differs(format!("it panics at input {input}: {own}")),
        (_, Some(Stop::Halt(own))) => End::Differs(format!("it halts at input {input}: {own}")),
        (Cause::Panic { is_in_step: true, .. }, None) => End::Differs(format!("it does not panic at input {input}")),
        (_, None) => End::Whole,
    }
}

impl Window {
    /// Returns the event list of the chapter that takes events at time `at`, and begins a new chapter if necessary.
    /// Returns `None` if events at that time are not kept.
    fn chapter(
        &mut self,
        at: Duration,
        introduce: impl FnOnce() -> [NodeEvent; 2],
    ) -> Option<&mut Vec<(Duration, Seen)>> {
        if self.is_closed || self.from.is_some_and(|from| at < from) {
            return None;
        }
        if self.chapters.back().is_none_or(|last| last.events.len() >= CHAPTER_EVENTS) {
            if self.chapters.len() == CHAPTERS_MAX && self.from.is_some() {
                self.is_closed = true;
                return None;
            }
            let introduction = introduce().map(|event| (at, Seen::Node(event))).into();
            self.chapters.push_back(Chapter { introduction, events: Vec::new() });
            if self.chapters.len() > CHAPTERS_MAX {
                self.chapters.pop_front();
            }
        }
        self.chapters.back_mut().map(|last| &mut last.events)
    }

    fn into_events(mut self) -> Vec<(Duration, Seen)> {
        let first = self.chapters.pop_front().unwrap_or_default();
        let later = self.chapters.into_iter().flat_map(|chapter| chapter.events);
        first.introduction.into_iter().chain(first.events).chain(later).collect()
    }
}

impl Member {
    pub fn overlaps(&self, other: &Member) -> bool {
        self.config.id == other.config.id && self.begins <= other.ends && other.begins <= self.ends
    }

    /// Returns whether both members know their clusters, and the two clusters have no member in common.
    pub fn is_stranger_to(&self, other: &Member) -> bool {
        !self.cluster.is_empty() && !other.cluster.is_empty() && self.cluster.is_disjoint(&other.cluster)
    }

    /// Returns whether the kept events reach to the end of the recording.
    pub fn is_end_kept(&self) -> bool {
        self.events.last().is_some_and(|(at, _)| *at + Duration::from_millis(self.config.election_ms) >= self.ends)
    }

    pub fn node_events(&self) -> impl Iterator<Item = (Duration, &NodeEvent)> {
        self.events.iter().filter_map(|(at, seen)| if let Seen::Node(event) = seen { Some((*at, event)) } else { None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_panic_at_the_last_input_is_the_same_end() {
        let panic = |is_in_step| Header {
            cause: Cause::Panic { message: "wrong".into(), is_in_step },
            is_masked: false,
            inputs_before: 0,
            origin: Duration::ZERO,
        };
        let own = |text: &str| Some(Stop::Panic(text.into()));
        assert_eq!(judge(&panic(true), own("wrong"), true, 7), End::Stops("wrong".into()));
        assert_eq!(judge(&panic(false), None, true, 7), End::Whole);
        for (stop, is_last) in [(own("wrong"), false), (own("other"), true), (None, true)] {
            assert!(matches!(judge(&panic(true), stop, is_last, 7), End::Differs(_)));
        }
    }
}
