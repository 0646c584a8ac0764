//! The report on the terminal: the verdict of the run, the evidence for it, and its numbers.
use std::{collections::BTreeMap, fmt::Write};

use detcd_history::{ChangeKind, Event, Text};
use detcd_oracle::{
    checkers::{OF_MEMBERS, Verdict},
    describe,
};
use detcd_programs::{
    PROGRAMS,
    oracle::{Activity, Met},
};
use detcd_sim_core::{
    injector::FaultStats,
    run::{Ops, Run},
    scenario::programs::{MANAGER, program_of},
};

use super::{
    evidence,
    lost::describe_losses,
    summary::{RunResult, Summary},
    symptom::{Symptom, at_first_moment, symptoms},
};
use crate::{repetition::REPETITION, runner::Plan};

/// The most faults that the report lists as met.
const MET_SHOWN: usize = 5;

/// The whole report.
pub fn print(summary: &Summary, plan: &Plan, run: &Run) -> String {
    let mut out = String::new();
    let written = verdict(&mut out, summary, plan, run, false).and_then(|()| facts(&mut out, summary, plan, run));
    written.expect("writing to a String cannot fail");
    out
}

/// Formats a short report with the verdict, any failure, and a few statistics. It has five lines if the run holds.
pub fn brief(summary: &Summary, plan: &Plan, run: &Run) -> String {
    let mut out = String::new();
    let written = verdict(&mut out, summary, plan, run, true).and_then(|()| few_facts(&mut out, summary, plan, run));
    written.expect("writing to a String cannot fail");
    out
}

fn few_facts(out: &mut String, summary: &Summary, plan: &Plan, run: &Run) -> std::fmt::Result {
    writeln!(out, "claim     {}", plan.scenario.claim)?;
    if summary.result != RunResult::Violated {
        let mut kinds: Vec<(&str, u64, u64)> = Vec::new();
        for FaultStats { kind, effective, planned, .. } in &summary.faults {
            match kinds.iter_mut().find(|(other, ..)| other == kind) {
                Some(sums) => *sums = (kind, sums.1 + effective, sums.2 + planned),
                None => kinds.push((kind, *effective, *planned)),
            }
        }
        let faults = kinds.iter().map(|(kind, effective, planned)| format!("{effective} of {planned} {kind}"));
        match faults.collect::<Vec<_>>().join(", ") {
            faults if faults.is_empty() => writeln!(out, "faults    none")?,
            faults => writeln!(out, "faults    {faults} took effect")?,
        }
        write_programs(out, summary, plan, run)?;
        let checks: u64 = summary.checkers.iter().map(|row| row.checked).sum();
        let calls = format!("{} calls succeeded; ", summary.ops.acknowledged);
        let calls = if plan.scenario.cluster.nodes > 0 { &calls } else { "" };
        let checkers = summary.checkers.iter().filter(|row| row.checked > 0).count();
        let noun = if checkers == 1 { "checker" } else { "checkers" };
        writeln!(out, "checked   {checks} facts by {checkers} {noun}; {calls}{}", time(summary))?;
    }
    if run.checkers.iter().any(|(name, verdict)| *name == REPETITION && matches!(verdict, Verdict::Holds { .. })) {
        writeln!(out, "repeated  a second run was the same")?;
    }
    writeln!(out, "{} {}", if summary.is_real { "try again" } else { "replay   " }, summary.replay())
}

/// Writes the lines that only a run with programs has.
fn write_programs(out: &mut String, summary: &Summary, plan: &Plan, run: &Run) -> std::fmt::Result {
    if summary.search.is_some_and(|choice| choice.position == 0) && plan.scenario.cluster.nodes > 0 {
        write_changes(out, plan, run)?;
    }
    describe_losses(summary.losses, &summary.lost_files)
        .iter()
        .try_for_each(|lost| writeln!(out, "lost      {lost}"))?;
    summary.skipped.iter().try_for_each(|skipped| writeln!(out, "skipped   the comparison leaves out {skipped}"))?;
    write_met(out, summary)
}

