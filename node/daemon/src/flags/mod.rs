//! Turns etcd's flags, environment variables and configuration file into the configuration of a node.
//!
//! The rules are those of etcd's `server/etcdmain/config.go` and `pkg/flags/flag.go`:
//! - `--name value`, `--name=value` and `-name value` mean the same. The variable `ETCD_NAME` stands for the flag
//!   `--name`, and it is an error to give both.
//! - An unknown `ETCD_` variable causes only a warning, because Kubernetes sets such variables.
//! - If there is a configuration file, it replaces all flags and variables.
//!
//! This module may use `flight`, `jwt_key` and `log`.
mod auth;
pub mod bootstrap;
mod default_host;
mod features;
mod file;
mod log;
mod settings;
mod tls;
mod unsupported;
pub mod usage;
mod values;
mod yaml;

use std::ffi::OsString;

use detcd_node::config::Config;
use detcd_os::tls::TlsFlags;

use self::{
    bootstrap::Bootstrap,
    usage::{Flag, Kind},
    values::{Setting, Values, advice_for_unknown, canonical, find, is_switch},
};
use crate::{
    flight::FlightOptions,
    log::{LogOptions, fatal::CONFLICT},
};

#[derive(Debug)]
pub struct Flags {
    pub config: Config,
    pub bootstrap: Bootstrap,
    pub tls: TlsFlags,
    pub log: LogOptions,
    /// The number of threads that serve client connections. With 0, the node's own thread serves them.
    pub connection_threads: usize,
    /// The options of the flight recorder, or `None` if nothing is recorded.
    pub flight: Option<FlightOptions>,
    /// Whether clients may request CPU and heap profiles.
    pub has_profiles: bool,
    /// Warnings to log once logging is set up.
    pub warnings: Vec<String>,
}

/// The action that the command line asks for.
#[derive(Debug)]
pub enum Request {
    Run(Box<Flags>),
    Help,
    Version,
}

type Result<T> = std::result::Result<T, String>;

impl Flags {
    pub fn parse(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Request> {
        let (mut settings, mut last) = (Vec::new(), None::<String>);
        let mut args = args.into_iter().map(utf8);
        while let Some(arg) = args.next() {
            let arg = arg?;
            if arg == "--" {
                // `--` ends the flags, and nothing may follow it.
                args.next().map_or(Ok(()), |next| Err(not_a_flag(&next?, None)))?;
                break;
            }
            let Some(name) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')).filter(|name| !name.is_empty())
            else {
                return Err(not_a_flag(&arg, last.as_deref()));
            };
            last = Some(name.to_owned());
            match name {
                "help" | "h" => return Ok(Request::Help),
                "version" | "version=true" => return Ok(Request::Version),
                _ => settings.push(flag(name, &mut args)?),
            }
        }
        let variables = env.into_iter().filter_map(|(key, value)| variable(utf8(key).ok()?, utf8(value).ok()?));
        let values = collect(settings, variables.collect())?;
        values.into_flags().map(|flags| Request::Run(Box::new(flags)))
    }
}

/// Parses the flag `arg`, whose value may be the next argument.
fn flag(arg: &str, rest: &mut dyn Iterator<Item = Result<String>>) -> Result<Setting> {
    let (name, inline) = match arg.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (arg, None),
    };
    let is_switch =
        is_switch(canonical(name)).ok_or_else(|| format!("unknown flag --{name}; {}", advice_for_unknown(name)))?;
    let value = match inline {
        Some(value) => value,
        None if is_switch => "true".to_owned(),
        None => rest.next().ok_or_else(|| match find(canonical(name)) {
            Some(flag) => format!("--{name} needs a value: {}", flag.help),
            None => format!("--{name} needs a value"),
        })??,
    };
    Ok(Setting { name: name.to_owned(), value, shown: format!("--{name}") })
}

/// Converts an environment variable to a setting. Returns `None` if the value is empty or the name does not begin with
/// `ETCD_`.
fn variable(key: String, value: String) -> Option<Setting> {
    let own = key.strip_prefix("ETCD_")?;
    // etcd recognises only variables whose names are in upper case.
    let is_spelt_so = own.chars().all(|char| char.is_ascii_uppercase() || char.is_ascii_digit() || char == '_');
    let name = if is_spelt_so { own.to_lowercase().replace('_', "-") } else { key.clone() };
    (!value.is_empty()).then_some(Setting { name, value, shown: key })
}

/// Combines the flags and the environment variables. If one of them names a configuration file, only the settings in
/// that file are used.
fn collect(flags: Vec<Setting>, variables: Vec<Setting>) -> Result<Values> {
    let all = || flags.iter().chain(&variables);
    let is_file = |setting: &&Setting| setting.name == "config-file" && !setting.value.is_empty();
    let mut values = Values::default();
    if let Some(file) = all().find(is_file) {
        values.is_file = true;
        for ignored in all().filter(|setting| is_switch(canonical(&setting.name)).is_some() && !is_file(setting)) {
            let (ignored, file) = (&ignored.shown, &file.shown);
            values.warnings.push(format!("{ignored} is ignored, because {file} replaces all flags and variables"));
        }
        for setting in file::read(&file.value, &file.shown, &mut values.warnings)? {
            values.set(setting);
        }
        return Ok(values);
    }
    for variable in &variables {
        if let Some(flag) = flags.iter().find(|flag| canonical(&flag.name) == canonical(&variable.name)) {
            let (variable, flag) = (&variable.shown, &flag.shown);
            return Err(format!("{CONFLICT}{variable} conflicts with the flag {flag}; unset one of them"));
        }
    }
    for setting in flags.into_iter().chain(variables) {
        match is_switch(canonical(&setting.name)) {
            Some(_) => values.set(setting),
            None => {
                let Setting { shown, value, .. } = setting;
                values.warnings.push(format!("unrecognized environment variable {shown}={value}"));
            }
        }
    }
    Ok(values)
}

/// Returns the error for an argument that is not a flag. `last` is the flag before it. If that is a boolean flag, the
/// argument may have been meant as its value.
fn not_a_flag(arg: &str, last: Option<&str>) -> String {
    match last.and_then(|last| find(canonical(last))) {
        Some(Flag { name, kind: Kind::Switch, .. }) if ["true", "false"].contains(&arg) => {
            format!("{arg:?} is not the value of --{name}; write --{name}={arg}")
        }
        None => format!("{arg:?} is not a flag; see --help for the list of flags, and detcd ctl --help for the client"),
        _ => format!("{arg:?} is not a flag; see --help for the list of flags"),
    }
}

fn utf8(text: OsString) -> Result<String> {
    text.into_string().map_err(|text| format!("{text:?} is not valid UTF-8, as flags and their values must be"))
}

#[cfg(test)]
mod tests;
