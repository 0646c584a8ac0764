//! Judges a user's programs by the history of a run, without any code in the programs.
//!
//! - `outcome` sums up what the programs have achieved, and `reference` compares that with runs without faults.
//! - `places` lists the writes and watches of a run without faults, at which a search then injects its faults.
//!   `files` adds the operations on files.
//! - `operations` checks the calls to a store that programs have printed.
//! - `keys` has the checks that a scenario states about keys.
//! - `met` tells which faults the programs have met.
//!
//! This module may use `describe`.
mod files;
mod keys;
mod met;
mod operations;
mod outcome;
mod places;
mod reference;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::{
    files::FilePlace,
    keys::{KeyCheck, KeyState},
    met::{Met, met},
    operations::{HISTORY, check_printed_history, printed_history},
    outcome::Outcome,
    places::{Places, ProgramPlaces, Verb, WatchPlace, WritePlace},
    reference::{Difference, Reference},
};

/// Maps the name of each machine whose program is under test to the name of that program.
pub type Machines = BTreeMap<String, String>;

/// Whether the text begins with this pattern, in which `*` stands for any characters other than `/`.
pub fn begins_with(text: &str, pattern: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else { return text.starts_with(pattern) };
    let Some(rest) = text.strip_prefix(before) else { return false };
    let end = rest.find('/').unwrap_or(rest.len());
    (0..=end).filter_map(|skipped| rest.get(skipped..)).any(|rest| begins_with(rest, after))
}
