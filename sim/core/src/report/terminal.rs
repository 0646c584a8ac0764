//! The report on the terminal: the numbers of the run, its verdict, and the evidence for each violation.
use std::{collections::BTreeMap, fmt::Write};

use super::{
    evidence,
    summary::{RunResult, Summary},
    symptom::{Symptom, at_first_moment, symptoms},
};
use crate::{
    checkers::{OF_MEMBERS, Verdict},
    describe,
    engine::{
        injector::FaultStats,
        repetition::REPETITION,
        runner::{Ops, Plan, Run},
    },
    history::Text,
    programs::PROGRAMS,
};

pub fn print(summary: &Summary, plan: &Plan, run: &Run) -> String {
    let mut out = String::new();
    // The author of a program wants to know first what it did wrong.
    let written = if plan.has_programs() && summary.result != RunResult::Holds {
        verdict(&mut out, summary, plan, run)
            .and_then(|()| writeln!(out))
            .and_then(|()| facts(&mut out, summary, plan, run))
    } else {
        facts(&mut out, summary, plan, run).and_then(|()| verdict(&mut out, summary, plan, run))
    };
    written.expect("writing to a String cannot fail");
    out
}

fn facts(out: &mut String, summary: &Summary, plan: &Plan, run: &Run) -> std::fmt::Result {
    let simulated = summary.simulated_ms as f64 / 1e3;
    let real = (summary.wall_ms as f64 / 1e3).max(1e-3);
    writeln!(out, "claim     {}", plan.scenario.claim)?;
    writeln!(out, "scenario  {}, seed {}", summary.scenario, summary.seed)?;
    if let Some(bug) = &summary.bug {
        let by = if summary.is_bug_of_file { "as the file says" } else { "by --inject-bug" };
        writeln!(out, "bug       {bug}, injected {by}")?;
    }
    let simulated = if summary.is_real { String::new() } else { format!("{simulated:.1} s simulated in ") };
    writeln!(out, "time      {simulated}{real:.1} s")?;
    let active = if plan.has_programs() { evidence::active_faults(&run.history) } else { BTreeMap::new() };
    for FaultStats { name, kind, planned, injected, effective, .. } in &summary.faults {
        let kind = if name == kind { String::new() } else { format!(" ({kind})") };
        // Effects are counted at the end of a fault, and a program may end the run before.
        let is_own = |fault: &&Text| {
            describe::id_of_fault(fault).starts_with(&format!("{name}/")) || describe::id_of_fault(fault) == name
        };
        let on = match active.keys().filter(is_own).count() {
            count @ 1.. => format!(", {count} still on"),
            0 => String::new(),
        };
        writeln!(out, "fault     {name}{kind}: {planned} planned, {injected} injected, {effective} took effect{on}")?;
    }
    let ops = summary.ops;
    let (acknowledged, under_fault) = (ops.acknowledged, ops.under_fault);
    if plan.has_programs() {
        writeln!(out, "calls     {acknowledged} answered by members ({under_fault} while a fault was active)")?;
    } else {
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
            Verdict::Undecided { .. } if [REPETITION, PROGRAMS].contains(name) => {} // the verdict has it
            Verdict::Holds { checked, undecided: 0 } => writeln!(out, "checker   {name}: holds ({checked} checks)")?,
            Verdict::Holds { checked, undecided } => {
                writeln!(out, "checker   {name}: holds ({checked} checks, {undecided} undecided)")?;
            }
            Verdict::Violated(_) => writeln!(
                out,
                "checker   {name}: VIOLATED, see {}",
                if plan.has_programs() { "above" } else { "below" }
            )?,
            Verdict::Undecided { why } => writeln!(out, "checker   {name}: UNDECIDED: {why}")?,
        }
    }
    if summary.is_real {
        writeln!(out, "try again {}", summary.replay())?;
    } else {
        // Two runs with the same hash did the same.
        writeln!(out, "hash      {} over {} events", summary.hash, summary.events)?;
        writeln!(out, "replay    {}", summary.replay())?;
    }
    Ok(())
}

fn verdict(out: &mut String, summary: &Summary, plan: &Plan, run: &Run) -> std::fmt::Result {
    match summary.result {
        RunResult::Holds => writeln!(out, "verdict   holds: no checker found a violation")?,
        RunResult::Undecided => {
            writeln!(out, "verdict   UNDECIDED: everything that was checked holds, but this run proves too little")?;
            summary.why.iter().try_for_each(|why| writeln!(out, "          {why}"))?;
            if !plan.scenario.programs.is_empty() {
                out.push_str(&evidence::last_of_programs(run));
            }
        }
        RunResult::Violated => {
            let symptoms = symptoms(run);
            let (first, later) = symptoms.split_at(at_first_moment(&symptoms));
            let names = |symptoms: &[Symptom]| symptoms.iter().map(Symptom::name).collect::<Vec<_>>().join(", ");
            writeln!(out, "verdict   VIOLATED: {}", names(first))?;
            if !later.is_empty() {
                writeln!(out, "          later, perhaps as consequences: {}", names(later))?;
            }
            run.undecided(REPETITION).iter().try_for_each(|why| writeln!(out, "          {why}"))?;
            out.push_str(&evidence::render(run));
        }
    }
    Ok(())
}
