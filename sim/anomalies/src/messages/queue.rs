//! Checks queues, from which a read takes the messages that it returns.
//!
//! A dequeue that finds nothing proves nothing, because many queues hide a message for a while. So a message counts as
//! lost only if no read ever has it, although the last drain began after its acknowledgement, or although a message
//! that must follow it was delivered. Even then, a read with an unknown outcome may have taken it.
//!
//! The order is that of the first deliveries, so a duplicate may come at any later time.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::{
    promises::Promises,
    sent::{DUPLICATE, Findings, LOST, NOTHING_RECEIVED, REORDERED, Sent, on_key, with_least_successor},
};
use crate::{
    call::{Atom, Call, Outcome, list},
    report::{RepeatedValue, Report},
};

const NO_DRAIN: &str = "acknowledged messages were never delivered, and no drain shows whether the queue still has \
                        them; let a client drain the queue at the end";

/// The key names one of several queues. `messages` is `None` until the call is acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueOp {
    Enqueue {
        key: Option<Atom>,
        message: Atom,
    },
    /// A dequeue takes some of the messages. A drain takes messages until the queue is empty.
    Dequeue {
        key: Option<Atom>,
        is_drain: bool,
        messages: Option<Vec<Atom>>,
    },
}

impl QueueOp {
    pub fn key(&self) -> Option<&Atom> {
        let (QueueOp::Enqueue { key, .. } | QueueOp::Dequeue { key, .. }) = self;
        key.as_ref()
    }

    pub fn is_drain(&self) -> bool {
        matches!(self, QueueOp::Dequeue { is_drain: true, .. })
    }
}

impl fmt::Display for QueueOp {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let key = on_key(self.key());
        match self {
            QueueOp::Enqueue { message, .. } => write!(f, "enqueue {message}{key}"),
            QueueOp::Dequeue { is_drain, messages, .. } => {
                let answer = messages.as_ref().map_or_else(String::new, |messages| format!(" -> {}", list(messages)));
                write!(f, "{}{key}{answer}", if *is_drain { "drain" } else { "dequeue" })
            }
        }
    }
}

/// # Errors
/// Fails if a message is sent to a queue twice, because a read then does not show which one it has received.
pub fn check_queue(history: &[Call<QueueOp>], promises: Promises) -> Result<Report, RepeatedValue> {
    let mut queues: BTreeMap<_, Queue> = BTreeMap::new();
    for (index, call) in history.iter().enumerate() {
        let queue = queues.entry(call.op.key()).or_default();
        match (&call.op, call.outcome) {
            (QueueOp::Enqueue { message, .. }, _) => queue.sent.add(message, index)?,
            (QueueOp::Dequeue { messages, .. }, Outcome::Ok(_)) => {
                queue.reads.push((index, messages.as_deref().unwrap_or_default()));
            }
            (QueueOp::Dequeue { .. }, Outcome::Unknown(_)) => queue.unknown_reads.push(index),
            (QueueOp::Dequeue { .. }, Outcome::Failed) => {}
        }
    }
    let mut findings = Findings { history, anomalies: Vec::new() };
    let mut report = Report::default();
    let mut excused = 0;
    let mut is_blind = false;
    for queue in queues.values_mut() {
        queue.reads.sort_by_key(|(read, _)| history[*read].called_at);
        queue.deliver(&mut findings, promises);
        queue.check_batches(&mut findings, promises);
        let overtaken = queue.check_order(&mut findings, promises);
        if !promises.delivery.allows_loss() {
            let undelivered = queue.undelivered(history).count();
            report.unverified += undelivered;
            excused += queue.check_loss(&mut findings, overtaken);
            is_blind |= undelivered > 0 && promises.order.group(0).is_none() && queue.last_drain(history).is_none();
        }
    }
    report.anomalies = findings.anomalies;
    if report.anomalies.is_empty() {
        let has_deliveries = queues.values().any(|queue| !queue.deliveries.is_empty());
        report.undecided = if has_deliveries { is_blind.then_some(NO_DRAIN) } else { Some(NOTHING_RECEIVED) };
        let note = format!("missing messages that a read with an unknown outcome may have taken: {excused}");
        report.notes.extend((excused > 0).then_some(note));
    }
    Ok(report)
}

#[derive(Default)]
struct Queue<'a> {
    sent: Sent<'a>,
    /// The acknowledged reads with their messages, in the order of their calls.
    reads: Vec<(usize, &'a [Atom])>,
    unknown_reads: Vec<usize>,
    /// For each enqueue, the reads that have its message, in the order of their calls.
    deliveries: BTreeMap<usize, Vec<usize>>,
}

/// The delivery of a later message, by the end of which an earlier one must have left the queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Overtaking<'a> {
    ended_at: Option<u64>,
    read: usize,
    send: usize,
    message: &'a Atom,
}

type Found<'a, 'b> = &'b mut Findings<'a, QueueOp>;

impl<'a> Queue<'a> {
    fn deliver(&mut self, findings: Found, promises: Promises) {
        for &(read, messages) in &self.reads {
            for message in messages {
                let Some(send) = findings.sender(&self.sent, message, read) else { continue };
                let reads = self.deliveries.entry(send).or_default();
                if let Some(&first) = reads.first().filter(|_| !promises.delivery.allows_duplicates()) {
                    let sentence = || format!("The message {message} was sent once, and delivered twice.");
                    findings.add(DUPLICATE, &[("write", send), ("read", first), ("read", read)], sentence);
                }
                reads.push(read);
            }
        }
    }

