//! Runs a program on a tokio runtime of its own, whose time is the simulated one.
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
use detcd_sim_core::{monitor::watchdog, world::executor::SimTime};
use futures::{future::LocalBoxFuture, task::AtomicWaker};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    runtime::{Builder, Runtime},
    time::advance,
};

use crate::threads;

/// The granularity of tokio's timers.
const TICK: Duration = Duration::from_millis(1);
/// The runtime looks at its timers so often. They are late by as much, as on a busy machine.
const LOOK: Duration = Duration::from_millis(5);

thread_local! {
    /// That of the runtime that runs.
    static BORDER: RefCell<Option<Arc<Border>>> = const { RefCell::new(None) };
    /// What destructors do at the end of a program, each with the text that decides the order.
    static LAST_ACTS: RefCell<Option<Vec<(String, Act)>>> = const { RefCell::new(None) };
}

type Act = Box<dyn FnOnce()>;

/// Where a runtime meets the rest of the simulation.
#[derive(Default)]
struct Border {
    /// Something outside of the runtime has woken one of its tasks.
    has_woken: AtomicBool,
    runtime: AtomicWaker,
    /// In the order in which they were opened. Some may be closed.
    connections: Mutex<Vec<Weak<Stream>>>,
}

/// No task of a runtime can go on.
#[derive(Default)]
struct Idle {
    is_idle: AtomicBool,
    main: AtomicWaker,
}

/// Wakes a task and its runtime.
struct Outside {
    task: Waker,
    border: Arc<Border>,
}

impl Wake for Outside {
    fn wake(self: Arc<Self>) {
        self.task.wake_by_ref();
        self.border.has_woken.store(true, Relaxed);
        self.border.runtime.wake();
    }
}

/// A program and its runtime.
struct Running<'a, T> {
    program: Option<LocalBoxFuture<'a, T>>,
    runtime: Option<Runtime>,
    border: Arc<Border>,
}

/// Ends the program as a system ends a process. Tokio would drop the tasks, with their connections, in an order that depends on all
/// that the process of the test has done before.
impl<T> Drop for Running<'_, T> {
    fn drop(&mut self) {
        let connections = mem::take(&mut *self.border.connections.lock());
        connections.iter().filter_map(Weak::upgrade).for_each(|stream| drop(stream.lock().take()));
        let before = LAST_ACTS.replace(Some(Vec::new()));
        watchdog::ignore_panics(|| {
            let _context = self.runtime.as_ref().map(Runtime::enter);
            self.program = None;
        });
        watchdog::ignore_panics(|| self.runtime = None);
        let mut acts = LAST_ACTS.replace(before).unwrap_or_default();
        acts.sort_by(|(a, _), (b, _)| a.cmp(b));
        acts.into_iter().for_each(|(_, act)| act());
    }
}

/// Does something now. What the destructors of a program do at its end is done in the order of these texts.
pub fn in_order(text: String, act: impl FnOnce() + 'static) {
    let act: Act = Box::new(act);
    let now = LAST_ACTS.with_borrow_mut(|acts| match acts {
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

/// Runs a program and the tasks that it starts. They end with it, or when this future is dropped.
///
/// The runtime goes on when a message arrives, and now and then for its timers.
pub async fn on_tokio<T>(program: impl Future<Output = T>) -> T {
    let (border, idle) = (Arc::<Border>::default(), Arc::<Idle>::default());
    let on_idle = {
        let (border, idle) = (border.clone(), idle.clone());
        move || {
            // Whatever was woken has run.
            border.has_woken.store(false, Relaxed);
            idle.is_idle.store(true, Relaxed);
            idle.main.wake();
        }
    };
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true).on_thread_park(on_idle).thread_name_fn(threads::name_for_blocking_work);
    let runtime = builder.build().expect("a runtime without input and output needs nothing of the system");
    let mut running = Running { program: Some(Box::pin(program)), runtime: Some(runtime), border: border.clone() };
    let time = SimTime::current();
    let (started, mut ticks) = (time.now(), 0_u32);
    loop {
        // After a pause of the process its time jumps.
        let due = ((time.now() - started).as_nanos() / TICK.as_nanos()) as u32;
        let before = BORDER.replace(Some(border.clone()));
        let result = running.go_on(&idle, (due - ticks) * TICK);
        BORDER.set(before);
        if watchdog::has_panicked() {
            panic::resume_unwind(Box::new("a task of the program has panicked")); // the first message is kept
        }
        if let Some(result) = result {
            return result;
        }
        ticks = due;
        let mut look = pin!(time.sleep_until(started + due * TICK + LOOK));
        poll_fn(|cx| {
            border.runtime.register(cx.waker());
            if border.has_woken.load(Relaxed) { Poll::Ready(()) } else { look.as_mut().poll(cx) }
        })
        .await;
    }
}

impl<T> Running<'_, T> {
    /// Lets so much time pass, and runs all tasks until they wait. Returns the result of the program if it has ended.
    fn go_on(&mut self, idle: &Idle, passed: Duration) -> Option<T> {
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

/// Polls something outside of the runtime, so that it can wake the runtime.
pub fn poll_outside<T>(cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    let Some(border) = BORDER.with_borrow(Clone::clone) else { return poll(cx) };
    let waker = Waker::from(Arc::new(Outside { task: cx.waker().clone(), border }));
    poll(&mut Context::from_waker(&waker))
}

/// `None` once the program has ended.
type Stream = Mutex<Option<Io>>;

/// A connection of the simulated network, which is outside of the runtime.
pub struct Connection(Arc<Stream>);

/// Tells whether a connection has ended, and does not keep it open.
#[derive(Default)]
pub struct WeakConnection(Weak<Stream>);

impl WeakConnection {
    pub fn has_ended(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl Connection {
    /// It ends with the program that runs.
    pub fn new(stream: Io) -> Connection {
        let stream = Arc::new(Mutex::new(Some(stream)));
        BORDER.with_borrow(|border| {
            if let Some(border) = border {
                let mut connections = border.connections.lock();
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
