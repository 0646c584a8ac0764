//! The [`Host`] of the daemon: real files, sockets and clocks.
use std::{
    hash::{BuildHasher, Hasher, RandomState},
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant, SystemTime},
};

use detcd_node::{
    config::Config,
    runtime::host::{Clock, Host, Sleep},
};
use detcd_os::{files::Files, net::Sockets, threads::SystemThreads, tls::Tls};

use crate::log::events::EventLog;

/// Creates the host. `files_max` is the number of files that the process may have open. For `is_stopping`, see
/// [`Files::new`].
pub fn real(
    tls: Tls,
    files_max: u64,
    threads: SystemThreads,
    is_stopping: Arc<AtomicBool>,
    config: &Config,
    has_profiles: bool,
) -> Host {
    let net = Sockets::new(tls, files_max, threads.serve_connections(), config.peer_connect_timeout());
    Host {
        disk: Arc::new(Files::new(is_stopping)),
        net: Arc::new(net),
        clock: Arc::new(SystemClock { origin: Instant::now() }),
        threads: Arc::new(threads),
        probe: Arc::new(EventLog::new(has_profiles)),
        // The standard library takes the keys of its hash maps from the kernel's random numbers.
        seed: RandomState::new().build_hasher().finish(),
        secret: secret(),
    }
}

pub fn secret() -> [u8; 32] {
    let mut secret = [0; 32];
    aws_lc_rs::rand::fill(&mut secret).expect("the kernel has random numbers");
    secret
}

struct SystemClock {
    origin: Instant,
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn wall(&self) -> Duration {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    fn sleep(&self, time: Duration) -> Sleep {
        Box::pin(tokio::time::sleep(time))
    }

    fn thread_time(&self) -> Option<Duration> {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call gets a valid pointer to a time.
        let known = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) } == 0;
        known.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
    }
}