    /// Checks the order of the messages within each read.
    fn check_batches(&self, findings: Found, promises: Promises) {
        let history = findings.history;
        for &(read, messages) in self.reads.iter().filter(|(_, messages)| messages.len() > 1) {
            let mut latest: BTreeMap<usize, (&Atom, usize)> = BTreeMap::new();
            let mut seen = BTreeSet::new();
            for message in messages.iter().filter(|message| seen.insert(*message)) {
                let Some(send) = findings.sender(&self.sent, message, read) else { continue };
                let Some(group) = promises.order.group(history[send].client) else { continue };
                let (other, other_send) = *latest.entry(group).or_insert((message, send));
                let rival = self.deliveries[&send].iter().find(|rival| **rival != read);
                let is_first_delivery = rival.is_none_or(|rival| history[read].precedes(&history[*rival]));
                if is_first_delivery && history[send].precedes(&history[other_send]) {
                    let calls = [("write", send), ("write", other_send), ("read", read)];
                    findings.add(REORDERED, &calls, || overtakes(other, message));
                } else if history[send].called_at > history[other_send].called_at {
                    latest.insert(group, (message, send));
                }
            }
        }
    }

    /// Checks the order between reads. Returns the enqueues whose messages were overtaken and never delivered.
    fn check_order(&self, findings: Found, promises: Promises) -> BTreeMap<usize, Overtaking<'a>> {
        let history = findings.history;
        let first_delivery = |message, send| {
            let overtaking =
                |&read: &usize| Overtaking { ended_at: history[read].acknowledged_at(), read, send, message };
            self.deliveries.get(&send)?.iter().map(overtaking).min()
        };
        let mut overtaken = BTreeMap::new();
        for group in self.sent.groups(history, promises.order) {
            with_least_successor(history, &group, first_delivery, |message, send, later| {
                match self.deliveries.get(&send).map(|reads| reads[0]) {
                    None => drop(overtaken.insert(send, later)),
                    Some(read) if history[later.read].precedes(&history[read]) => {
                        let calls = [("write", send), ("write", later.send), ("read", later.read), ("read", read)];
                        findings.add(REORDERED, &calls, || overtakes(later.message, message));
                    }
                    Some(_) => {}
                }
            });
        }
        overtaken
    }

    fn undelivered(&self, history: &[Call<QueueOp>]) -> impl Iterator<Item = (&'a Atom, usize)> {
        let is_due = |send: usize| history[send].acknowledged_at().is_some() && !self.deliveries.contains_key(&send);
        self.sent.messages.iter().copied().filter(move |(_, send)| is_due(*send))
    }

    fn last_drain(&self, history: &[Call<QueueOp>]) -> Option<usize> {
        self.reads.iter().map(|(read, _)| *read).rfind(|read| history[*read].op.is_drain())
    }

    /// Returns the number of missing messages that reads with an unknown outcome may have taken. Such a dequeue may
    /// have taken one message. Such a drain may also have taken all that were sent before its client gave up.
    fn check_loss(&self, findings: Found, overtaken: BTreeMap<usize, Overtaking>) -> usize {
        let history = findings.history;
        let last_drain = self.last_drain(history);
        let with_proof = |(message, send): (&'a Atom, usize)| {
            let drain = last_drain.filter(|drain| history[send].precedes(&history[*drain]));
            let reads = drain.into_iter().chain(overtaken.get(&send).map(|later| later.read));
            Some((reads.min_by_key(|read| history[*read].acknowledged_at())?, message, send))
        };
        let mut missing: Vec<_> = self.undelivered(history).filter_map(with_proof).collect();
        missing.sort_by_key(|(read, ..)| history[*read].acknowledged_at());
        let mut unknown: Vec<_> = self.unknown_reads.iter().map(|read| &history[*read]).collect();
        unknown.sort_by_key(|read| read.called_at);
        let mut unknown = unknown.into_iter().peekable();
        let mut takers = 0;
        let mut drained_until = None;
        let mut taken = 0;
        for &(read, message, send) in &missing {
            while let Some(taker) = unknown.next_if(|taker| !history[read].precedes(taker)) {
                takers += 1;
                if let (true, Outcome::Unknown(gave_up_at)) = (taker.op.is_drain(), taker.outcome) {
                    drained_until = drained_until.max(Some(gave_up_at.unwrap_or(u64::MAX)));
                }
            }
            taken += usize::from(drained_until < Some(history[send].called_at));
            if taken > takers {
                let later = overtaken.get(&send).filter(|later| later.read == read && last_drain != Some(read));
                let writes = [send].into_iter().chain(later.map(|later| later.send)).map(|call| ("write", call));
                let calls: Vec<_> = writes.chain([("read", read)]).collect();
                findings.add(LOST, &calls, || loss(message, later.map(|later| later.message), missing.len(), takers));
                break;
            }
        }
        missing.len()
    }
}

fn overtakes(later: &Atom, earlier: &Atom) -> String {
    format!("The message {earlier} was acknowledged before {later} was sent, but {later} was delivered first.")
}

fn loss(message: &Atom, later: Option<&Atom>, missing: usize, takers: usize) -> String {
    let proof = later.map_or("a later drain emptied the queue".into(), |it| format!("the later message {it} arrived"));
    let mut text = format!("The message {message} was acknowledged and never delivered, although {proof}.");
    if missing > 1 {
        text += &format!(" In all, {missing} messages of this queue are missing.");
    }
    if takers > 0 {
        text += " The reads with an unknown outcome are too few to have taken them.";
    }
    text
}
