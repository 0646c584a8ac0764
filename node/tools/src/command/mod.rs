//! Describes commands and their flags. The same description drives the parser, `--help` and shell completion.
//!
//! This module may use `error` and `go`.
mod arguments;

pub use self::arguments::{Args, utf8};
use crate::error::Result;

#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    /// The arguments as the help shows them.
    pub arguments: &'static str,
    /// The help text, whose first line is a summary.
    pub about: &'static str,
    /// The flags. The flags of a group apply to all commands in it.
    pub flags: &'static [Flag],
    pub action: Action,
}

#[derive(Debug)]
pub enum Action {
    Run(fn(&Args) -> Result<()>),
    Group(&'static [Command]),
}

#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub letter: Option<u8>,
    pub kind: Kind,
    pub default: &'static str,
    pub help: &'static str,
    /// The values that shell completion offers. The command checks the value itself.
    pub choices: &'static [&'static str],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A boolean flag. Without a value it means true.
    Switch,
    Text,
    /// A comma-separated list of texts. The flag may be repeated.
    List,
    Number,
    /// A duration in Go's syntax, such as `1m30s`.
    Duration,
}

pub const fn command(
    name: &'static str,
    arguments: &'static str,
    about: &'static str,
    run: fn(&Args) -> Result<()>,
) -> Command {
    Command { name, arguments, about, flags: &[], action: Action::Run(run) }
}

pub const fn group(name: &'static str, about: &'static str, commands: &'static [Command]) -> Command {
    Command { name, arguments: "COMMAND", about, flags: &[], action: Action::Group(commands) }
}

impl Command {
    pub const fn with(self, flags: &'static [Flag]) -> Command {
        Command { flags, ..self }
    }

    pub fn commands(&self) -> &'static [Command] {
        match self.action {
            Action::Group(commands) => commands,
            Action::Run(_) => &[],
        }
    }

    pub fn summary(&self) -> &'static str {
        self.about.lines().next().unwrap_or_default()
    }
}

pub const fn flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, letter: None, kind, default, help, choices: &[] }
}

pub const fn switch(name: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Switch, "false", help)
}

pub const fn text(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Text, default, help)
}

pub const fn number(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Number, default, help)
}

impl Flag {
    pub const fn letter(self, letter: u8) -> Flag {
        Flag { letter: Some(letter), ..self }
    }

    pub const fn choices(self, choices: &'static [&'static str]) -> Flag {
        Flag { choices, ..self }
    }
}
