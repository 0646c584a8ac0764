//! Reads a command line as etcd's tools do.
//!
//! - Flags may appear anywhere, even before the command that they belong to. After `--` there are only arguments.
//! - A command may be shortened to any prefix that is unique.
//! - Arguments are bytes, because keys and values need not be UTF-8.
use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    time::Duration,
};

use bytes::Bytes;
use detcd_node::config::{parse_duration, parse_switch};

use super::{Command, Flag, Kind};
use crate::{
    error::{Error, Result, warn},
    go,
};

/// Known environment variables that do not correspond to a flag. The names omit the tool's prefix, such as `ETCDCTL_`.
const OTHER_VARIABLES: [&str; 3] = ["API", "WATCH_KEY", "WATCH_RANGE_END"];

#[derive(Debug, Clone)]
pub struct Args {
    /// The tool's name as the user typed it.
    pub program: &'static str,
    /// The path to the chosen subcommand, starting with the tool itself: for example `[etcdctl, member, add]`.
    pub path: Vec<&'static Command>,
    /// The arguments of the command.
    pub words: Vec<Bytes>,
    /// The number of arguments that came before `--`, or `None` if there was no `--`.
    pub dashes: Option<usize>,
    pub wants_help: bool,
    /// The flags that were given, with their values. Each value is valid for its flag's kind.
    values: Vec<(&'static str, OsString)>,
}

impl Args {
    pub fn parse(tool: &'static Command, program: &'static str, line: &[OsString]) -> Result<Args> {
        let (mut args, rest) = Args::find_command(tool, program, line);
        let read = args.read(&rest).and_then(|()| match args.words.first() {
            Some(word) if !args.command().commands().is_empty() => {
                Err(format!("unknown command {} for {:?}", go::quote(word), args.name()))
            }
            _ => Ok(()),
        });
        read.map_err(|text| {
            let dashes = if text.starts_with("unknown shorthand") {
                "write -- before arguments that begin with a dash; "
            } else {
                ""
            };
            Error::failed(text).advise(format!("{dashes}see {} --help", args.name()))
        })?;
        Ok(args)
    }

    /// Finds the subcommand that a command line names. Returns an `Args` in which only the command is filled in,
    /// together with the flags and arguments that remain to be parsed.
    pub fn find_command<'a>(
        tool: &'static Command,
        program: &'static str,
        line: &'a [OsString],
    ) -> (Args, Vec<&'a [u8]>) {
        let mut args =
            Args { program, path: vec![tool], words: Vec::new(), dashes: None, wants_help: false, values: Vec::new() };
        let mut line = line.iter().map(|word| word.as_bytes()).peekable();
        let mut rest = Vec::new();
        while let Some(word) = line.next_if(|word| *word != b"--" && !args.command().commands().is_empty()) {
            let commands = args.command().commands();
            if word.starts_with(b"-") {
                rest.push(word);
                let is_command = |next: &[u8]| commands.iter().any(|command| command.name.as_bytes() == next);
                rest.extend(line.next_if(|next| match args.flag_without_value(word) {
                    Some(flag) => flag.kind != Kind::Switch,
                    // An unknown flag may belong to a command later on the line. Guess whether the next word is its
                    // value.
                    None => word.starts_with(b"--") && !word.contains(&b'=') && !is_command(next),
                }));
            } else if let Some(command) = named(commands, word) {
                args.path.push(command);
            } else {
                rest.push(word);
                break;
            }
        }
        rest.extend(line);
        (args, rest)
    }

