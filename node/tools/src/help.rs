//! The output of `--help` and of `version`.
use detcd_node::config::ETCD_VERSION;

use crate::{
    command::{Args, Command, Flag, Kind, command},
    error::Result,
    output::say,
};

pub const VERSION: Command =
    command("version", "", "print the version of etcd that this tool is compatible with", |args| {
        let (api, _) = ETCD_VERSION.rsplit_once('.').expect("a version has three numbers");
        say(format_args!("{} version: {ETCD_VERSION}\nAPI version: {api}", args.path[0].name))
    });

pub fn usage(args: &Args) -> String {
    format!("{} [flags] {}", args.name(), args.command().arguments).trim_end().to_owned()
}

pub fn print(args: &Args) -> Result<()> {
    let command = args.command();
    let mut text = format!("Usage: {}\n\n{}\n", usage(args), command.about);
    text += &section("Commands", &commands(command, ""));
    let own = args.path.iter().skip(1).rev().flat_map(|command| command.flags);
    text += &section("Flags", &own.map(flag).collect::<Vec<_>>());
    text += &section("Flags of all commands", &args.path[0].flags.iter().map(flag).collect::<Vec<_>>());
    say(text.trim_end())
}

fn commands(group: &Command, prefix: &str) -> Vec<(String, String)> {
    let rows = group.commands().iter().flat_map(|command| match command.commands() {
        [] => vec![(format!("{prefix}{}", command.name), command.summary().to_owned())],
        _ => commands(command, &format!("{prefix}{} ", command.name)),
    });
    rows.collect()
}

fn flag(flag: &Flag) -> (String, String) {
    let letter = flag.letter.map(|letter| format!("-{}, ", char::from(letter))).unwrap_or_default();
    let value = match (flag.kind, flag.default) {
        (Kind::Switch, "false") => String::new(),
        (_, "") => "=…".into(),
        (_, default) => format!("={default}"),
    };
    (format!("{letter}--{}{value}", flag.name), flag.help.to_owned())
}

fn section(title: &str, rows: &[(String, String)]) -> String {
    let Some(width) = rows.iter().map(|(name, _)| name.chars().count()).max() else { return String::new() };
    rows.iter().fold(format!("\n{title}:\n"), |text, (name, help)| format!("{text}  {name:width$}  {help}\n"))
}
