//! `--flight-recorder`: writes a recording when the member stops because of a fault, on SIGUSR1, and on request.
//!
//! A separate thread waits for the signal and for requests, so that a recording can be written even if the member
//! hangs.
//!
//! This module may use `host`.
#[cfg(debug_assertions)]
mod injected_bug;

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    panic,
    path::{Path, PathBuf},
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, SystemTime},
};

use detcd_core::{
    flight::{Bounds, Cause, Excerpt},
    image::Mask,
    limits::SEGMENT_BYTES,
    replica::Replica,
};
use detcd_node::{
    driver::{Step, flight_recorder::FlightRecorder},
    runtime::host::Clock,
};
use detcd_os::files;
use parking_lot::Mutex;

use crate::host;

/// The minimum size of the flight recorder's in-memory buffer (the tape). A smaller buffer would be costly, because the
/// replica is cloned with all its watches and leases whenever half of the buffer has been filled.
pub const BYTES_MIN: u64 = 16 << 20;
const THREAD: &str = "recorder";
/// The longest period that the recorder's in-memory buffer (the tape) covers. It holds the last two and a half to five
/// minutes, or less if it reaches its size limit first.
const TIME: Duration = Duration::from_secs(300);
/// The time between two checks for a signal or a request.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Creating a file with this name in the recordings directory requests a recording.
const REQUEST: &str = "request";
const EXTENSION: &str = "recording";
/// How many of the newest recordings of each kind are kept. The very first recording is kept too, because it shows how
/// a crash loop began.
const NEWEST_KEPT: usize = 2;

static HAS_SIGNAL: AtomicBool = AtomicBool::new(false);

#[derive(Debug)]
pub struct FlightOptions {
    pub dir: PathBuf,
    pub bytes: usize,
    pub has_values: bool,
}

#[derive(Clone)]
pub struct Recordings {
    recorder: FlightRecorder,
    dir: PathBuf,
    has_values: bool,
    /// This lock is held while a recording is written.
    writing: Arc<Mutex<()>>,
}

impl Recordings {
    /// Starts the recorder. Call this on the thread that runs the node.
    pub fn start(options: &FlightOptions, clock: Arc<dyn Clock>) -> Result<Recordings, String> {
        let FlightOptions { dir, bytes, has_values } = options;
        let mask = (!has_values).then(|| Mask(host::secret()));
        let recorder = FlightRecorder::new(Bounds { bytes: *bytes, time: TIME }, mask, clock);
        let recordings = Recordings { recorder, dir: dir.clone(), has_values: *has_values, writing: Arc::default() };
        recordings.clone().write_at_panic();
        listen_for_signal();
        let waiting = recordings.clone();
        let started = thread::Builder::new().name(THREAD.into()).spawn(move || waiting.answer_requests());
        started.map_err(|error| format!("cannot start the flight recorder: {error}; check the limit on threads"))?;
        Ok(recordings)
    }

    pub fn wrap(&self, replica: Replica) -> Box<dyn Step> {
        // Create the directory of recordings only now, after the node has created its data directory. Doing it earlier
        // could create a parent of the data directory, and the node syncs only those parents that it has created
        // itself.
        if let Err(error) = create_dir(&self.dir) {
            tracing::error!(dir = %self.dir.display(), %error, "cannot create the directory of --flight-recorder-dir");
        }
        let recorded = Box::new(self.recorder.wrap(replica));
        self.recorder.reserve();
        #[cfg(debug_assertions)]
        let recorded = injected_bug::wrap(recorded);
        recorded
    }

    /// Writes a recording, because the member has stopped with this error.
    pub fn write_failure(&self, error: String) {
        self.write("fault", |_| Cause::Failure(error));
    }

    fn write_at_panic(self) {
        let (print, driver, once) = (panic::take_hook(), thread::current().id(), Once::new());
        panic::set_hook(Box::new(move |info| {
            print(info);
            // Write no recording if the recorder's own thread has panicked, because that thread may hold the lock on
            // the files.
            if thread::current().name() == Some(THREAD) {
                return;
            }
            // A panic message may quote values of keys. So if recordings must not contain values, only the location of
            // the panic is recorded.
            let message = match self.has_values {
                true => info.payload_as_str().unwrap_or_default().to_owned(),
                false => info.location().map(ToString::to_string).unwrap_or_default(),
            };
            let is_driver = thread::current().id() == driver;
            let cause = |is_in_step| Cause::Panic { message, is_in_step: is_in_step && is_driver };
            // If a second thread panics, it waits here. Otherwise it would end the process before the recording is
            // completely written.
            once.call_once(|| self.write("fault", cause));
        }));
    }