    pub fn command(&self) -> &'static Command {
        self.path.last().expect("the path begins with the tool")
    }

    /// The full name of the command, such as `etcdctl member add`.
    pub fn name(&self) -> String {
        self.path[1..].iter().fold(self.program.to_owned(), |name, command| format!("{name} {}", command.name))
    }

    /// All flags that apply to the command: first its own flags, then those that it inherits.
    pub fn flags(&self) -> impl Iterator<Item = &'static Flag> {
        self.path.iter().rev().flat_map(|command| command.flags)
    }

    /// Looks up the flag that `word` names exactly, as `--name` or `-n` with no value attached.
    pub fn flag_without_value(&self, word: &[u8]) -> Option<&'static Flag> {
        self.flags().find(|flag| match word {
            [b'-', b'-', name @ ..] => flag.name.as_bytes() == name,
            [b'-', letter] => flag.letter == Some(*letter),
            _ => false,
        })
    }

    fn read(&mut self, line: &[&[u8]]) -> std::result::Result<(), String> {
        let mut line = line.iter().copied();
        while let Some(word) = line.next() {
            let (flag, value) = match word {
                b"--" => {
                    self.dashes = Some(self.words.len());
                    self.words.extend(line.by_ref().map(Bytes::copy_from_slice));
                    continue;
                }
                b"--help" | b"-h" => {
                    self.wants_help = true;
                    continue;
                }
                [b'-', _, ..] => self.split(word)?,
                _ => {
                    self.words.push(Bytes::copy_from_slice(word));
                    continue;
                }
            };
            let value = value.or_else(|| if flag.kind == Kind::Switch { Some(b"true") } else { line.next() });
            let value = value.ok_or_else(|| format!("flag needs an argument: --{}", flag.name))?;
            self.set(flag, OsStr::from_bytes(value))
                .map_err(|why| format!("invalid argument {} for \"--{}\" flag: {why}", go::quote(value), flag.name))?;
        }
        Ok(())
    }

    /// Splits a word into its flag and its attached value, if any. The word has the form `--name`, `--name=value`,
    /// `-n`, `-n=value` or `-nvalue`.
    fn split<'a>(&self, word: &'a [u8]) -> std::result::Result<(&'static Flag, Option<&'a [u8]>), String> {
        let is_long = word.starts_with(b"--");
        let end = if is_long { word.iter().position(|byte| *byte == b'=').unwrap_or(word.len()) } else { 2 };
        let (name, value) = word.split_at(end);
        let flag = self.flag_without_value(name).ok_or_else(|| match is_long {
            true => format!("unknown flag: {}", String::from_utf8_lossy(name)),
            false => format!("unknown shorthand flag: {:?} in {}", char::from(word[1]), String::from_utf8_lossy(word)),
        })?;
        Ok((flag, (!value.is_empty()).then(|| value.strip_prefix(b"=").unwrap_or(value))))
    }

    fn set(&mut self, flag: &'static Flag, value: &OsStr) -> std::result::Result<(), String> {
        let text = value.to_string_lossy();
        match flag.kind {
            Kind::Switch if parse_switch(&text).is_some() => {}
            Kind::Switch => return Err(format!("strconv.ParseBool: parsing {text:?}: invalid syntax")),
            Kind::Number => drop(go::parse_int(&text, 0)?),
            Kind::Duration if parse_duration(&text).is_some() => {}
            Kind::Duration if text.parse::<f64>().is_ok() => {
                return Err(format!("time: missing unit in duration {text:?}"));
            }
            Kind::Duration => return Err(format!("time: invalid duration {text:?}")),
            Kind::Text | Kind::List => {}
        }
        self.values.push((flag.name, value.to_owned()));
        Ok(())
    }

    /// Reads flags from environment variables such as `ETCDCTL_DIAL_TIMEOUT`. Only flags that are shared by a group of
    /// commands can be set this way. Giving both the variable and the flag is an error, because they may name different
    /// clusters.
    pub fn read_variables(
        &mut self,
        prefix: &str,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<()> {
        for (variable, value) in variables.filter(|(_, value)| !value.is_empty()) {
            let variable = variable.to_string_lossy();
            let Some(name) = variable.strip_prefix(prefix) else { continue };
            let mut shared = self.path[..self.path.len() - 1].iter().flat_map(|group| group.flags);
            match shared.find(|flag| flag.name.to_uppercase().replace('-', "_") == name) {
                Some(flag) if self.is_given(flag.name) => {
                    let text = format!("conflicting environment variable {variable} and flag --{}", flag.name);
                    return Err(Error::failed(text).advise("unset the variable, or leave out the flag"));
                }
                Some(flag) => self.set(flag, &value).map_err(|why| Error::failed(format!("{variable}: {why}")))?,
                None if name == "API" && value != "3" => {
                    warn(format_args!("{}: {variable} is ignored; there is only version 3", self.program));
                }
                None if OTHER_VARIABLES.contains(&name) => {}
                None => warn(format_args!("{}: unrecognized environment variable {variable}", self.program)),
            }
        }
        Ok(())
    }

    pub fn is_given(&self, name: &str) -> bool {
        self.values.iter().any(|(given, _)| *given == name)
    }

    fn value(&self, name: &str) -> &OsStr {
        let given = self.values.iter().rfind(|(given, _)| *given == name).map(|(_, value)| value.as_os_str());
        given.unwrap_or_else(|| {
            self.flags().find(|flag| flag.name == name).expect("the flag is listed").default.as_ref()
        })
    }

    pub fn text(&self, name: &str) -> String {
        self.value(name).to_string_lossy().into_owned()
    }

    pub fn bytes(&self, name: &str) -> Bytes {
        Bytes::copy_from_slice(self.value(name).as_bytes())
    }

    /// A flag's value as a path, or `None` if it is empty.
    pub fn file(&self, name: &str) -> Option<PathBuf> {
        Some(self.value(name)).filter(|value| !value.is_empty()).map(PathBuf::from)
    }

    pub fn switch(&self, name: &str) -> bool {
        parse_switch(&self.text(name)).expect("values are checked when they are set")
    }

    pub fn number(&self, name: &str) -> i64 {
        go::parse_int(&self.text(name), 0).expect("values are checked when they are set")
    }

    pub fn duration(&self, name: &str) -> Duration {
        Duration::from_millis(parse_duration(&self.text(name)).expect("values are checked when they are set"))
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        let given = self.values.iter().filter(|(given, _)| *given == name).map(|(_, value)| value.to_string_lossy());
        let all = if self.is_given(name) { given.collect::<Vec<_>>().join(",") } else { self.text(name) };
        go::parse_list(&all)
    }

    /// Returns the arguments as strings. Fails if one is not UTF-8, or with the message `wrong` if there are not
    /// exactly `N`.
    pub fn texts<const N: usize>(&self, wrong: &str) -> Result<[String; N]> {
        let texts = self.words.iter().map(|word| utf8(word)).collect::<Result<Vec<_>>>()?;
        texts.try_into().map_err(|_| Error::bad_arguments(wrong))
    }

    /// Returns the single argument as a path. Fails with the message `wrong` unless there is exactly one argument.
    pub fn only_file(&self, wrong: &str) -> Result<PathBuf> {
        match &self.words[..] {
            [word] => Ok(OsStr::from_bytes(word).into()),
            _ => Err(Error::bad_arguments(wrong)),
        }
    }

    /// Fails if both flags are on.
    pub fn exclusive(&self, one: &str, other: &str) -> Result<()> {
        if self.switch(one) && self.switch(other) {
            let text = format!("`--{one}` and `--{other}` cannot be set at the same time, choose one");
            return Err(Error::bad_arguments(text));
        }
        Ok(())
    }
}

