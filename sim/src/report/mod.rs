//! Reports of a run: on the terminal, as one line of JSON, and as files.
mod calls;
mod evidence;
pub mod export;
mod page;
mod save;
mod story;
mod summary;
mod terminal;
mod touched;

pub use self::{
    save::{event_lines, folder, save, save_events},
    summary::{CheckerRow, RunResult, Summary},
    terminal::print,
};
