//! The page of a history: one HTML file with the verdict, the cycle if there is one, and a timeline of the calls.
//!
//! The timeline has a row for each call. Its bars show only the order of calls and ends, and not their times, so that
//! short calls and calls that are far apart fit on one screen.
use std::{collections::BTreeSet, fmt::Display};

use detcd_anomalies::{Call, Outcome, escaped};

use crate::{
    history::{History, Order},
    operation::Operation,
    verdict::Verdict,
};

/// The timeline has so many calls before and after each call of a contradiction.
const NEIGHBOURS: usize = 15;
/// Without a contradiction, the timeline has so many calls from the beginning.
const ROWS_MAX: usize = 500;
const TEXT_CHARS_MAX: usize = 300;

/// The colours are those of the page of a run.
const STYLE: &str = "
:root { color-scheme: light dark; font: 14px/1.45 system-ui, sans-serif; --text: light-dark(#1c1f23, #e3e6ea);
  --panel: light-dark(#f5f6f7, #1e2126); --border: light-dark(#d9dce0, #343942); --weak: light-dark(#6a7079, #949ca7);
  --violated: light-dark(#c4320a, #ff7043); }
body { margin: 16px; color: var(--text); background: light-dark(#ffffff, #16181c); }
h1 { font-size: 18px; } h2 { font-size: 15px; } svg { max-width: 100%; }
pre { white-space: pre-wrap; overflow-wrap: anywhere; }
table { width: 100%; border-collapse: collapse; font-size: 13px; }
th, td { text-align: left; padding: 1px 8px; border-bottom: 1px solid var(--border); } td { overflow-wrap: anywhere; }
.place, .gap { color: var(--weak); white-space: nowrap; } .bar { width: 35%; }
.bar div { height: 10px; min-width: 3px; background: #009e73; }
.failed .bar div { background: #e69f00; }
.unknown .bar div { background: linear-gradient(to right, #d55e00, transparent); }
tr.suspect { background: var(--panel); color: var(--violated); font-weight: 600; }
.suspect .bar div { background: var(--violated); }
";

/// A call in the timeline.
#[derive(Debug)]
pub struct Row {
    /// The number of calls that began before this one.
    number: usize,
    /// The index of the call among those that contradict each other.
    suspect: Option<usize>,
    place: String,
    call: Call<String>,
}

/// Chooses the calls that the page shows. `suspects` are the indexes of the calls that contradict each other.
pub fn rows<O: Clone + Display>(
    history: &History<O>,
    order: Order,
    operations: &[Operation<O>],
    suspects: &[usize],
) -> Vec<Row> {
    let mut calls = Vec::from_iter(history.placed(order, operations).enumerate());
    calls.sort_by_key(|(_, call)| call.called_at);
    let is_suspect = BTreeSet::from_iter(suspects);
    let near = |number: usize| number.saturating_sub(NEIGHBOURS)..=number + NEIGHBOURS;
    let mut shown =
        BTreeSet::from_iter((0..calls.len()).filter(|it| is_suspect.contains(&calls[*it].0)).flat_map(near));
    shown.extend((0..ROWS_MAX).filter(|_| suspects.is_empty()));
    let row = |number: usize| {
        let &(index, Call { client, op, called_at, outcome }) = calls.get(number)?;
        let call = Call { client, op: op.to_string(), called_at, outcome };
        let suspect = suspects.iter().position(|suspect| *suspect == index);
        Some(Row { number, suspect, place: history.place(index, order), call })
    };
    shown.into_iter().filter_map(row).collect()
}

/// Renders the page. `report` is the text on the terminal, and `calls` is the number of all calls of the history.
pub fn render(title: &str, report: &str, verdict: &Verdict, rows: &[Row], calls: usize) -> String {
    let anomaly = if let Verdict::Anomalies(all) = verdict { Some(&all[0].anomaly) } else { None };
    let title = escaped(title);
    let mut page = format!("<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>{title}</title>\n");
    page +=
        &format!("<meta name=\"viewport\" content=\"width=device-width\">\n<style>{STYLE}</style>\n<h1>{title}</h1>\n");
    page += &anomaly.and_then(|anomaly| anomaly.drawing()).unwrap_or_default();
    page += &format!("<pre>{}</pre>\n<h2>Calls</h2>\n<table>\n", escaped(report));
    page += "<tr><th><th>Where<th>Call<th>Outcome<th>From the call to its end, in the order of the events\n";
    let ends = |row: &Row| [Some(row.call.called_at), row.call.acknowledged_at()];
    let positions = Vec::from_iter(BTreeSet::from_iter(rows.iter().flat_map(ends).flatten()));
    let percent = |at: u64| 100.0 * positions.partition_point(|other| *other < at) as f64 / positions.len() as f64;
    let mut next = 0;
    for Row { number, suspect, place, call } in rows {
        page += &gap(number - next);
        next = number + 1;
        let left = percent(call.called_at);
        let (outcome, right) = match call.outcome {
            Outcome::Ok(at) => ("ok", percent(at)),
            Outcome::Failed => ("failed", left),
            Outcome::Unknown(_) => ("unknown", 100.0),
        };
        let label = suspect.zip(anomaly).map_or("", |(index, anomaly)| &anomaly.witnesses[index].label);
        let text: String = call.op.chars().take(TEXT_CHARS_MAX).collect();
        let rest = if text.len() < call.op.len() { "..." } else { "" };
        page += &format!("<tr class=\"{outcome}{}\">", if suspect.is_some() { " suspect" } else { "" });
        page += &format!("<th>{label}<td class=\"place\">{}<td>{}{rest}", escaped(place), escaped(&text));
        page += &format!("<td class=\"place\">{outcome}<td class=\"bar\">");
        page += &format!("<div style=\"margin-left: {left:.2}%; width: {:.2}%\"></div>\n", right - left);
    }
    page + &gap(calls - next) + "</table>\n</html>\n"
}

fn gap(calls: usize) -> String {
    match calls {
        0 => String::new(),
        _ => format!("<tr><td><td class=\"gap\" colspan=\"4\">Calls that are not shown: {calls}\n"),
    }
}