/// Says how much the programs have changed in the store, which shows whether a new scenario makes them work at all.
fn write_changes(out: &mut String, plan: &Plan, run: &Run) -> std::fmt::Result {
    let mut machines = plan.scenario.programs.tested_machines();
    if machines.len() > 1 {
        machines.retain(|_, program| program != MANAGER);
    }
    let changes = run.history.iter().filter_map(|stamped| match &stamped.event {
        Event::Changed { change, .. } if !change.is_volatile => {
            program_of(&machines, &change.writer.as_ref()?.0).and(Some((change.kind, stamped.at)))
        }
        _ => None,
    });
    let Some((_, last)) = changes.clone().next_back() else { return writeln!(out, "writes    none") };
    let [created, updated, deleted] = [ChangeKind::Created, ChangeKind::Updated, ChangeKind::Deleted]
        .map(|kind| changes.clone().filter(|change| change.0 == kind).count());
    writeln!(
        out,
        "writes    {created} create a key, {updated} update one and {deleted} delete one; the last is at {last}"
    )?;
    Activity::of(&run.history, &plan.scenario.programs).lines().try_for_each(|line| writeln!(out, "          {line}"))
}

/// Says which faults the programs have met.
fn write_met(out: &mut String, summary: &Summary) -> std::fmt::Result {
    let met = summary.met.iter().take(MET_SHOWN).map(|Met { fault, calls, failed }| match (calls, failed) {
        (0, _) => fault.clone(),
        (_, 0) => format!("{fault} (calls: {calls})"),
        _ => format!("{fault} (calls: {calls}, failed: {failed})"),
    });
    let more = summary.met.len().checked_sub(MET_SHOWN + 1).map(|more| format!("and {} more", more + 1));
    let met: Vec<_> = met.chain(more).collect();
    if met.is_empty() { Ok(()) } else { writeln!(out, "met       {}", met.join(", ")) }
}

fn time(summary: &Summary) -> String {
    let real = (summary.wall_ms as f64 / 1e3).max(1e-3);
    match summary.is_real {
        true => format!("{real:.1} s"),
        false => format!("{:.1} s simulated in {real:.1} s", summary.simulated_ms as f64 / 1e3),
    }
}

