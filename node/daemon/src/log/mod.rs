//! Writes log lines: JSON objects with etcd's fields, or text for a console.
//!
//! This module uses no other part of this crate.
pub mod events;
pub mod fatal;
mod file;
pub mod limits;
pub mod settings;

use std::{
    fmt::{self, Write as _},
    io::{self, Write},
    path::PathBuf,
    sync::Mutex,
    time::SystemTime,
};

use jiff::civil::{DateTime, datetime};
use serde_json::{Map, Value};
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    filter::{LevelFilter, filter_fn},
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    layer::SubscriberExt,
    registry::LookupSpan,
    util::SubscriberInitExt,
};

use self::file::LogFile;
pub use self::file::Rotation;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    pub level: Level,
    pub json: bool,
    pub outputs: Vec<Output>,
    /// The rotation of the log file. With `None` the file grows without a limit.
    pub rotation: Option<Rotation>,
}

/// A destination for log lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    Stderr,
    Stdout,
    File(PathBuf),
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions { level: Level::INFO, json: true, outputs: vec![Output::Stderr], rotation: None }
    }
}

/// Opens the outputs and installs the global logger. Fails if a log file cannot be opened.
pub fn start(options: &LogOptions) -> Result<(), String> {
    let open = |output: &Output| -> Result<Box<dyn Write + Send>, String> {
        Ok(match output {
            Output::Stderr => Box::new(io::stderr()),
            Output::Stdout => Box::new(io::stdout()),
            Output::File(path) => {
                let file = LogFile::open(path.clone(), options.rotation);
                Box::new(file.map_err(|error| format!("--log-outputs: cannot open {}: {error}", path.display()))?)
            }
        })
    };
    let outputs = Outputs(options.outputs.iter().map(open).collect::<Result<_, _>>()?);
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::from_level(options.level))
        .with_ansi(false)
        // Turn off the logger's own error messages. They would be printed to standard error, and that panics if
        // standard error cannot be written.
        .log_internal_errors(false)
        .event_format(LineFormat { json: options.json })
        .with_writer(Mutex::new(outputs))
        .finish()
        // At the level `debug`, the libraries would log each frame of HTTP/2, and so hide the requests.
        .with(filter_fn(|line| {
            *line.level() <= Level::INFO || line.module_path().is_some_and(|path| path.starts_with("detcd"))
        }))
        .init();
    Ok(())
}

struct Outputs(Vec<Box<dyn Write + Send>>);

impl Write for Outputs {
    /// Writes a line to all outputs. An output that fails, such as a file on a full disk, does not affect the others.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for output in &mut self.0 {
            let _ = output.write_all(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct LineFormat {
    json: bool,
}

impl<S, N> FormatEvent<S, N> for LineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = match *metadata.level() {
            Level::ERROR if metadata.target() == fatal::TARGET => "fatal",
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            Level::DEBUG | Level::TRACE => "debug",
        };
        let message = fields.0.remove("message").unwrap_or_default();
        let message = message.as_str().unwrap_or_default();
        let ts = timestamp();
        let caller = format!("{}:{}", metadata.file().unwrap_or("?"), metadata.line().unwrap_or(0));
        if self.json {
            // Keep etcd's order of fields, because tools that match etcd's log lines expect them to begin with
            // `{"level":`.
            let [caller, message] = [&caller, message].map(Value::from);
            write!(out, r#"{{"level":"{level}","ts":"{ts}","caller":{caller},"msg":{message}"#)?;
            fields.0.iter().try_for_each(|(key, value)| write!(out, r#","{key}":{value}"#))?;
            return writeln!(out, "}}");
        }
        write!(out, "{ts}\t{}\t{message}", level.to_uppercase())?;
        for (key, value) in &fields.0 {
            match value.as_str() {
                Some(text) => write!(out, "\t{key}={text}")?,
                None => write!(out, "\t{key}={value}")?,
            }
        }
        writeln!(out)
    }
}

#[derive(Default)]
struct Fields(Map<String, Value>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = String::new();
        let _ = write!(text, "{value:?}"); // Writing to a `String` cannot fail.
        // Log a field named `*-urls` as a JSON array, as etcd does.
        let list = field.name().ends_with("-urls").then(|| serde_json::from_str(&text).ok()).flatten();
        self.0.insert(field.name().to_owned(), list.unwrap_or_else(|| text.into()));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

/// Returns the current time in UTC with microseconds, such as `2026-11-23T04:05:06.000007Z`.
fn timestamp() -> String {
    format!("{:.6}Z", utc(SystemTime::now()))
}

/// Returns the date and the time of day in UTC. A time before 1970 counts as the start of that year.
fn utc(time: SystemTime) -> DateTime {
    datetime(1970, 1, 1, 0, 0, 0, 0).saturating_add(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::utc;

    #[test]
    fn a_time_is_shown_in_utc_and_cut_to_microseconds() {
        let text = |days: u64, nanos| format!("{:.6}", utc(UNIX_EPOCH + Duration::new(days * 86_400, nanos)));
        assert_eq!(text(0, 0), "1970-01-01T00:00:00.000000");
        assert_eq!(text(11_016, 7_000), "2000-02-29T00:00:00.000007");
        assert_eq!(text(11_017, 999_999_999), "2000-03-01T00:00:00.999999");
        assert_eq!(text(20_780, 0), "2026-11-23T00:00:00.000000");
    }
}
