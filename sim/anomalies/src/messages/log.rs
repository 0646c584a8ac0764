//! Checks logs, such as the partitions of Kafka. A log keeps each message at an offset, and reading takes nothing away.
//!
//! Offsets may have gaps. An offset is *known* once an acknowledgement or a read has shown its message. Under every
//! delivery guarantee, an offset has only one message, and a read has all known offsets of its range in ascending
//! order. A duplicate is one message at two offsets. Reading the same offset again is not a duplicate.
use std::{collections::BTreeMap, fmt};

use super::{
    promises::Promises,
    sent::{DUPLICATE, Findings, Kind, LOST, NOTHING_RECEIVED, REORDERED, Sent, on_key, with_least_successor},
};
use crate::{
    call::{Atom, Call, list},
    report::{RepeatedValue, Report},
};

const INCONSISTENT: Kind = Kind("inconsistent-offsets", "two messages have the same offset, so one was overwritten");
const NONMONOTONIC: Kind = Kind("nonmonotonic-poll", "the offsets of a read go back");
const SKIPPED: Kind = Kind("poll-skip", "a read has skipped a message that another read has");

/// The key names one of several logs. `offset` and `records` are `None` until the call is acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogOp {
    /// An acknowledgement need not tell the offset.
    Send { key: Option<Atom>, message: Atom, offset: Option<u64> },
    /// A poll reads some messages, beginning at the offset `from`. Without `from`, it continues where an earlier poll
    /// of any client has ended. A drain reads up to the end of the log, and by default from its beginning.
    Poll { key: Option<Atom>, from: Option<u64>, is_drain: bool, records: Option<Vec<Record>> },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub offset: u64,
    pub message: Atom,
}

impl LogOp {
    pub fn key(&self) -> Option<&Atom> {
        let (LogOp::Send { key, .. } | LogOp::Poll { key, .. }) = self;
        key.as_ref()
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}@{}", self.message, self.offset)
    }
}

impl fmt::Display for LogOp {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let key = on_key(self.key());
        match self {
            LogOp::Send { message, offset: Some(offset), .. } => write!(f, "send {message}{key} -> offset {offset}"),
            LogOp::Send { message, offset: None, .. } => write!(f, "send {message}{key}"),
            LogOp::Poll { from, is_drain, records, .. } => {
                let from = from.map_or_else(String::new, |from| format!(" from offset {from}"));
                let answer = records.as_ref().map_or_else(String::new, |records| format!(" -> {}", list(records)));
                write!(f, "{}{key}{from}{answer}", if *is_drain { "drain" } else { "poll" })
            }
        }
    }
}

/// # Errors
/// Fails if a message is sent to a log twice, because a read then does not show which one it has received.
pub fn check_log(history: &[Call<LogOp>], promises: Promises) -> Result<Report, RepeatedValue> {
    let mut logs: BTreeMap<_, Log> = BTreeMap::new();
    for (index, call) in history.iter().enumerate() {
        let log = logs.entry(call.op.key()).or_default();
        match (&call.op, call.acknowledged_at()) {
            (LogOp::Send { message, .. }, _) => log.sent.add(message, index)?,
            (&LogOp::Poll { from, is_drain, ref records, .. }, Some(_)) => {
                let records = records.as_deref().unwrap_or_default();
                log.reads.push(Read { call: index, from: from.or(is_drain.then_some(0)), is_drain, records });
            }
            (LogOp::Poll { from, is_drain, .. }, None) => log.may_hide_reads |= from.is_none() && !is_drain,
        }
    }
    let mut findings = Findings { history, anomalies: Vec::new() };
    let mut report = Report::default();
    for log in logs.values_mut() {
        log.reads.sort_by_key(|read| history[read.call].acknowledged_at());
        log.learn_offsets(&mut findings, promises);
        log.reads.iter().for_each(|read| log.check_read(&mut findings, read));
        log.check_order(&mut findings, promises);
        if !promises.delivery.allows_loss() {
            log.check_consumers(&mut findings);
            log.check_drains(&mut findings);
            report.unverified += log.unread(history).count();
        }
    }
    report.anomalies = findings.anomalies;
    let has_records = logs.values().flat_map(|log| &log.reads).any(|read| !read.records.is_empty());
    report.undecided = (report.anomalies.is_empty() && !has_records).then_some(NOTHING_RECEIVED);
    Ok(report)
}

