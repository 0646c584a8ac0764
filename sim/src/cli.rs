//! Parses the command line and starts the command.
use std::process::ExitCode;

use clap::{
    CommandFactory, FromArgMatches, Parser, Subcommand,
    error::{ContextKind, ContextValue, ErrorKind},
};
use detcd_engine::report::program;
use detcd_sim_core::{
    fields::spelling,
    injected_bugs,
    scenario::{Scenario, built_in},
};

use crate::{
    commands::{
        bench, branches, check_history, churn, common::EXIT_USAGE, determinism, diff, explore, fuzz, merge, power,
        replay, run, serve, show, shrink, sweep,
    },
    init,
};

/// Find the bugs that show only when the power fails, the network splits or a process stalls
///
/// The simulator runs your unchanged service, Kubernetes operator or store on simulated machines, beside an
/// etcd-compatible cluster if it needs one. A seed decides everything that is random, so every failure repeats. Start
/// with `init`, which writes a first scenario.
#[derive(Parser)]
#[command(
    version,
    max_term_width = 100,
    after_help = "Each command exits with 64 if its arguments or input files are invalid."
)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Init(init::Args),
    Run(run::Args),
    Serve(serve::Args),
    Show(show::Args),
    Replay(replay::Args),
    #[cfg(target_os = "linux")]
    Real(crate::commands::real::Args),
    Sweep(sweep::Args),
    Merge(merge::Args),
    Shrink(shrink::Args),
    Diff(diff::Args),
    Explore(explore::Args),
    Power(power::Args),
    Determinism(determinism::Args),
    CheckHistory(check_history::Args),
    Fuzz(fuzz::Args),
    Churn(churn::Args),
    Bench(bench::Args),
    /// Make the runs that the input lists from one simulation
    #[command(hide = true)]
    Branches,
    /// List the bugs that --inject-bug can inject, with scenarios that find them
    ListBugs,
    /// List the built-in scenarios and their claims. Other commands accept these names in place of a file
    ListScenarios,
    /// Print the JSON Schema of scenario files, with which an editor can complete and check them
    Schema,
}

/// The commands, as the help lists them.
const GROUPS: [(&str, &[&str]); 4] = [
    ("Test your program", &["init", "run", "sweep", "merge", "serve", "check-history", "schema"]),
    ("Study a failure", &["shrink", "show", "diff", "determinism"]),
    ("Study a server", &["replay", "real"]),
    ("Test detcd itself", &["list-scenarios", "list-bugs", "explore", "power", "fuzz", "churn", "bench"]),
];

/// Returns the parser. clap has no headings for commands, so it renders each group apart for the help.
fn parser() -> clap::Command {
    let all = Args::command().name(program::name()).bin_name(program::name());
    let group = |(heading, names): (&str, &[&str])| {
        let commands = names.iter().filter_map(|name| all.find_subcommand(name)).enumerate();
        let commands = commands.map(|(place, command)| command.clone().display_order(place));
        let list = clap::Command::new("").subcommands(commands).disable_help_subcommand(true).max_term_width(100);
        format!("{heading}:\n{}\n", list.help_template("{subcommands}").render_help())
    };
    let groups = GROUPS.map(group).concat();
    all.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}{{after-help}}"
    ))
}

/// Adds a "did you mean" suggestion to an error about an unknown command, option or value.
fn suggest(error: &mut clap::Error) {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let all = Args::command();
    let (wrong, names, kind) = match (error.kind(), error.get(ContextKind::ValidValue)) {
        (ErrorKind::InvalidValue, Some(ContextValue::Strings(values))) => {
            (text(ContextKind::InvalidValue), values.clone(), ContextKind::SuggestedValue)
        }
        (ErrorKind::InvalidSubcommand, _) => {
            let names = all
                .get_subcommands()
                .filter(|command| !command.is_hide_set())
                .map(|command| command.get_name().to_owned());
            (text(ContextKind::InvalidSubcommand), names.collect(), ContextKind::SuggestedSubcommand)
        }
        (ErrorKind::UnknownArgument, _) => {
            let command = std::env::args_os().nth(1).and_then(|name| all.find_subcommand(name)).unwrap_or(&all);
            let options = command.get_arguments().filter(|option| !option.is_hide_set());
            let names = options.filter_map(|option| Some(format!("--{}", option.get_long()?)));
            (text(ContextKind::InvalidArg), names.collect(), ContextKind::SuggestedArg)
        }
        _ => return,
    };
    if let Some(name) = spelling::nearest(&wrong, names.iter().map(String::as_str)) {
        error.insert(kind, ContextValue::String(name.to_owned()));
        error.remove(ContextKind::ValidValue);
        error.remove(ContextKind::Suggested);
    }
}

pub fn main() -> ExitCode {
    // If the reader of a pipe closes it, this process ends silently, as other programs do.
    // SAFETY: no other code handles signals, and no other thread runs yet.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    let parsed = parser().try_get_matches().and_then(|matches| Args::from_arg_matches(&matches));
    let args = match parsed {
        Ok(args) => args,
        Err(mut error) => {
            suggest(&mut error);
            let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
            let _ = error.print(); // The terminal may be gone.
            return ExitCode::from(code);
        }
    };
    let code = match args.command {
        Command::Init(args) => init::main(&args),
        Command::Run(args) => run::main(&args),
        Command::Serve(args) => serve::main(&args),
        Command::Show(args) => show::main(&args),
        #[cfg(target_os = "linux")]
        Command::Real(args) => crate::commands::real::main(&args),
        Command::Replay(args) => replay::main(&args),
        Command::Sweep(args) => sweep::main(&args),
        Command::Merge(args) => merge::main(&args),
        Command::Shrink(args) => shrink::main(&args),
        Command::Diff(args) => diff::main(&args),
        Command::Explore(args) => explore::main(&args),
        Command::Power(args) => power::main(&args),
        Command::Determinism(args) => determinism::main(&args),
        Command::CheckHistory(args) => check_history::main(&args),
        Command::Fuzz(args) => fuzz::main(&args),
        Command::Churn(args) => churn::main(&args),
        Command::Bench(args) => bench::main(&args),
        Command::Branches => branches::main(),
        Command::ListBugs => {
            print!("{}", injected_bugs::list());
            0
        }
        Command::ListScenarios => {
            print!("{}", built_in::list());
            0
        }
        Command::Schema => {
            println!("{:#}", Scenario::schema());
            0
        }
    };
    ExitCode::from(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_each_command_and_is_wrapped() {
        let help = parser().render_long_help().to_string();
        for command in parser().get_subcommands().filter(|command| !command.is_hide_set()) {
            assert!(help.contains(&format!("\n  {} ", command.get_name())), "{}", command.get_name());
        }
        for name in GROUPS.iter().flat_map(|(_, names)| *names) {
            let help = parser().try_get_matches_from(["", name, "--help"]).unwrap_err().to_string();
            assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
        }
    }
}
