//! Logs an error that ends the process. The fields `msg` and `error` keep etcd's wording, because programs match on
//! them. detcd's own explanation goes into the field `advice`.
use std::io;

use detcd_node::{config::parse_url, error::Failure};
use tracing::error;

/// Errors with this target have the level `fatal`.
pub const TARGET: &str = "fatal";
/// The prefix of the error message for an option that is set by both an environment variable and a flag. The variable's
/// name follows the prefix.
pub const CONFLICT: &str = "the environment variable ";

pub fn of_flags(text: &str) {
    match text.strip_prefix(CONFLICT).and_then(|rest| rest.split(' ').next()) {
        Some(variable) => error!(
            target: TARGET, { "environment-variable" = variable, advice = text },
            "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))"
        ),
        None => of("failed to verify flags", text),
    }
}

/// Logs a fatal error. `text` has the form `problem; what to do`, and is split at the first semicolon into the fields
/// `error` and `advice`.
pub fn of(message: &str, text: &str) {
    let (error, advice) = text.split_once("; ").unzip();
    error!(target: TARGET, error = error.unwrap_or(text), advice, "{message}");
}

pub fn of_failure(failure: &Failure) {
    // etcd logs these startup errors with the message "discovery failed", although they have nothing to do with
    // discovery.
    let (message, error) = match failure {
        Failure::Listen { url, error, .. } => ("discovery failed", listen_error(url, error)),
        Failure::AlreadyBootstrapped { member, .. } => {
            ("discovery failed", format!("member {member} has already been bootstrapped"))
        }
        Failure::Join { reason, .. } => {
            ("discovery failed", format!("cannot fetch cluster info from peer urls: {reason}"))
        }
        Failure::Removed { .. } => ("server error", "the member has been permanently removed from the cluster".into()),
        _ => return of("server error", &failure.to_string()),
    };
    error!(target: TARGET, error, advice = %failure, "{message}");
}

fn listen_error(url: &str, error: &io::Error) -> String {
    let reason = error.to_string().to_lowercase();
    let reason = reason.split(" (os error").next().unwrap_or_default();
    match url.split_once("://") {
        Some(("unix" | "unixs", path)) => format!("listen unix {path}: bind: {reason}"),
        _ => format!(
            "listen tcp {}: bind: {reason}",
            parse_url(url.trim_start_matches("http+")).map_or(url, |(address, _)| address)
        ),
    }
}