#[derive(Default)]
struct Log<'a> {
    sent: Sent<'a>,
    /// The acknowledged reads, in the order of their ends.
    reads: Vec<Read<'a>>,
    /// Whether a poll without `from` has no answer. It may have moved the consumers on all the same.
    may_hide_reads: bool,
    /// The known offsets.
    offsets: BTreeMap<u64, Slot<'a>>,
    /// What is known about the message of each send.
    places: BTreeMap<usize, Place>,
}

struct Read<'a> {
    call: usize,
    from: Option<u64>,
    is_drain: bool,
    records: &'a [Record],
}

struct Slot<'a> {
    message: &'a Atom,
    /// The first and the last call that have shown the offset. An acknowledgement counts as before all reads.
    first_call: usize,
    last_call: usize,
}

struct Place {
    /// The lowest known offset, and the first call that has shown it.
    first: (u64, usize),
    /// Whether no copy of the message that matters for the order can be at a lower offset.
    is_first_copy: bool,
    /// The first read that has the message.
    read: Option<usize>,
}

type Found<'a, 'b> = &'b mut Findings<'a, LogOp>;

impl<'a> Log<'a> {
    fn learn_offsets(&mut self, findings: Found<'a, '_>, promises: Promises) {
        let history = findings.history;
        // A log that may lose a message may also give its offset to another one.
        for index in (0..self.sent.messages.len()).filter(|_| !promises.delivery.allows_loss()) {
            let (message, send) = self.sent.messages[index];
            if let (LogOp::Send { offset: Some(offset), .. }, Some(_)) =
                (&history[send].op, history[send].acknowledged_at())
            {
                self.learn(findings, promises, (*offset, send), message, send).is_first_copy = true;
            }
        }
        for index in 0..self.reads.len() {
            let Read { call, from, records, .. } = self.reads[index];
            for Record { offset, message } in records {
                let Some(send) = findings.sender(&self.sent, message, call) else { continue };
                let place = self.learn(findings, promises, (*offset, call), message, send);
                place.is_first_copy |= from == Some(0);
                place.read.get_or_insert(call);
            }
        }
    }

    /// Notes that a call shows this message at an offset.
    fn learn(
        &mut self,
        findings: Found,
        promises: Promises,
        (offset, call): (u64, usize),
        message: &'a Atom,
        send: usize,
    ) -> &mut Place {
        let history = findings.history;
        let witness =
            |call: usize| (if matches!(history[call].op, LogOp::Send { .. }) { "write" } else { "read" }, call);
        let slot = self.offsets.entry(offset).or_insert(Slot { message, first_call: call, last_call: call });
        slot.last_call = call;
        let other = slot.message;
        if other != message {
            let sentence = || format!("One call has {other} at offset {offset}, and the other has {message} there.");
            findings.add(INCONSISTENT, &[witness(slot.first_call), witness(call)], sentence);
        }
        let is_unique = !promises.delivery.allows_duplicates();
        let place = Place { first: (offset, call), is_first_copy: is_unique, read: None };
        let place = self.places.entry(send).or_insert(place);
        let (known, known_by) = place.first;
        if is_unique && known != offset {
            let sentence =
                || format!("The message {message} was sent once, but is at the offsets {known} and {offset}.");
            findings.add(DUPLICATE, &[witness(send), witness(known_by), witness(call)], sentence);
        }
        if offset < known {
            place.first = (offset, call);
        }
        place
    }

