//! Implements etcd's client `etcdctl` and its offline tool `etcdutl`, with the same commands, flags, output and exit
//! codes.
//!
//! The program acts as one of these tools if its executable has the tool's name, or if its first argument is `ctl` or
//! `util`. This crate also implements `detcd gateway`.
mod command;
mod completion;
mod ctl;
pub mod dns;
mod error;
mod files;
mod gateway;
pub mod go;
mod help;
mod json;
mod output;
mod progress;
mod table;
mod utl;

use std::{ffi::OsString, path::Path, process::ExitCode};

pub use self::ctl::registry;
use self::{
    command::{Action, Args, Command},
    error::{BAD_ARGUMENTS, Error, Result},
};

/// Runs the tool that this command line names. Returns `None` if the command line is for a server.
pub fn run(line: &[OsString]) -> Option<ExitCode> {
    let (tool, program, words) = choose(line)?;
    Some(match execute(tool, program, words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => error.report(program),
    })
}

/// Selects the tool from the executable's name or the first argument. Returns the tool, its display name (such as
/// `detcd ctl`), and the remaining arguments.
fn choose(line: &[OsString]) -> Option<(&'static Command, &'static str, &[OsString])> {
    let (program, words) = line.split_first()?;
    let name = Path::new(program).file_name()?.to_string_lossy();
    if let Some(tool) = [&ctl::ETCDCTL, &utl::ETCDUTL].into_iter().find(|tool| name.starts_with(tool.name)) {
        return Some((tool, tool.name, words));
    }
    match words.first()?.to_str()? {
        "ctl" => Some((&ctl::ETCDCTL, "detcd ctl", &words[1..])),
        "gateway" => Some((&gateway::GATEWAY, "detcd gateway", &words[1..])),
        "util" => Some((&utl::ETCDUTL, "detcd util", &words[1..])),
        _ => None,
    }
}

fn execute(tool: &'static Command, program: &'static str, words: &[OsString]) -> Result<()> {
    let mut args = match words.first().and_then(|word| word.to_str()) {
        Some("__complete" | "__completeNoDesc") => return completion::answer(tool, words),
        Some("help") => return help::print(&Args::parse(tool, program, &words[1..])?),
        Some("--version") => Args::parse(tool, program, &["version".into()])?,
        _ => Args::parse(tool, program, words)?,
    };
    let Action::Run(run) = args.command().action else { return help::print(&args) };
    if args.wants_help {
        return help::print(&args);
    }
    if tool.name == ctl::ETCDCTL.name {
        args.read_variables("ETCDCTL_", std::env::vars_os())?;
    }
    run(&args).map_err(|error| match error {
        Error { code: BAD_ARGUMENTS, advice: None, .. } => error.advise(format!("usage: {}", help::usage(&args))),
        error => error,
    })
}

#[cfg(test)]
mod tests {
    use crate::*;

    #[test]
    fn the_name_of_the_file_or_the_first_argument_chooses_the_tool() {
        let chosen = |line: &str| {
            let line: Vec<_> = line.split(' ').map(OsString::from).collect();
            choose(&line).map(|(tool, _, words)| (tool.name, words.len()))
        };
        assert_eq!(chosen("/usr/bin/etcdctl get k"), Some(("etcdctl", 2)));
        assert_eq!(chosen("etcdutl-3.6 version"), Some(("etcdutl", 1)));
        assert_eq!(chosen("detcd ctl get k"), Some(("etcdctl", 2)));
        assert_eq!(chosen("etcd util"), Some(("etcdutl", 0)));
        for server in ["detcd", "etcd --name ctl", "/opt/etcdctl/etcd"] {
            assert_eq!(chosen(server), None, "{server}");
        }
    }
}
