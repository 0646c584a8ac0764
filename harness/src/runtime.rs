//! Runs a program on a tokio runtime of its own, whose clock follows the simulated time.
use std::{
    cell::RefCell,
    future::{Future, poll_fn},
    io, mem, panic,
    pin::{Pin, pin},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use detcd_node::runtime::host::Io;
use detcd_sim_core::monitor::watchdog;
use detcd_world::executor::SimTime;
use futures::{future::LocalBoxFuture, task::AtomicWaker};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    runtime::{Builder, Runtime},
    time::advance,
};

use crate::threads;

/// Tokio's timers have this granularity.
const TICK: Duration = Duration::from_millis(1);
/// The runtime checks its timers at this interval, so they fire up to this much late, as on a busy machine.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

thread_local! {
    /// The `Bridge` that connects the currently running tokio runtime to the simulation.
    static BRIDGE: RefCell<Option<Arc<Bridge>>> = const { RefCell::new(None) };
    /// While a program is being dropped, the actions of its destructors are collected here, each with its sort key.
    static DEFERRED: RefCell<Option<Vec<(String, Act)>>> = const { RefCell::new(None) };
}

type Act = Box<dyn FnOnce()>;

/// A `Bridge` connects a tokio runtime to the rest of the simulation.
#[derive(Default)]
struct Bridge {
    /// Whether something outside the runtime has woken one of the runtime's tasks.
    has_woken: AtomicBool,
    runtime: AtomicWaker,
    /// The program's connections, in the order in which they were opened. Some of them may be closed.
    connections: Mutex<Vec<Weak<Stream>>>,
}

/// `Idle` signals that no task of a runtime can make progress.
#[derive(Default)]
struct Idle {
    is_idle: AtomicBool,
    main: AtomicWaker,
}

/// A waker for use outside the tokio runtime. It wakes both a task and the runtime that owns the task.
struct Outside {
    task: Waker,
    bridge: Arc<Bridge>,
}

impl Wake for Outside {
    fn wake(self: Arc<Self>) {
        self.task.wake_by_ref();
        self.bridge.has_woken.store(true, Relaxed);
        self.bridge.runtime.wake();
    }
}

/// `Running` owns a program and its runtime.
struct Running<'a, T> {
    program: Option<LocalBoxFuture<'a, T>>,
    runtime: Option<Runtime>,
    bridge: Arc<Bridge>,
}

/// Ends the program as a kernel ends a process, by closing its connections first. If this were left to tokio, it would
/// close them as it drops the tasks. That order is not deterministic, because it depends on everything that the test
/// process has done before.
impl<T> Drop for Running<'_, T> {
    fn drop(&mut self) {
        let connections = mem::take(&mut *self.bridge.connections.lock());
        connections.iter().filter_map(Weak::upgrade).for_each(|stream| drop(stream.lock().take()));
        let before = DEFERRED.replace(Some(Vec::new()));
        watchdog::ignore_panics(|| {
            let _context = self.runtime.as_ref().map(Runtime::enter);
            self.program = None;
        });
        watchdog::ignore_panics(|| self.runtime = None);
        let mut acts = DEFERRED.replace(before).unwrap_or_default();
        acts.sort_by(|(a, _), (b, _)| a.cmp(b));
        acts.into_iter().for_each(|(_, act)| act());
    }
}

/// Runs `act` at once, unless a program is being dropped. During a drop, the actions are collected and later run in the
/// order of their `text`, because the order of destructors differs from run to run.
pub fn in_order(text: String, act: impl FnOnce() + 'static) {
    let act: Act = Box::new(act);
    let now = DEFERRED.with_borrow_mut(|acts| match acts {
        Some(acts) => {
            acts.push((text, act));
            None
        }
        None => Some(act),
    });
    if let Some(act) = now {
        act();
    }
}

