//! Runs the child process that the user passes to `watch`, `lock` or `elect`.
use std::{
    ffi::{CStr, OsStr},
    io,
    os::unix::{ffi::OsStrExt, process::ExitStatusExt},
    process::{Command, Stdio},
};

use bytes::Bytes;
use detcd_os::memory;

use crate::{
    error::{Error, Result, describe},
    go,
};

/// Runs a command and waits for it. `words` must not be empty. An error carries the command's exit code.
pub async fn run(words: &[Bytes], variables: &[(&str, Bytes)]) -> Result<()> {
    let mut command = Command::new(OsStr::from_bytes(&words[0]));
    command.args(words[1..].iter().map(|word| OsStr::from_bytes(word))).stdin(Stdio::null());
    command.envs(variables.iter().map(|(name, value)| (name, OsStr::from_bytes(value))));
    memory::restore_huge_pages();
    // Wait on another thread, so that this one keeps renewing leases and answering pings.
    let status = tokio::task::spawn_blocking(move || command.status()).await.expect("waiting does not panic");
    let status = status.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound if !words[0].contains(&b'/') => {
            Error::failed(format!("exec: {}: executable file not found in $PATH", go::quote(&words[0])))
        }
        _ => Error::failed(format!("fork/exec {}: {}", String::from_utf8_lossy(&words[0]), describe(&error))),
    })?;
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(Error::new(code as u8, format!("exit status {code}"))),
        (None, signal) => {
            // SAFETY: `strsignal` returns a string for any signal number, and no other thread calls it.
            let name = unsafe { CStr::from_ptr(libc::strsignal(signal.unwrap_or_default())) };
            Err(Error::new(u8::MAX, format!("signal: {}", name.to_string_lossy().to_lowercase())))
        }
    }
}