pub fn utf8(word: &[u8]) -> Result<String> {
    let text = str::from_utf8(word).map_err(|_| Error::bad_arguments(format!("{} is not UTF-8", go::quote(word))))?;
    Ok(text.to_owned())
}

/// Finds the command whose name is `word`, or else the only command whose name begins with `word`.
fn named(commands: &'static [Command], word: &[u8]) -> Option<&'static Command> {
    let beginning: Vec<_> = commands.iter().filter(|command| command.name.as_bytes().starts_with(word)).collect();
    match beginning[..] {
        [only] if !word.is_empty() => Some(only),
        _ => beginning.into_iter().find(|command| command.name.len() == word.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{command, flag, group, number, switch, text};

    const GET: Command = command("get", "", "", |_| Ok(())).with(&[switch("prefix", ""), number("limit", "0", "")]);
    const RESTORE: Command = command("restore", "", "", |_| Ok(())).with(&[text("data-dir", "", "")]);
    static TOOL: Command = group("tool", "", &[GET, group("grant", "", &[]), group("snapshot", "", &[RESTORE])])
        .with(&[flag("endpoints", Kind::List, "a", ""), text("write-out", "simple", "").letter(b'w')]);

    fn parse(line: &str) -> Result<Args> {
        Args::parse(&TOOL, "tool", &line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn flags_may_stand_anywhere() {
        for line in ["--data-dir d snapshot restore f", "snap --data-dir=d rest f", "snapshot restore f --data-dir d"] {
            let args = parse(line).unwrap();
            assert_eq!((args.name(), args.text("data-dir")), ("tool snapshot restore".into(), "d".into()), "{line}");
            assert_eq!(args.words, ["f"]);
        }
        for line in ["-w json --prefix get k", "get -wjson k --prefix=1", "get -w=x -w=json --prefix k"] {
            let args = parse(line).unwrap();
            assert_eq!((args.text("write-out"), args.switch("prefix")), ("json".into(), true), "{line}");
            assert_eq!(args.words, ["k"]);
        }
        let args = parse("--endpoints=x, get - --endpoints y,z --limit -1 -- --prefix").unwrap();
        assert_eq!((args.list("endpoints").join(" "), args.number("limit")), ("x y z".into(), -1));
        assert_eq!((args.words, args.dashes), (vec!["-".into(), "--prefix".into()], Some(1)));
    }

    #[test]
    fn mistakes_are_named() {
        let error = |line| parse(line).unwrap_err().text;
        assert_eq!(error("g k"), r#"unknown command "g" for "tool""#);
        assert_eq!(error("snapshot save"), r#"unknown command "save" for "tool snapshot""#);
        assert_eq!(error("get --data-dir=d"), "unknown flag: --data-dir");
        assert_eq!(error("get -x"), "unknown shorthand flag: 'x' in -x");
        assert_eq!(error("get --limit"), "flag needs an argument: --limit");
        assert!(error("get --limit=many").starts_with(r#"invalid argument "many" for "--limit" flag"#));
    }

    #[test]
    fn a_variable_stands_for_a_flag_but_not_beside_it() {
        let variables = || [("T_ENDPOINTS".into(), "v".into()), ("T_WRITE_OUT".into(), "".into())].into_iter();
        let mut args = parse("get k -w json").unwrap();
        args.read_variables("T_", variables()).unwrap();
        assert_eq!((args.list("endpoints"), args.text("write-out")), (vec!["v".into()], "json".into()));
        let error = parse("get --endpoints=f").unwrap().read_variables("T_", variables()).unwrap_err();
        assert_eq!(error.text, "conflicting environment variable T_ENDPOINTS and flag --endpoints");
    }

    #[test]
    fn no_line_of_these_words_panics() {
        let words = ["get", "snapshot", "restore", "", "-", "--", "-w", "-w=", "--=", "--limit", "-é", "--prefix="];
        for number in 0..words.len().pow(4) {
            let line = [1, 12, 144, 1728].map(|step| OsString::from(words[number / step % words.len()]));
            if let Ok(args) = Args::parse(&TOOL, "tool", &line) {
                assert!(args.path.len() - 1 + args.words.len() <= line.len(), "{line:?}");
            }
        }
    }
}