    fn check_read(&self, findings: Found, read: &Read) {
        let mut previous = None;
        for &Record { offset, .. } in read.records {
            let next = previous.map_or(read.from.or(Some(offset)), |previous: u64| previous.checked_add(1));
            let Some(next) = next.filter(|next| *next <= offset) else {
                return findings.add(NONMONOTONIC, &[("read", read.call)], || match previous {
                    Some(previous) => format!("The read has offset {offset} after offset {previous}."),
                    None => format!("The read has offset {offset}, which is before the offset at which it began."),
                });
            };
            if let Some((skipped, &Slot { message, first_call, .. })) = self.offsets.range(next..offset).next() {
                let place = self.sent.call_of(message).and_then(|send| self.places.get(&send));
                let (kind, other) = match place.and_then(|place| place.read) {
                    Some(first) => (SKIPPED, ("read", first)),
                    None => (LOST, ("write", first_call)),
                };
                findings.add(kind, &[other, ("read", read.call)], || {
                    format!("The message {message} has offset {skipped}, but a read passes that offset without it.")
                });
            }
            previous = Some(offset);
        }
    }

    fn check_order(&self, findings: Found, promises: Promises) {
        let history = findings.history;
        let first_offset = |message, send| Some((self.places.get(&send)?.first, message, send));
        for group in self.sent.groups(history, promises.order) {
            with_least_successor(
                history,
                &group,
                first_offset,
                |message, send, ((lower, shown_by), later, later_send)| {
                    let place = self.places.get(&send).filter(|place| place.is_first_copy && lower < place.first.0);
                    let Some(&Place { first: (offset, known_by), .. }) = place else { return };
                    let calls = [("write", send), ("write", later_send), ("read", shown_by), ("read", known_by)];
                    findings.add(REORDERED, &calls, || {
                        let sent = format!("The message {message} was acknowledged before {later} was sent");
                        format!("{sent}, but it has offset {offset}, and {later} has offset {lower}.")
                    });
                },
            );
        }
    }

    /// Returns the acknowledged messages that no read has.
    fn unread(&self, history: &[Call<LogOp>]) -> impl Iterator<Item = (&'a Atom, usize)> {
        let is_unread = |send: &usize| self.places.get(send).is_none_or(|place| place.read.is_none());
        let sent = self.sent.messages.iter().copied();
        sent.filter(move |(_, send)| history[*send].acknowledged_at().is_some() && is_unread(send))
    }

    /// Consumers that leave their position to the store must together have read all messages before that position.
    fn check_consumers(&self, findings: Found) {
        let continued = self.reads.iter().filter(|read| read.from.is_none() && !self.may_hide_reads);
        let furthest = continued.filter_map(|read| Some((read.records.first()?.offset, read.call))).max();
        let Some((reached, read)) = furthest else { return };
        for (message, send) in self.unread(findings.history) {
            if let Some(&Place { first: (offset, _), .. }) = self.places.get(&send).filter(|it| it.first.0 < reached) {
                findings.add(LOST, &[("write", send), ("read", read)], || {
                    let acknowledged = format!("The message {message} was acknowledged at offset {offset}");
                    format!("{acknowledged}, but no read has it, although the consumers have reached offset {reached}.")
                });
            }
        }
    }

    /// A message must be in the last drain that covers it, if it was known before. A store may take time to show a
    /// message, so it is not lost if a read that has not ended before that drain has it.
    fn check_drains(&self, findings: Found) {
        let history = findings.history;
        let mut drains: Vec<_> = self.reads.iter().filter(|read| read.is_drain).collect();
        drains.sort_by_key(|drain| std::cmp::Reverse(history[drain.call].called_at));
        // Going back in time, only a drain that begins at a lower offset covers further messages.
        drains.dedup_by(|earlier, later| earlier.from >= later.from);
        let known = self.offsets.iter().map(|(offset, slot)| (*offset, slot.message, slot.last_call));
        let without_offset = self.unread(history).filter(|(_, send)| !self.places.contains_key(send));
        for (offset, message, last_call) in known.chain(without_offset.map(|(message, send)| (0, message, send))) {
            let Some(drain) = drains.get(drains.partition_point(|drain| drain.from > Some(offset))) else { continue };
            if history[last_call].precedes(&history[drain.call]) {
                let send = self.sent.call_of(message).expect("a known message was sent");
                let how = if last_call == send { "acknowledged" } else { "read" };
                let sentence = || format!("The message {message} was {how}, but a later drain of the log lacks it.");
                findings.add(LOST, &[("write", send), ("read", last_call), ("read", drain.call)], sentence);
            }
        }
    }
}
