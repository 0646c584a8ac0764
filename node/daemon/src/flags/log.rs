//! The flags about logging.
use percent_encoding::percent_decode_str;
use tracing::Level;

use super::{Result, values::Values};
use crate::log::{LogOptions, Output, Rotation};

impl Values {
    pub fn log(&self) -> Result<LogOptions> {
        let text = self.text("log-level");
        let level = match text.to_lowercase().as_str() {
            "debug" => Level::DEBUG,
            "info" | "" => Level::INFO,
            "warn" | "warning" => Level::WARN,
            "error" | "dpanic" | "panic" | "fatal" => Level::ERROR,
            _ => {
                return Err(format!(
                    "{}={text:?} is none of debug, info, warn, error, panic, fatal",
                    self.shown("log-level")
                ));
            }
        };
        let json = match self.text("log-format").as_str() {
            "json" | "" => true,
            "console" => false,
            other => return Err(format!("{}={other:?} is neither json nor console", self.shown("log-format"))),
        };
        if self.text("logger") != "zap" {
            return Err(format!("{}={:?}: etcd accepts only zap", self.shown("logger"), self.text("logger")));
        }
        let mut outputs = Vec::new();
        for text in self.text("log-outputs").split(',').map(str::trim) {
            let wrong = || {
                format!(
                    "{}: {text:?} is neither a path nor a URL such as file:///var/log/etcd.log",
                    self.shown("log-outputs")
                )
            };
            let output = output(text).ok_or_else(wrong)?;
            if !outputs.contains(&output) {
                outputs.push(output);
            }
        }
        Ok(LogOptions { level, json, rotation: self.rotation(&outputs)?, outputs })
    }

    fn rotation(&self, outputs: &[Output]) -> Result<Option<Rotation>> {
        if !self.switch("enable-log-rotation")? {
            return Ok(None);
        }
        let files = outputs.iter().filter(|output| matches!(output, Output::File(_))).count();
        // Rotation needs exactly one log file. As in etcd, it is also accepted without any file if the outputs are
        // stdout and stderr.
        if files > 1 || files == 0 && outputs.len() == 1 {
            return Err(format!("{} needs one file in --log-outputs", self.shown("enable-log-rotation")));
        }
        let text = self.text("log-rotation-config-json");
        let shown = self.shown("log-rotation-config-json");
        Rotation::parse(&text).map(Some).map_err(|error| format!("{shown}={text:?} is not valid: {error}"))
    }
}

fn output(text: &str) -> Option<Output> {
    match text {
        // For a process that systemd starts, standard error is the journal.
        "default" | "stderr" | "systemd/journal" => Some(Output::Stderr),
        "stdout" => Some(Output::Stdout),
        "" => None,
        _ => match text.split_once(":/").filter(|(scheme, _)| scheme.chars().all(char::is_alphanumeric)) {
            None => Some(Output::File(text.into())),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("file") => {
                let path = match rest.strip_prefix('/') {
                    Some(with_host) => with_host.trim_start_matches("localhost").strip_prefix('/')?,
                    None => rest,
                };
                Some(Output::File(format!("/{}", percent_decode_str(path).decode_utf8().ok()?).into()))
            }
            Some(_) => None,
        },
    }
}
