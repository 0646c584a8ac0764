//! Measures the speed of the simulator in simulated seconds per second of CPU time, both for an idle cluster and for a
//! cluster under load.
use std::{path::Path, process::Command};

use serde::Deserialize;

use crate::{
    Failure,
    cli::SimOptions,
    measure::{machine, os},
    report::{Measure, Reading, Report, ReportRow},
};

const SPEED: Measure = Measure { name: "simulated s per CPU s", decimals: 0, headline: true };
const CPU: Measure = Measure { name: "CPU, s", decimals: 2, headline: false };
const PER_CALL: Measure = Measure { name: "CPU, µs/call", decimals: 1, headline: true };
const EVENTS: Measure = Measure { name: "events per simulated s", decimals: 0, headline: true };

/// One `(row name, name of the simulator's load, simulated seconds)` for each row of the report.
const ROWS: [(&str, &str, u64); 2] = [("idle", "idle", 20_000), ("100 calls/s", "calls", 600)];

/// The fields of the simulator's summary that are used here.
#[derive(Debug, Deserialize)]
struct Summary {
    simulated_ms: u64,
    events: u64,
    ops: Ops,
}

#[derive(Debug, Deserialize)]
struct Ops {
    acknowledged: u64,
}

pub fn command(options: &SimOptions) -> Result<(), Failure> {
    let mut rows: Vec<_> =
        ROWS.iter().map(|(name, ..)| ReportRow { name: (*name).to_owned(), rounds: vec![Vec::new()] }).collect();
    for round in 1..=options.rounds {
        for (row, (name, load, seconds)) in rows.iter_mut().zip(ROWS) {
            eprintln!("round {round}/{}, {name}", options.rounds);
            row.rounds[0].push(run(&options.simulator, load, seconds)?);
        }
    }
    let facts = vec![
        machine::describe(&std::env::temp_dir())?,
        "three members, their clients and all checkers in one thread".into(),
        format!("{} rounds; {} simulated seconds without calls, {} with", options.rounds, ROWS[0].2, ROWS[1].2),
    ];
    Report { summary: String::new(), facts, competitors: vec!["cargo sim".into()], rows }
        .publish(options.out.as_deref())
}

fn run(simulator: &Path, load: &str, seconds: u64) -> Result<Vec<Reading>, Failure> {
    let shown = simulator.display();
    let before = os::cpu_of_children();
    let output = Command::new(simulator).args(["bench", load, "--seconds", &seconds.to_string()]).output();
    let output = output.map_err(|error| {
        Failure::Run(format!("{shown} does not run: {error}; build it by `cargo sim --help`, or give --simulator"))
    })?;
    let cpu = (os::cpu_of_children() - before).as_secs_f64();
    let text = String::from_utf8_lossy(&output.stdout);
    let summary: Summary = serde_json::from_str(text.trim()).map_err(|_| {
        let errors = String::from_utf8_lossy(&output.stderr);
        Failure::Run(format!("{shown} bench {load} prints no summary, {}: {}", output.status, errors.trim()))
    })?;
    if !output.status.success() {
        return Err(Failure::Run(format!("{shown} bench {load} failed: {}", text.trim())));
    }
    let simulated = summary.simulated_ms as f64 / 1e3;
    let calls = summary.ops.acknowledged;
    Ok(vec![
        (SPEED, simulated / cpu),
        (CPU, cpu),
        (PER_CALL, if calls == 0 { 0.0 } else { cpu * 1e6 / calls as f64 }),
        (EVENTS, summary.events as f64 / simulated),
    ])
}
