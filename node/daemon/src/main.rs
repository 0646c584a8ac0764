//! `detcd`: runs one node as a process, as a replacement for etcd. The same binary also replaces `etcdctl` and
//! `etcdutl` (see `detcd_tools`).
//!
//! It turns flags into a [`Config`](detcd_node::config::Config), and files, sockets and clock into a
//! [`Host`](detcd_node::runtime::host::Host). One thread runs the node, and `threads` says what runs elsewhere. WAL
//! writes also have a thread of their own, and `memory` has another one.
mod check_move;
mod discovery;
mod flags;
pub mod flight;
mod former_workdir;
mod host;
mod jwt_key;
mod log;

use std::{
    future::Future,
    io::{self, Write},
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Command, ExitCode},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_node::{
    config::ETCD_VERSION,
    error::{ExitReason, Failure},
    runtime::abort::abort_with,
    storage,
};
use detcd_os::{memory, process_stats, profile, threads::SystemThreads, tls::Tls};
use tokio::signal::unix::{SignalKind, signal};

use self::{
    flags::{Flags, Request, usage},
    flight::Recordings,
    log::{LogOptions, fatal, limits},
};

/// The limit on open files to assume if it cannot be read. Every system allows this many.
const FILES_MAX_FALLBACK: u64 = 1_024;
/// The number of file descriptors that each connection thread's runtime keeps open.
const FILES_OF_THREAD: u64 = 4;
/// At most one connection thread is started per this many file descriptors of the open-file limit. This keeps the
/// threads' own descriptors to a small share of the limit.
const FILES_SERVED_BY_THREAD_MIN: u64 = 128;
const SIGNAL_TIME: Duration = Duration::from_millis(10);

fn main() -> ExitCode {
    flight::ignore_signal();
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    detcd_os::net::resolve_without_modules();
    let line: Vec<_> = std::env::args_os().collect();
    let command = line.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    if command == "gateway" {
        start_default_log();
    }
    if let Some(code) = detcd_tools::run(&line) {
        return code;
    }
    if command == "grpc-proxy" {
        return fail(
            &"there is no grpc-proxy; etcd's own works in front of detcd, and detcd gateway forwards connections",
        );
    }
    let only_checks = command == "check-move";
    let parse = || Flags::parse(line.iter().skip(1 + usize::from(only_checks)).cloned(), std::env::vars_os());
    let mut flags = match former_workdir::choose(parse) {
        Ok(Request::Run(flags)) => flags,
        Ok(Request::Help) => return print(&usage::text()),
        Ok(Request::Version) => return print(&version()),
        Err(error) if only_checks => return fail(&error),
        Err(error) => return fail_before_log(&error),
    };
    if only_checks {
        return check_move::run(*flags).unwrap_or_else(|error| fail(&error));
    }
    if let Err(error) = log::start(&flags.log) {
        return fail_before_log(&error);
    }
    abort_with(abort);
    if let Some(Err(error)) = flags.has_profiles.then(profile::sample_allocations) {
        tracing::warn!(%error, "profiles of the heap will be empty");
    }
    let tls = match Tls::load(&flags.tls) {
        Ok(tls) => tls,
        Err(error) => return fail_and_log(&error),
    };
    let files_max = share_files(&mut flags.connection_threads);
    let start = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().on_thread_start(memory::share_main_arena).build()?;
        Ok::<_, io::Error>((runtime, SystemThreads::start(flags.connection_threads)?))
    };
    let (runtime, threads) = match start() {
        Ok(started) => started,
        Err(error) => {
            let error = format!("cannot start the runtime: {error}; check the limits on threads and files");
            return fail_and_log(&error);
        }
    };
    let (reason, signal) = match runtime.block_on(run(*flags, tls, threads, files_max)) {
        Ok(ended) => ended,
        Err(error) => return fail_and_log(&error),
    };
    // Long reads may still run. Their clients are gone, so the process does not wait for them.
    runtime.shutdown_background();
    match reason {
        ExitReason::Failed(failure) => {
            fatal::of_failure(&failure);
            fail(&failure)
        }
        ExitReason::Stopped => exit_by(signal),
        ExitReason::Repair => fail_and_log(&start_again()),
    }
}

/// Raises the limit on open files, and returns how many files remain after the connection threads have opened theirs.
/// If the limit is low, it reduces `connection_threads`.
fn share_files(connection_threads: &mut usize) -> u64 {
    let files_max = process_stats::raise_files_max().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot raise the limit on open files");
        FILES_MAX_FALLBACK
    });
    let threads = (*connection_threads as u64).min(files_max / FILES_SERVED_BY_THREAD_MIN);
    if threads < *connection_threads as u64 {
        tracing::info!(threads, files_max, "fewer threads serve clients, because the limit on open files is low");
        *connection_threads = threads as usize;
    }
    files_max - threads * FILES_OF_THREAD
}

