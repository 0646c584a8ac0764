//! The threads that work for the node, beside the one that runs it.
//!
//! - If there are enough cores, separate threads serve clients' connections. Each thread has a runtime, and a
//!   connection stays on one thread. On one or two cores the node's thread serves them, because waking another thread
//!   costs more than it saves.
//! - Long reads run at low priority. Long writes do not, because other calls wait for them.
//! - No long read begins while the preview of a long write is being computed, because the kernel gives each new thread
//!   a whole time slice, however low its priority is.
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use detcd_node::runtime::host::{BoxFuture, Computation, Threads};
use parking_lot::RwLock;
use tokio::{
    runtime::{Builder, Handle},
    task::spawn_blocking,
};

/// The nice value for long reads (see `setpriority(2)`). With 10, a thread gets a tenth of the time of a normal one if
/// both want to run.
const NICE: libc::c_int = 10;

pub struct SystemThreads {
    /// The runtimes that serve connections. Empty if the node's own runtime does.
    connections: Vec<Handle>,
    next: AtomicUsize,
    /// This lock is held for writing while the preview of a long write is computed. That keeps long reads from
    /// starting.
    previewing: Arc<RwLock<()>>,
}

impl SystemThreads {
    /// Starts the threads for connections. They run as long as the process.
    pub fn start(connections: usize) -> io::Result<SystemThreads> {
        let start = |number| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let handle = runtime.handle().clone();
            let run = move || runtime.block_on(std::future::pending::<()>());
            std::thread::Builder::new().name(format!("clients-{number}")).spawn(run)?;
            Ok(handle)
        };
        let connections = (1..=connections).map(start).collect::<io::Result<_>>()?;
        Ok(SystemThreads { connections, next: AtomicUsize::new(0), previewing: Arc::default() })
    }

    /// Returns whether any of these threads serve connections.
    pub fn serve_connections(&self) -> bool {
        !self.connections.is_empty()
    }
}

impl Threads for SystemThreads {
    fn serve(&self, connection: BoxFuture<'static, ()>) {
        match self.connections.len() {
            0 => drop(tokio::spawn(connection)),
            count => drop(self.connections[self.next.fetch_add(1, Relaxed) % count].spawn(connection)),
        }
    }

    fn run(&self, kind: Computation, work: Box<dyn FnOnce() + Send>) {
        let previewing = self.previewing.clone();
        match kind {
            Computation::Write => return drop(spawn_blocking(work)),
            Computation::Preview => {
                return drop(spawn_blocking(move || {
                    let _previewing = previewing.write();
                    work();
                }));
            }
            Computation::Read => {}
        }
        // Each read gets a new thread, because a thread's priority cannot be raised again once it is lowered. That is
        // cheap enough, because such a read takes at least a millisecond, and few run at a time.
        let (hand_over, work_of_thread) = std::sync::mpsc::sync_channel::<Box<dyn FnOnce() + Send>>(1);
        let started = std::thread::Builder::new().name("read".into()).spawn(move || {
            drop(previewing.read());
            // SAFETY: no memory is involved. 0 stands for this thread. If the call fails, the priority stays as it is.
            unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
            work_of_thread.into_iter().for_each(|work| work());
        });
        match started {
            Ok(_) => hand_over.send(work).expect("the thread waits for its work"),
            Err(_) => drop(spawn_blocking(work)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc::channel, time::Duration};

    use super::*;

    #[tokio::test]
    async fn a_read_waits_for_a_preview_and_a_write_does_not() {
        let threads = SystemThreads::start(0).unwrap();
        let (begin, begun) = channel();
        let run_until_dropped = |kind| {
            let begin = begin.clone();
            let (end, ended) = channel::<()>();
            let work = move || {
                begin.send(kind).unwrap();
                ended.recv().unwrap_err();
            };
            threads.run(kind, Box::new(work));
            end
        };
        let preview = run_until_dropped(Computation::Preview);
        assert_eq!(begun.recv(), Ok(Computation::Preview));
        let _others = [Computation::Read, Computation::Write].map(run_until_dropped);
        assert_eq!(begun.recv(), Ok(Computation::Write));
        assert!(begun.recv_timeout(Duration::from_millis(50)).is_err());
        drop(preview);
        assert_eq!(begun.recv(), Ok(Computation::Read));
    }
}
