//! Replays the flight recordings of real members.
//!
//! - `member.rs` steps the core through one recording.
//! - `timeline.rs` merges the events of several members into one history.
//! - `agreement.rs` checks that history.
//! - `scenario.rs` turns its end into a scenario.
//!
//! This module uses no other part of this crate.
mod agreement;
mod member;
mod scenario;
mod timeline;

use std::{fmt::Write, time::Duration};

use detcd_core::flight::{Cause, Player};
use detcd_history::{Nanos, Stamped};
use detcd_oracle::checkers::{self, Checkers, Verdict};
use detcd_sim_core::{
    monitor::{
        coverage::Coverage,
        watchdog::{Abort, AbortKind},
    },
    run::{Ops, Run},
};

pub use self::member::{End, Member};

pub struct Replay {
    /// The replayed members. Members that a fault stopped come first.
    pub members: Vec<Member>,
    /// The part of the recordings that is shown and checked.
    pub run: Run,
    /// The start of `run`, as a time since the Unix epoch. The times in `run` are relative to it.
    zero: Duration,
}

/// Replays files, each with its name. The events are kept from the moment `from` on. By default, the events before the
/// first fault are kept.
///
/// # Errors
/// Fails if a file is not a recording of this version, if two files are of the same member at the same time, or if they
/// are of different clusters.
pub fn replay(files: &[(String, Vec<u8>)], from: Option<Duration>) -> Result<Replay, String> {
    let mut openings = Vec::new();
    for (name, bytes) in files {
        let opening = Player::new(bytes).and_then(|player| member::Opening::new(name, player));
        openings.push(opening.map_err(|error| format!("{name}: {error}"))?);
    }
    openings.sort_by_key(|opening| *opening.cause() == Cause::Request);
    let zero = openings.iter().map(member::Opening::begins).min().unwrap_or_default();
    let mut from = from.map(|from| zero + from);
    let mut members = Vec::new();
    for opening in openings {
        let member = opening.play(from);
        from = from.or(member.events.first().map(|(at, _)| *at));
        if let Some(other) = members.iter().find(|other| member.overlaps(other)) {
            return Err(format!(
                "{} and {} record the same member at the same time; give only one, usually the later one",
                other.file, member.file
            ));
        }
        if let Some(first) = members.first().filter(|_| members.iter().all(|other| member.is_stranger_to(other))) {
            return Err(format!(
                "{} and {} have no member in common; give the recordings of one cluster",
                first.file, member.file
            ));
        }
        members.push(member);
    }
    timeline::number(&mut members);
    let run = check(timeline::merge(&members, zero), &members);
    Ok(Replay { members, run, zero })
}

fn check(history: Vec<Stamped>, members: &[Member]) -> Run {
    let agreement = ("agreement", Box::<agreement::Agreement>::default() as _);
    let mut checkers = Checkers::new(vec![checkers::election_safety(), agreement]);
    history.iter().for_each(|event| checkers.observe(event));
    let abort = members.iter().find_map(|member| match &member.end {
        End::Stops(why) => {
            Some(Abort { kind: AbortKind::Exit, text: format!("the process of {} stops: {why}", member.node) })
        }
        End::Whole | End::Differs(_) => None,
    });
    Run {
        hash: 0,
        events: history.len() as u64,
        simulated: Duration::from_nanos(history.last().map_or(0, |event| event.at.0)),
        faults: Vec::new(),
        checkers: checkers.finish(),
        ops: Ops::default(),
        coverage: Coverage::default(),
        abort,
        guest_calls: Default::default(),
        fails_on_ext4: None,
        host_files: Vec::new(),
        spins: Vec::new(),
        history,
    }
}

impl Replay {
    /// Returns a report of what the recordings contain, and of how each replay has ended.
    pub fn report(&self) -> String {
        let mut text = String::new();
        self.write_report(&mut text).expect("writing to a String cannot fail");
        text
    }

    fn write_report(&self, out: &mut String) -> std::fmt::Result {
        let moment = |time: Duration| Nanos(time.saturating_sub(self.zero).as_nanos() as u64);
        for member in &self.members {
            let Member { node, file, config, header, begins, ends, last_input, mark, .. } = member;
            let values = if header.is_masked { ", without values" } else { "" };
            writeln!(out, "{:<9} {:?} ({}), from {file}{values}", node.to_string(), config.name, config.id)?;
            let first = header.inputs_before + 1;
            writeln!(out, "  inputs  {first} to {last_input}, from {} to {}", moment(*begins), moment(*ends))?;
            match &member.events[..] {
                [(first, _), .., (last, _)] => writeln!(out, "  shown   from {} to {}", moment(*first), moment(*last))?,
                _ => writeln!(out, "  shown   NOTHING, so nothing is checked; --from chooses another time")?,
            }
            match &header.cause {
                Cause::Request => writeln!(out, "  member  was asked for the recording, and went on")?,
                Cause::Failure(error) => writeln!(out, "  member  stopped: {error}")?,
                Cause::Panic { message, .. } => writeln!(out, "  member  panicked: {message}")?,
            }
            let digest = if header.is_masked { String::new() } else { format!(", digest {}", mark.digest) };
            let state =
                format!("term {}, entry {} applied, revision {}{digest}", mark.term, mark.applied, mark.revision);
            match &member.end {
                End::Whole => writeln!(out, "  replay  ends in the member's state: {state}")?,
                End::Stops(_) => writeln!(out, "  replay  STOPS at the same input, in the member's state: {state}")?,
                End::Differs(how) => writeln!(out, "  replay  DIFFERS: {how}")?,
            }
        }
        if let (Some(first), Some(last)) = (self.run.history.first(), self.run.history.last()) {
            let zero = self.zero.as_secs_f64();
            writeln!(
                out,
                "events    {}, from {} to {}; 0s is Unix time {zero:.6}",
                self.run.events, first.at, last.at
            )?;
        }
        for (name, verdict) in &self.run.checkers {
            match verdict {
                Verdict::Holds { checked, .. } => writeln!(out, "checker   {name}: holds ({checked} checks)")?,
                Verdict::Undecided { why } => writeln!(out, "checker   {name}: UNDECIDED: {why}")?,
                Verdict::Violated(it) => {
                    writeln!(
                        out,
                        "checker   {name}: VIOLATED: {}: expected {}; got {}",
                        it.subject, it.expected, it.got
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Returns a scenario with the calls and the faults of the last seconds.
    pub fn scenario(&self) -> String {
        scenario::of(&self.members)
    }
}
