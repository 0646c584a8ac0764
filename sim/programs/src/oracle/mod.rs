//! Judges a user's programs by the history of a run, without any code in the programs.
//!
//! - `outcome` sums up what the programs have achieved, and `reference` compares that with runs without faults.
//!   `settled` tells when a run has caught up with those.
//! - `places` lists the calls and watches of a run without faults, at which a search then injects its faults.
//!   `files` adds the operations on files.
//! - `operations` checks the calls to a store that programs have printed.
//! - `keys` has the checks that a scenario states about keys.
//! - `activity` says in words what the programs have done, and `errors` finds the errors that they have printed.
//! - `met` tells which faults the programs have met.
mod activity;
mod errors;
mod files;
mod keys;
mod met;
mod operations;
mod outcome;
mod places;
mod recovery;
mod reference;
mod settled;
#[cfg(test)]
mod tests;

pub use self::{
    activity::Activity,
    files::FilePlace,
    keys::KeyState,
    met::{Met, met},
    operations::{HISTORY, check_printed_history, printed_history},
    outcome::Outcome,
    places::{CallPlace, Places, PodPlace, ProgramPlaces, WatchPlace},
    reference::{Difference, Reference},
    settled::RECOVERY_NS_MIN,
};

/// The text with which a mark begins. It may follow the prefix that a logger puts before each line.
pub const MARK: &str = "@detcd ";
