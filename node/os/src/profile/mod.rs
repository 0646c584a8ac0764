//! CPU and heap profiles of this process, for `go tool pprof`.
//!
//! This module uses no other part of this crate.
mod format;
mod heap;

use std::{io, time::Duration};

use detcd_node::runtime::host::Profile;
use tokio::task::spawn_blocking;

use self::format::{Frame, Writer};
pub use self::heap::sample_allocations;

/// The number of samples per second of CPU time, as in Go.
const FREQUENCY: i32 = 100;
/// Libraries that are not sampled, because the signal may arrive while they hold a lock that walking the stack needs.
const UNSAMPLED: [&str; 4] = ["libc", "libgcc", "pthread", "vdso"];

pub async fn take(kind: Profile) -> io::Result<Vec<u8>> {
    let profile = match kind {
        Profile::Cpu(time) => of_cpu(time).await,
        Profile::Heap => spawn_blocking(heap::profile).await?,
    };
    // Free the symbols, which may take more memory than the data.
    spawn_blocking(backtrace::clear_symbol_cache).await?;
    profile
}

/// Takes a CPU profile. Only one can be taken at a time.
async fn of_cpu(time: Duration) -> io::Result<Vec<u8>> {
    let start = || pprof::ProfilerGuardBuilder::default().frequency(FREQUENCY).blocklist(&UNSAMPLED).build();
    let profiler = spawn_blocking(start)
        .await?
        .map_err(|error| io::Error::other(format!("{error}; another one may be under way")))?;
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
    spawn_blocking(finish).await?
}
