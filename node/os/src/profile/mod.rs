//! CPU and heap profiles of this process, for `go tool pprof`.
//!
//! This module uses no other part of this crate.
mod format;
mod heap;
mod signal;

use std::{io, path::Path, time::Duration};

use detcd_node::runtime::host::Profile;
use tokio::task::spawn_blocking;

pub use self::heap::sample_allocations;
use self::{
    format::{Frame, Writer},
    signal::unsampled,
};

/// The number of samples per second of CPU time, as in Go.
const FREQUENCY: i32 = 100;
/// No sample is taken while these shared libraries run, because they may hold a lock that the signal handler needs to
/// walk the stack, for example while a module is loaded. Of these libraries, a static binary loads only the vDSO. In
/// static and dynamic binaries alike, [`unsampled`] protects the code that walks stacks.
const UNSAMPLED_LIBRARIES: [&str; 4] = ["libc", "libgcc", "pthread", "vdso"];
/// The directory for temporary files if the usual one is not writable. A container can write here even if its file
/// system is read-only.
const SPARE_TEMP_DIR: &str = "/dev/shm";

pub async fn take(kind: Profile) -> io::Result<Vec<u8>> {
    spawn_blocking(find_temp_dir).await??;
    let profile = match kind {
        Profile::Cpu(time) => of_cpu(time).await,
        Profile::Heap => spawn_blocking(|| unsampled(heap::profile)).await?,
    };
    // Clear the symbol cache, which may take more memory than the store's data.
    spawn_blocking(backtrace::clear_symbol_cache).await?;
    profile
}

/// Makes sure that temporary files can be created, falling back to [`SPARE_TEMP_DIR`]. Both CPU and heap profiles need
/// such a file. This is checked in advance, because the `pprof` crate never retries after it has failed to create one.
fn find_temp_dir() -> io::Result<()> {
    let Err(error) = tempfile::NamedTempFile::new() else { return Ok(()) };
    let spare = Path::new(SPARE_TEMP_DIR);
    if tempfile::NamedTempFile::new_in(spare).is_err() {
        let advice = "set TMPDIR to a directory that this member can write to";
        return Err(io::Error::other(format!("cannot make a temporary file: {error}; {advice}")));
    }
    // This fails only if a concurrent request has just set the same directory.
    let _ = tempfile::env::override_temp_dir(spare);
    Ok(())
}

/// Takes a CPU profile. Only one can be taken at a time.
async fn of_cpu(time: Duration) -> io::Result<Vec<u8>> {
    let start = || pprof::ProfilerGuardBuilder::default().frequency(FREQUENCY).blocklist(&UNSAMPLED_LIBRARIES).build();
    let profiler = spawn_blocking(move || unsampled(start)).await?.map_err(|error| match error {
        pprof::Error::Running => io::Error::other("another one is under way; wait until it has ended"),
        error => io::Error::other(error),
    })?;
    tokio::time::sleep(time).await;
    let finish = move || {
        let report = profiler.report().build().map_err(io::Error::other)?;
        let mut writer = Writer::new([("samples", "count"), ("cpu", "nanoseconds")], time);
        for (stack, count) in &report.data {
            let frames = stack.frames.iter().flatten().map(|symbol| Frame {
                function: symbol.name(),
                file: symbol.filename().into_owned(),
                line: symbol.lineno(),
            });
            let count = *count as i64;
            writer.add(frames, [count, count * i64::from(1_000_000_000 / FREQUENCY)]);
        }
        Ok(writer.finish())
    };
    spawn_blocking(|| unsampled(finish)).await?
}