/// Runs a program and the tasks that it spawns. The tasks end with the program, or when this future is dropped.
///
/// The runtime is polled whenever a message arrives, and at regular intervals for its timers.
pub async fn on_tokio<T>(program: impl Future<Output = T>) -> T {
    let bridge = Arc::<Bridge>::default();
    let idle = Arc::<Idle>::default();
    let on_idle = {
        let bridge = bridge.clone();
        let idle = idle.clone();
        move || {
            // The runtime is idle, so every task that was woken has run.
            bridge.has_woken.store(false, Relaxed);
            idle.is_idle.store(true, Relaxed);
            idle.main.wake();
        }
    };
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true).on_thread_park(on_idle).thread_name_fn(threads::name_for_blocking_work);
    let runtime = builder.build().expect("a runtime without input and output needs nothing of the system");
    let mut running = Running { program: Some(Box::pin(program)), runtime: Some(runtime), bridge: bridge.clone() };
    let time = SimTime::current();
    let started = time.now();
    let mut ticks = 0_u32;
    loop {
        // The number of ticks that have passed in simulated time. If the process was paused, the runtime's clock jumps
        // ahead to catch up.
        let due = ((time.now() - started).as_nanos() / TICK.as_nanos()) as u32;
        let before = BRIDGE.replace(Some(bridge.clone()));
        let result = running.run_until_idle(&idle, (due - ticks) * TICK);
        BRIDGE.set(before);
        if watchdog::has_panicked() {
            // The report keeps the message of the first panic.
            panic::resume_unwind(Box::new("a task of the program has panicked"));
        }
        if let Some(result) = result {
            return result;
        }
        ticks = due;
        let mut timer = pin!(time.sleep_until(started + due * TICK + POLL_INTERVAL));
        poll_fn(|cx| {
            bridge.runtime.register(cx.waker());
            if bridge.has_woken.load(Relaxed) { Poll::Ready(()) } else { timer.as_mut().poll(cx) }
        })
        .await;
    }
}

impl<T> Running<'_, T> {
    /// Advances the clock by `passed`, and runs all tasks until they wait. Returns the program's result if it has
    /// ended.
    fn run_until_idle(&mut self, idle: &Idle, passed: Duration) -> Option<T> {
        let (Some(program), Some(runtime)) = (&mut self.program, &self.runtime) else { return None };
        runtime.block_on(async {
            if !passed.is_zero() {
                advance(passed).await;
            }
            idle.is_idle.store(false, Relaxed);
            poll_fn(|cx| {
                if idle.is_idle.load(Relaxed) {
                    return Poll::Ready(None);
                }
                idle.main.register(cx.waker());
                poll_outside(cx, |cx| program.as_mut().poll(cx)).map(Some)
            })
            .await
        })
    }
}

/// Polls something outside the runtime, with a waker that also wakes the runtime.
pub fn poll_outside<T>(cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    let Some(bridge) = BRIDGE.with_borrow(Clone::clone) else { return poll(cx) };
    let waker = Waker::from(Arc::new(Outside { task: cx.waker().clone(), bridge }));
    poll(&mut Context::from_waker(&waker))
}

/// A simulated network stream, or `None` once the program that owns it has ended.
type Stream = Mutex<Option<Io>>;

/// A `Connection` is a stream of the simulated network, which lives outside the runtime.
pub struct Connection(Arc<Stream>);

/// A `WeakConnection` tells whether a connection has ended, without keeping it open.
#[derive(Default)]
pub struct WeakConnection(Weak<Stream>);

impl WeakConnection {
    pub fn has_ended(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl Connection {
    /// Wraps a stream so that it is closed when the current program ends.
    pub fn new(stream: Io) -> Connection {
        let stream = Arc::new(Mutex::new(Some(stream)));
        BRIDGE.with_borrow(|bridge| {
            if let Some(bridge) = bridge {
                let mut connections = bridge.connections.lock();
                connections.retain(|stream| stream.strong_count() > 0);
                connections.push(Arc::downgrade(&stream));
            }
        });
        Connection(stream)
    }

    pub fn downgrade(&self) -> WeakConnection {
        WeakConnection(Arc::downgrade(&self.0))
    }

    fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut Io>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut *self.0.lock() {
            Some(stream) => poll_outside(cx, |cx| poll(Pin::new(stream), cx)),
            None => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, |stream, cx| stream.poll_read(cx, into))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, AsyncWrite::poll_shutdown)
    }
}
