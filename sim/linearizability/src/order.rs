//! Decides whether the events of a history are ordered by their line numbers or by their timestamps.
//!
//! Timestamps usually go backwards in a file for one of two reasons. If several logs were concatenated, the timestamps
//! give the right order. If clocks differ, or a client reads the clock some time before it writes its line, the line
//! numbers give the right order. The only way to tell the two cases apart is that concatenated logs may repeat call
//! ids.
use crate::{
    excerpt::{Excerpt, ParseError},
    history::{History, Order, Stamp},
    time::Time,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    Only(Order),
    /// Time goes backwards at this line number, and the file consists of concatenated logs that each number their own
    /// calls. The events are therefore ordered by time.
    Joined(u64),
    /// Time goes backwards at this line number, and it is unclear whether the lines or the times give the right order.
    Either(u64),
    /// Time goes backwards at this line number, but the events are ordered by line, because the times do not order all
    /// of them.
    LinesDespite(u64),
}

pub fn choose<O>(text: Excerpt, history: &History<O>, wanted: Option<Order>) -> Result<Choice, ParseError> {
    let by_time = || check_times(text, history);
    match wanted {
        Some(Order::Lines) => Ok(Choice::Only(Order::Lines)),
        Some(Order::Time) => by_time().map(|()| Choice::Only(Order::Time)),
        None if history.has_whole_lines => {
            by_time().and_then(|()| check_whole_lines(text, history)).map(|()| Choice::Only(Order::Time))
        }
        None => match step_back(history) {
            None => Ok(Choice::Only(Order::Lines)),
            Some(line) if history.repeats_ids => by_time().map(|()| Choice::Joined(line)),
            Some(line) if by_time().is_ok() => Ok(Choice::Either(line)),
            Some(line) => Ok(Choice::LinesDespite(line)),
        },
    }
}

/// Checks that the times order all events.
fn check_times<O>(text: Excerpt, history: &History<O>) -> Result<(), ParseError> {
    let what = if history.has_whole_lines { "times in `call` and `return`" } else { "a time in each event" };
    let otherwise = if history.has_whole_lines {
        "if each operation ended before the next line's began, give `--order lines`"
    } else {
        "if the lines are in the order of time, and not logs that were joined, give `--order lines`"
    };
    let error = |stamp: &Stamp, why: &str| text.line_at(stamp.line).expected(format!("{what}, {why} ({otherwise})"));
    let mut first: Option<&Time> = None;
    for call in &history.calls {
        for stamp in call.stamps() {
            let Some(time) = &stamp.time else {
                return Err(error(stamp, "as nothing else tells which operations were concurrent"));
            };
            if !time.is_comparable(first.get_or_insert(time)) {
                return Err(error(stamp, "all numbers or all dates such as 2026-01-31T12:00:00.5Z"));
            }
        }
        if let Some(returned) = call.returned().filter(|returned| returned.time < call.called.time) {
            return Err(error(returned, "with no return before its call, and no duration for a time"));
        }
    }
    Ok(())
}

/// Checks that the fields `call` and `return` really are times, in a file that has a whole operation on each line. In
/// files with one event on each line, these fields are call numbers, and reading call numbers as times could give any
/// verdict.
fn check_whole_lines<O>(text: Excerpt, history: &History<O>) -> Result<(), ParseError> {
    let returned = || history.calls.iter().filter_map(|call| Some((call, &call.returned()?.time)));
    let Some((second, _)) = returned().nth(1) else { return Ok(()) };
    let why = if returned().all(|(call, time)| call.called.time == *time) {
        "they are equal in every line"
    } else if returned().map(|(call, _)| &call.called.time).max() <= returned().map(|(_, time)| time).min() {
        "no operation ends before another begins"
    } else if has_overlap_in_a_client(history) {
        "a client begins an operation before its last one has ended"
    } else {
        return Ok(());
    };
    Err(text.line_at(second.called.line).expected(format!(
        "times of one clock in `call` and `return`, but {why} (give `--order time` if they are such times, or \
         `--order lines` if each operation ended before the next line's began)"
    )))
}

fn has_overlap_in_a_client<O>(history: &History<O>) -> bool {
    let ended = history.calls.iter().filter_map(|call| Some((call.client, &call.called.time, &call.returned()?.time)));
    let mut ended: Vec<_> = ended.collect();
    ended.sort();
    !ended.is_sorted_by(|(client, _, end), (next_client, begin, _)| client != next_client || end <= begin)
}

/// Returns the number of the first line at which time goes backwards.
fn step_back<O>(history: &History<O>) -> Option<u64> {
    let ends = history.calls.iter().filter_map(|call| Some(&call.end.as_ref()?.1));
    let mut stamps: Vec<_> = history.calls.iter().map(|call| &call.called).chain(ends).collect();
    stamps.retain(|stamp| stamp.time.is_some());
    stamps.sort_by_key(|stamp| stamp.position);
    let goes_back = |pair: &&[&Stamp]| match [&pair[0].time, &pair[1].time] {
        [Some(last), Some(time)] => time < last || !time.is_same_kind(last),
        _ => false,
    };
    stamps.windows(2).find(goes_back).map(|pair| pair[1].line)
}
