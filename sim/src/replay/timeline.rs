//! Merges the events of several members into one history.
//!
//! The members' clocks differ, so each clock is moved forward just far enough that no message arrives before it was
//! sent.
use std::{collections::BTreeMap, time::Duration};

use detcd_core::{
    event::{MessageKind, NodeEvent},
    flight::Cause,
};
use detcd_history::{Event, ExitKind, Nanos, NodeNumber, Stamped};
use detcd_oracle::describe;
use detcd_sim_core::monitor::from_command;

use super::member::{Member, Seen};

/// The most characters of a write request that are shown.
const WRITE_CHARS_MAX: usize = 200;

/// Assigns node numbers to the members, in the order of the members' names.
pub fn number(members: &mut [Member]) {
    let mut all: Vec<_> = members.iter().map(|member| (member.config.name.clone(), member.config.id)).collect();
    all.sort();
    all.dedup();
    for member in members {
        member.node = NodeNumber(1 + all.iter().take_while(|(_, id)| *id != member.config.id).count());
    }
}

pub fn merge(members: &[Member], zero: Duration) -> Vec<Stamped> {
    let mut events = Vec::new();
    for (member, shift) in members.iter().zip(shifts(&delays(members), members.len())) {
        let node = member.node;
        let at = |time: Duration| Nanos((time + shift).saturating_sub(zero).as_nanos() as u64);
        let started = Event::Started { node, member: member.config.id.0 };
        events.extend(member.events.first().map(|(time, _)| (at(*time), started)));
        events.extend(member.events.iter().filter_map(|(time, seen)| Some((at(*time), event(node, seen)?))));
        if let Cause::Failure(reason) | Cause::Panic { message: reason, .. } = &member.header.cause
            && member.is_end_kept()
        {
            let stopped = Event::Node { node, event: NodeEvent::Stopped { reason: reason.clone() } };
            events.extend([stopped, Event::Exited { node, kind: ExitKind::Other }].map(|it| (at(member.ends), it)));
        }
    }
    events.sort_by_key(|(at, _)| *at);
    (0..).zip(events).map(|(sequence, (at, event))| Stamped { at, sequence, event }).collect()
}

fn event(node: NodeNumber, seen: &Seen) -> Option<Event> {
    let asked = |what: &str| {
        let text = format!("is asked for: {}", what.chars().take(WRITE_CHARS_MAX).collect::<String>());
        Event::Note { program: node.to_string().into(), text: text.into() }
    };
    match seen {
        Seen::Node(event) => Some(Event::Node { node, event: event.clone() }),
        Seen::Write(command) => {
            Some(asked(&from_command::any(command).map_or("a write".into(), |it| describe::request(&it))))
        }
        Seen::Read => Some(asked("a linearizable read")),
        Seen::Tick => None,
    }
}

/// The apparent delay of one message, as `(sender, receiver, microseconds)`. The first two are indexes into the list of
/// members. The third is the arrival time on the receiver's clock minus the send time on the sender's clock.
type Delay = (usize, usize, i64);

/// Returns the delays of the messages that were sent once and received once. Other messages cannot be matched up, such
/// as heartbeats, which all look the same.
fn delays(members: &[Member]) -> Vec<Delay> {
    let mut messages: BTreeMap<_, [Vec<(usize, i64)>; 2]> = BTreeMap::new();
    for (place, member) in members.iter().enumerate() {
        for (at, event) in member.node_events() {
            let (message, side) = match *event {
                NodeEvent::Sent { to, kind, term, index, .. } => ((member.config.id, to, kind, term, index), 0),
                NodeEvent::Received { from, kind, term, index, .. } => ((from, member.config.id, kind, term, index), 1),
                _ => continue,
            };
            if [MessageKind::Append, MessageKind::AppendResponse, MessageKind::Vote, MessageKind::VoteResponse]
                .contains(&message.2)
            {
                messages.entry(message).or_default()[side].push((place, at.as_micros() as i64));
            }
        }
    }
    let delay = |[sent, received]: &[Vec<(usize, i64)>; 2]| match (&sent[..], &received[..]) {
        ([(from, sent)], [(to, received)]) => Some((*from, *to, received - sent)),
        _ => None,
    };
    messages.values().filter_map(delay).collect()
}

/// Returns the smallest amount by which each of `count` clocks must be moved forward so that no message arrives before
/// it was sent.
fn shifts(delays: &[Delay], count: usize) -> Vec<Duration> {
    let mut shifts = vec![0; count];
    for _ in 0..count {
        for (from, to, delay) in delays {
            shifts[*to] = shifts[*to].max(shifts[*from] - delay + 1);
        }
    }
    shifts.into_iter().map(|micros| Duration::from_micros(micros as u64)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_are_late_are_put_forward() {
        // Messages take 100 microseconds. The second clock is 5,000 microseconds behind the first, and the third is
        // 2,000 behind the second.
        let delays = [(1, 2, -1_900), (2, 1, 2_100), (0, 1, -4_900), (1, 0, 5_100)];
        assert_eq!(shifts(&delays, 3), [0, 4_901, 6_802].map(Duration::from_micros));
        assert_eq!(shifts(&[(0, 1, 100), (1, 0, 100)], 2), [Duration::ZERO; 2]);
    }
}
