//! Decides whether the lines of a history or its times tell what came first.
//!
//! Times that go back have two usual causes. In logs that were joined, the times are right. Where clocks differ, or a client takes the
//! time before it writes its line, the lines are right.
use super::{
    excerpt::{Excerpt, ParseError},
    history::{History, Order, Stamp},
    time::Time,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    Only(Order),
    /// The time goes back in this line, where another log begins. So the times count.
    Joined(u64),
    /// The time goes back in this line, and either order may be the right one.
    Either(u64),
    /// The time goes back in this line, but only the lines order all events.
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
            Some(StepBack { line, is_between_logs: true }) => by_time().map(|()| Choice::Joined(line)),
            Some(StepBack { line, .. }) if by_time().is_ok() => Ok(Choice::Either(line)),
            Some(StepBack { line, .. }) => Ok(Choice::LinesDespite(line)),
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

/// In the other form of JSON lines, `call` and `return` are the number of a call. Read as times, numbers would give any verdict.
fn check_whole_lines<O>(text: Excerpt, history: &History<O>) -> Result<(), ParseError> {
    let returned = || history.calls.iter().filter_map(|call| Some((call, &call.returned()?.time)));
    let Some((second, _)) = returned().nth(1) else { return Ok(()) };
    let why = if returned().all(|(call, time)| call.called.time == *time) {
        "they are equal in every line"
    } else {
        let last_call = returned().map(|(call, _)| &call.called.time).max();
        let first_return = returned().map(|(_, time)| time).min();
        if last_call > first_return || returned().count() <= history.clients.len() {
            return Ok(());
        }
        "no operation ends before another begins, not even of one client"
    };
    Err(text.line_at(second.called.line).expected(format!(
        "times of one clock in `call` and `return`, but {why} (give `--order time` if they are such times, or \
         `--order lines` if each operation ended before the next line's began)"
    )))
}

struct StepBack {
    line: u64,
    /// No client has events both before and after it.
    is_between_logs: bool,
}

/// The first line between logs in which the time goes back, or else the first of all.
fn step_back<O>(history: &History<O>) -> Option<StepBack> {
    let events = history.calls.iter().flat_map(|call| {
        let end = call.end.as_ref().map(|(_, stamp)| stamp);
        [&call.called].into_iter().chain(end).map(|stamp| (stamp, call.client))
    });
    let mut events: Vec<_> = events.collect();
    events.sort_by_key(|(stamp, _)| stamp.position);
    let mut last_of_client = vec![0; history.clients.len()];
    events.iter().for_each(|(stamp, client)| last_of_client[*client] = stamp.position);
    let mut first = None;
    let mut last_time = None;
    let mut last_of_clients_so_far = 0;
    let mut is_between_logs = false;
    for (stamp, client) in events {
        is_between_logs |= last_of_clients_so_far < stamp.position;
        last_of_clients_so_far = last_of_clients_so_far.max(last_of_client[client]);
        let Some(time) = &stamp.time else { continue };
        if last_time.is_some_and(|last| time < last || is_between_logs && !time.is_same_kind(last)) {
            let step = StepBack { line: stamp.line, is_between_logs };
            if is_between_logs {
                return Some(step);
            }
            first.get_or_insert(step);
        }
        last_time = Some(time);
        is_between_logs = false;
    }
    first
}