fn facts(out: &mut String, summary: &Summary, plan: &Plan, run: &Run) -> std::fmt::Result {
    writeln!(out, "claim     {}", plan.scenario.claim)?;
    writeln!(out, "scenario  {}, seed {}", summary.scenario, summary.seed)?;
    if let Some(bug) = &summary.bug {
        let by = if summary.is_bug_of_file { "as the file says" } else { "by --inject-bug" };
        writeln!(out, "bug       {bug}, injected {by}")?;
    }
    writeln!(out, "time      {}", time(summary))?;
    let active = if plan.has_programs() { evidence::active_faults(&run.history) } else { BTreeMap::new() };
    for FaultStats { name, kind, planned, injected, effective, .. } in &summary.faults {
        let kind = if name == kind { String::new() } else { format!(" ({kind})") };
        // The report also says how many of the entry's faults were still active. Effects are counted only when a fault
        // ends, and a program may end the run before that.
        let is_own = |fault: &&Text| {
            let id = describe::id_of_fault(fault);
            id.rsplit_once('/').map_or(id, |(entry, _)| entry) == name
        };
        let on = match active.keys().filter(is_own).count() {
            count @ 1.. => format!(", {count} still active"),
            0 => String::new(),
        };
        writeln!(out, "fault     {name}{kind}: {planned} planned, {injected} injected, {effective} took effect{on}")?;
    }
    write_programs(out, summary, plan, run)?;
    let ops = summary.ops;
    let (acknowledged, under_fault) = (ops.acknowledged, ops.under_fault);
    if plan.has_programs() && plan.scenario.cluster.nodes > 0 {
        writeln!(out, "calls     {acknowledged} answered by members ({under_fault} while a fault was active)")?;
    } else if !plan.has_programs() {
        let whose = if summary.is_served { "of the simulated clients: " } else { "" };
        write!(out, "calls     {whose}{acknowledged} acknowledged ({under_fault} while a fault was active), ")?;
        let Ops { refused, failed, unknown, .. } = ops;
        writeln!(out, "{refused} refused by the store, {failed} failed, {unknown} with unknown outcome")?;
    }
    let is_folded = |(name, verdict): &&(&str, Verdict)| {
        plan.has_programs() && OF_MEMBERS.contains(name) && matches!(verdict, Verdict::Holds { .. })
    };
    if let folded @ 1.. = run.checkers.iter().filter(is_folded).count() {
        writeln!(out, "members   {folded} checkers of the cluster hold")?;
    }
    for (name, verdict) in run.checkers.iter().filter(|row| !is_folded(row)) {
        match verdict {
            Verdict::Holds { checked, .. } if *name == REPETITION => {
                writeln!(out, "repeated  a second run was the same, with {checked} system calls")?;
            }
            Verdict::Undecided { .. } if [REPETITION, PROGRAMS].contains(name) => {} // The verdict already shows this.
            Verdict::Holds { checked, undecided: 0 } => writeln!(out, "checker   {name}: holds ({checked} checks)")?,
            Verdict::Holds { checked, undecided } => {
                writeln!(out, "checker   {name}: holds ({checked} checks, {undecided} undecided)")?;
            }
            Verdict::Violated(_) => writeln!(out, "checker   {name}: VIOLATED, see above")?,
            Verdict::Undecided { why } => writeln!(out, "checker   {name}: UNDECIDED: {why}")?,
        }
    }
    if summary.is_real {
        writeln!(out, "try again {}", summary.replay())?;
    } else {
        // Two runs with the same hash behaved identically.
        writeln!(out, "hash      {} over {} events", summary.hash, summary.events)?;
        writeln!(out, "replay    {}", summary.replay())?;
    }
    Ok(())
}

fn verdict(out: &mut String, summary: &Summary, plan: &Plan, run: &Run, is_brief: bool) -> std::fmt::Result {
    match summary.result {
        RunResult::Holds if summary.bug.is_some() => {
            return writeln!(
                out,
                "verdict   holds: this seed does not show the injected bug; try sweep, or a scenario from list-bugs"
            );
        }
        RunResult::Holds => return writeln!(out, "verdict   holds: no checker found a violation"),
        RunResult::Undecided => {
            let reason = match run.undecided(PROGRAMS) {
                Some(_) => "the simulator cannot judge the programs",
                None => "everything that was checked holds, but this run proves too little",
            };
            writeln!(out, "verdict   UNDECIDED: {reason}")?;
            summary.why.iter().flat_map(|why| why.lines()).try_for_each(|line| writeln!(out, "          {line}"))?;
            if !plan.scenario.programs.is_empty() {
                out.push_str(&evidence::last_of_programs(run, &plan.scenario.programs.control_plane_names()));
            }
        }
        RunResult::Violated => {
            let mut symptoms = symptoms(run);
            if is_brief {
                symptoms.sort_by_key(|symptom| symptom.rank(run));
            }
            let (first, later) = symptoms.split_at(if is_brief { symptoms.len() } else { at_first_moment(&symptoms) });
            let names = |symptoms: &[Symptom]| symptoms.iter().map(Symptom::name).collect::<Vec<_>>().join(", ");
            writeln!(out, "verdict   VIOLATED: {}", names(first))?;
            if !later.is_empty() {
                writeln!(out, "          later, perhaps as consequences: {}", names(later))?;
            }
            summary.on_ext4().iter().try_for_each(|text| writeln!(out, "          {text}"))?;
            run.undecided(REPETITION).iter().try_for_each(|why| writeln!(out, "          {why}"))?;
            out.push_str(&if is_brief { evidence::briefly(run) } else { evidence::render(run) });
        }
    }
    writeln!(out)
}