    fn answer_requests(self) {
        loop {
            thread::sleep(LOOK_INTERVAL);
            let is_requested = fs::remove_file(self.dir.join(REQUEST)).is_ok();
            if HAS_SIGNAL.swap(false, Relaxed) || is_requested {
                self.write("request", |_| Cause::Request);
            }
        }
    }

    fn write(&self, kind: &str, cause: impl FnOnce(bool) -> Cause) {
        let Some(excerpt) = self.recorder.excerpt(cause) else {
            return tracing::warn!(
                "there is no flight recording, because the member has not started, or the recorder has failed"
            );
        };
        let _writing = self.writing.lock();
        let millis = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let path = self.dir.join(format!("{kind}-{millis:013}.{EXTENSION}"));
        let partial = self.dir.join("partial");
        match write_file(excerpt, &self.dir, &partial).and_then(|()| fs::rename(&partial, &path)) {
            Ok(()) => tracing::warn!(path = %path.display(), "wrote a flight recording"),
            Err(error) => {
                let _ = fs::remove_file(partial); // The partial file may not exist.
                tracing::error!(path = %path.display(), %error, "cannot write a flight recording");
            }
        }
        if let Err(error) = remove_old(&self.dir, kind) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot remove old flight recordings");
        }
    }
}

/// Ignores SIGUSR1 until a recorder starts. The default action would end a member that does not record, whereas etcd
/// survives this signal.
pub fn ignore_signal() {
    // SAFETY: no handler runs.
    unsafe { libc::signal(libc::SIGUSR1, libc::SIG_IGN) };
}

fn listen_for_signal() {
    extern "C" fn note(_: libc::c_int) {
        HAS_SIGNAL.store(true, Relaxed);
    }
    // SAFETY: the handler only stores to an atomic.
    unsafe { libc::signal(libc::SIGUSR1, note as *const () as libc::sighandler_t) };
}

fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Fails if the disk has too little room for a recording. It may be the member's own disk, and the member raises an
/// alarm unless there is room for a snapshot and a WAL segment.
fn check_room(dir: &Path, bytes: u64) -> io::Result<()> {
    let (free, needed) = (files::free_bytes(dir)?, 2 * (bytes + SEGMENT_BYTES));
    let error = || {
        io::Error::other(format!(
            "{free} bytes are free, and {needed} are needed; free some, or set --flight-recorder-dir"
        ))
    };
    if free < needed { Err(error()) } else { Ok(()) }
}

fn write_file(excerpt: Excerpt, dir: &Path, path: &Path) -> io::Result<()> {
    create_dir(dir)?;
    check_room(dir, excerpt.bytes())?;
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let (mut offset, mut result) = (0, Ok(()));
    excerpt.write(&mut |bytes| {
        if result.is_ok() && !bytes.is_empty() {
            let len = bytes.len() as u64;
            result = file.write_all_at(bytes, offset).and_then(|()| files::write_behind(&file, offset, len));
            offset += len;
        }
    });
    result.and_then(|()| file.sync_all())
}

fn remove_old(dir: &Path, kind: &str) -> io::Result<()> {
    let is_of_kind = |name: &str| {
        let time = name.strip_prefix(kind).and_then(|rest| rest.strip_prefix('-')?.split_once('.'));
        time.is_some_and(|(time, extension)| time.parse::<u64>().is_ok() && extension == EXTENSION)
    };
    let names = fs::read_dir(dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<_> = names.filter(|name| is_of_kind(name)).collect();
    names.sort();
    names.iter().skip(1).rev().skip(NEWEST_KEPT).try_for_each(|name| fs::remove_file(dir.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_and_the_newest_recordings_of_a_kind_stay() {
        let dir = tempfile::tempdir().unwrap();
        let faults = (1..=5).map(|time| format!("fault-{time}.recording"));
        let others = ["fault-2.recording.gz", "fault-of-monday.recording", "request-2.recording"].map(String::from);
        let names: Vec<_> = faults.chain(others).collect();
        names.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        remove_old(dir.path(), "fault").unwrap();
        let removed: Vec<_> = names.iter().filter(|name| !dir.path().join(name).exists()).collect();
        assert_eq!(removed, ["fault-2.recording", "fault-3.recording"]);
    }
}