async fn run(mut flags: Flags, tls: Tls, threads: SystemThreads, files_max: u64) -> Result<(ExitReason, i32), String> {
    flags.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    tokio::spawn(limits::run());
    let (stopping, stopped) = tokio::sync::oneshot::channel();
    // Install the signal handlers now. From here on no stop signal is lost, even if this process is PID 1 in a
    // container.
    let mut signal = Box::pin(stop_signal());
    let is_stopping = Arc::new(AtomicBool::new(false));
    let host = host::real(tls, files_max, threads, is_stopping.clone(), &flags.config, flags.has_profiles);
    // Ignore a disk error here. The node will run into the same error and report it.
    let has_data = storage::exists(&flags.config, &*host.disk).await.unwrap_or(true);
    tokio::select! {
        biased;
        signal = &mut signal => return Ok((ExitReason::Stopped, signal)),
        found = discovery::find_members(&mut flags, &*host.net, has_data) => found?,
    }
    log::settings::log(&flags.config, has_data);
    let stop = async move {
        let signal = signal.await;
        is_stopping.store(true, Relaxed);
        let _ = stopping.send(signal); // The node may have ended by itself.
    };
    let recordings = flags.flight.map(|options| Recordings::start(&options, host.clock.clone())).transpose()?;
    let wrap = |replica| match &recordings {
        Some(recordings) => recordings.wrap(replica),
        None => Box::new(replica),
    };
    let reason = detcd_node::run_with(flags.config, host, Box::pin(stop), Box::new(wrap)).await;
    if let (Some(recordings), ExitReason::Failed(failure)) = (recordings, &reason) {
        recordings.write_failure(failure.to_string());
    }
    let signal = match &reason {
        ExitReason::Stopped => stopped.await.unwrap_or(libc::SIGTERM),
        ExitReason::Repair => {
            // The process is about to restart itself, and a stop signal that is caught now would be lost. So restore
            // the default action for later signals, and wait a moment for a signal that was already caught.
            [libc::SIGTERM, libc::SIGINT].into_iter().for_each(restore_default);
            match tokio::time::timeout(SIGNAL_TIME, stopped).await {
                Ok(Ok(signal)) => return Ok((ExitReason::Stopped, signal)),
                _ => libc::SIGTERM,
            }
        }
        // The signal is not used after a failure, so this value is only a placeholder.
        ExitReason::Failed(_) => libc::SIGTERM,
    };
    Ok((reason, signal))
}

/// Replaces this process by a new one with the same id and arguments (see `execve(2)`). Returns only if that fails.
fn start_again() -> String {
    // If an upgrade has replaced the executable file, the running program can be reached only through `/proc/self/exe`.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut line = std::env::args_os();
    memory::restore_huge_pages();
    let error = Command::new(&program).arg0(line.next().unwrap_or_default()).args(line).exec();
    format!("cannot start {} again: {error}; start this member by hand, then its repair begins", program.display())
}

/// Waits for SIGTERM or SIGINT, and returns the signal's number.
fn stop_signal() -> impl Future<Output = i32> {
    let listen = |kind: SignalKind| signal(kind).expect("the runtime drives signals");
    let (mut term, mut int) = (listen(SignalKind::terminate()), listen(SignalKind::interrupt()));
    async move {
        tokio::select! {
            biased;
            _ = term.recv() => libc::SIGTERM,
            _ = int.recv() => libc::SIGINT,
        }
    }
}

fn start_default_log() {
    log::start(&LogOptions::default()).expect("standard error is open");
}

/// Reports an error in the flags. It uses the default log settings, because the error may be in the logging flags
/// themselves.
fn fail_before_log(error: &str) -> ExitCode {
    start_default_log();
    fatal::of_flags(error);
    fail(&error)
}

fn fail_and_log(error: &str) -> ExitCode {
    fatal::of("failed to start", error);
    fail(&error)
}

/// Ends the process from any thread. It writes no flight recording, because that would need the store's values.
fn abort(failure: Failure) -> ! {
    fatal::of_failure(&failure);
    fail(&failure);
    // SAFETY: the call only ends the process. Unlike `exit`, it runs no handlers beside the other threads.
    unsafe { libc::_exit(1) }
}

/// Prints an error as one line and returns the exit code.
fn fail(error: &dyn std::fmt::Display) -> ExitCode {
    let line = error.to_string().replace('\n', " ");
    // If standard error cannot be written, only the exit code reports the failure.
    let _ = writeln!(io::stderr(), "detcd: {line}");
    ExitCode::FAILURE
}

fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Terminates the process by re-raising the signal that stopped the member, so that the parent sees the cause. etcd's
/// `HandleInterrupts` does the same. PID 1 of a container cannot be killed this way (see `pid_namespaces(7)`), so it
/// exits with success instead.
fn exit_by(signal: i32) -> ExitCode {
    if std::process::id() == 1 {
        return ExitCode::SUCCESS;
    }
    let status = std::process::ExitStatus::from_raw(signal);
    debug_assert_eq!(status.signal(), Some(signal));
    // Do not raise the signal in an instrumented build (see bench/pgo), which writes its profile only if `main`
    // returns.
    if std::env::var_os("LLVM_PROFILE_FILE").is_none() {
        restore_default(signal);
        // SAFETY: the call is defined for every signal number.
        unsafe { libc::raise(signal) };
    }
    ExitCode::from(u8::try_from(128 + signal).unwrap_or(u8::MAX))
}

fn restore_default(signal: i32) {
    // SAFETY: the call is defined for every signal number.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
}

/// Returns the output of `--version`. Tools parse the first line. The other three lines are included because etcd
/// prints them.
fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: detcd-{}\nGo Version: none, this is Rust\nGo OS/Arch: {}/{}\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH
    )
}
