//! `--flight-recorder`: writes a recording when the member stops by a fault, on SIGUSR1, and on request.
//!
//! A thread of its own waits for the signal and for requests, so that a member that hangs gives a recording, too.
#[cfg(debug_assertions)]
mod injected_bug;

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    panic,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, SystemTime},
};

use detcd_core::{
    flight::{Bounds, Cause, Excerpt},
    image::Mask,
    replica::Replica,
};
use detcd_node::{driver::Step, flight::FlightRecorder, host::Clock};
use parking_lot::Mutex;

use crate::host;

/// The tape has the last two and a half to five minutes, unless these have too many bytes.
pub const TIME: Duration = Duration::from_secs(300);
/// The time between two looks for a signal or a request.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// A file of this name in the directory is a request.
const REQUEST: &str = "request";
const EXTENSION: &str = "recording";
/// Of each kind of recording the oldest one stays, too. In a loop of crashes that shows how it began.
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
    /// Held while one is written.
    writing: Arc<Mutex<()>>,
}

impl Recordings {
    /// To be called on the thread that runs the node.
    pub fn start(options: &FlightOptions, clock: Arc<dyn Clock>) -> Result<Recordings, String> {
        let FlightOptions { dir, bytes, has_values } = options;
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| {
            format!("cannot create {}: {error}; name another directory with --flight-recorder-dir", dir.display())
        })?;
        let mask = (!has_values).then(|| Mask(host::secret()));
        let recorder = FlightRecorder::new(Bounds { bytes: *bytes, time: TIME }, mask, clock);
        let recordings = Recordings { recorder, dir: dir.clone(), writing: Arc::default() };
        recordings.clone().write_at_panic();
        listen_for_signal();
        let waiting = recordings.clone();
        let started = thread::Builder::new().name("recorder".into()).spawn(move || waiting.answer_requests());
        started.map_err(|error| format!("cannot start the flight recorder: {error}; check the limit on threads"))?;
        Ok(recordings)
    }

    pub fn wrap(&self, replica: Replica) -> Box<dyn Step> {
        let recorded = Box::new(self.recorder.wrap(replica));
        #[cfg(debug_assertions)]
        let recorded = injected_bug::wrap(recorded);
        recorded
    }

    /// The member has stopped with this error.
    pub fn write_failure(&self, error: String) {
        self.write("fault", |_| Cause::Failure(error));
    }

    fn write_at_panic(self) {
        let (print, driver) = (panic::take_hook(), thread::current().id());
        let has_panicked = AtomicBool::new(false);
        panic::set_hook(Box::new(move |info| {
            print(info);
            // The recorder's own thread may hold the lock on the files.
            if thread::current().name() != Some("recorder") && !has_panicked.swap(true, Relaxed) {
                let message = info.payload_as_str().unwrap_or_default().to_owned();
                let is_driver = thread::current().id() == driver;
                self.write("fault", |is_in_step| Cause::Panic { message, is_in_step: is_in_step && is_driver });
            }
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
            return tracing::warn!("there is no flight recording, because the member has not started");
        };
        let _writing = self.writing.lock();
        let millis = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let path = self.dir.join(format!("{kind}-{millis:013}.{EXTENSION}"));
        let partial = self.dir.join("partial");
        match write_file(excerpt, &partial).and_then(|()| fs::rename(&partial, &path)) {
            Ok(()) => tracing::warn!(path = %path.display(), "wrote a flight recording"),
            Err(error) => {
                let _ = fs::remove_file(partial); // it may not exist
                tracing::error!(path = %path.display(), %error, "cannot write a flight recording");
            }
        }
        if let Err(error) = remove_old(&self.dir, kind) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot remove old flight recordings");
        }
    }
}

fn listen_for_signal() {
    extern "C" fn note(_: libc::c_int) {
        HAS_SIGNAL.store(true, Relaxed);
    }
    // SAFETY: the handler only stores to an atomic.
    unsafe { libc::signal(libc::SIGUSR1, note as *const () as libc::sighandler_t) };
}

fn write_file(excerpt: Excerpt, path: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let mut result = Ok(());
    excerpt.write(&mut |bytes| {
        if result.is_ok() {
            result = file.write_all(bytes);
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
