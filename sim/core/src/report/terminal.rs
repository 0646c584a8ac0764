//! The report on the terminal: the numbers of the run, its verdict, and the evidence for each violation.
use std::fmt::Write;

use super::{
    evidence,
    summary::{RunResult, Summary},
    symptom::{Symptom, at_first_moment, symptoms},
};
use crate::{
    checkers::Verdict,
    engine::{
        injector::FaultStats,
        runner::{Ops, Plan, Run},
    },
};

pub fn print(summary: &Summary, plan: &Plan, run: &Run) -> String {
    let mut out = String::new();
    render(&mut out, summary, plan, run).expect("writing to a String cannot fail");
    out
}

fn render(out: &mut String, summary: &Summary, plan: &Plan, run: &Run) -> std::fmt::Result {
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
    for FaultStats { name, kind, planned, injected, effective, .. } in &summary.faults {
        let kind = if name == kind { String::new() } else { format!(" ({kind})") };
        writeln!(out, "fault     {name}{kind}: {planned} planned, {injected} injected, {effective} took effect")?;
    }
    let ops = summary.ops;
    let (acknowledged, under_fault) = (ops.acknowledged, ops.under_fault);
    if plan.program.is_none() {
        let whose = if summary.is_served { "of the simulated clients: " } else { "" };
        write!(out, "calls     {whose}{acknowledged} acknowledged ({under_fault} while a fault was active), ")?;
        let Ops { refused, failed, unknown, .. } = ops;
        writeln!(out, "{refused} refused by the store, {failed} failed, {unknown} with unknown outcome")?;
    }
    for (name, verdict) in &run.checkers {
        match verdict {
            Verdict::Holds { checked, undecided: 0 } => writeln!(out, "checker   {name}: holds ({checked} checks)")?,
            Verdict::Holds { checked, undecided } => {
                writeln!(out, "checker   {name}: holds ({checked} checks, {undecided} undecided)")?;
            }
            Verdict::Violated(_) => writeln!(out, "checker   {name}: VIOLATED, see below")?,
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
    match summary.result {
        RunResult::Holds => writeln!(out, "verdict   holds: no checker found a violation")?,
        RunResult::Undecided => {
            writeln!(out, "verdict   UNDECIDED: everything that was checked holds, but this run proves too little")?;
            summary.why.iter().try_for_each(|why| writeln!(out, "          {why}"))?;
        }
        RunResult::Violated => {
            let symptoms = symptoms(run);
            let (first, later) = symptoms.split_at(at_first_moment(&symptoms));
            let names = |symptoms: &[Symptom]| symptoms.iter().map(Symptom::name).collect::<Vec<_>>().join(", ");
            writeln!(out, "verdict   VIOLATED: {}", names(first))?;
            if !later.is_empty() {
                writeln!(out, "          later, perhaps as consequences: {}", names(later))?;
            }
            out.push_str(&evidence::render(run));
        }
    }
    Ok(())
}
