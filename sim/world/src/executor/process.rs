//! Simulated processes: their tasks are paused and killed together.
use std::{
    cell::RefCell,
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
};

use async_task::{Builder, FallibleTask, Runnable};
use detcd_node::error::Failure;
use futures::{FutureExt, future::LocalBoxFuture};
use parking_lot::Mutex;

use super::{Ready, World};

thread_local! {
    /// The process whose task runs in this thread.
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
}

/// The tasks of a process, from its start to its end. Clones refer to the same process.
#[derive(Clone)]
pub struct Process(Arc<State>);

struct State {
    world: Arc<World>,
    is_paused: AtomicBool,
    is_killed: AtomicBool,
    tasks: Mutex<Tasks>,
    /// See [`Process::on_abort`].
    on_abort: Mutex<Option<OnAbort>>,
}

type OnAbort = Box<dyn FnOnce(Failure) + Send>;

#[derive(Default)]
struct Tasks {
    /// The tasks, in the order in which they were started. Some may have ended.
    started: Vec<Started>,
    /// When `started` reaches this length, the tasks that have ended are removed from it.
    limit: usize,
    /// The tasks that became ready during a pause.
    held: Vec<Runnable<Process>>,
}

struct Started {
    /// A token that lives as long as the task's future.
    future: Weak<()>,
    waker: Waker,
}

impl Process {
    /// A process without tasks.
    pub fn empty() -> Process {
        Process::of(Process::current().world())
    }

    pub(super) fn of(world: &Arc<World>) -> Process {
        let (is_paused, is_killed) = (AtomicBool::new(false), AtomicBool::new(false));
        let state =
            State { world: world.clone(), is_paused, is_killed, tasks: Mutex::default(), on_abort: Mutex::default() };
        let process = Process(Arc::new(state));
        world.add(&process);
        process
    }

    /// Starts a process that runs `main`. When `main` returns, the process is killed along with its other tasks.
    pub fn start(main: impl Future<Output = ()> + 'static) -> Process {
        let process = Process::empty();
        let own = process.clone();
        drop(process.spawn(async move {
            main.await;
            own.kill();
        }));
        process
    }

    /// The process to which the running task belongs. Panics outside of a simulation.
    pub fn current() -> Process {
        CURRENT.with_borrow(Clone::clone).expect("this thread runs a simulation")
    }

    pub(super) fn world(&self) -> &Arc<World> {
        &self.0.world
    }

    /// Makes this the current process until the returned guard is dropped.
    pub(super) fn enter(&self) -> Entered {
        Entered(CURRENT.replace(Some(self.clone())))
    }

    /// Starts a task. If the process was killed, the task never runs.
    pub fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> Task<T> {
        let lives = Arc::new(());
        let future_lives = Arc::downgrade(&lives);
        let future = async move {
            let result = future.await;
            drop(lives);
            result
        };
        self.spawn_boxed(future.boxed_local(), future_lives)
    }

    /// The part of `spawn` that is compiled only once for each result type, rather than for each future.
    fn spawn_boxed<T: 'static>(&self, future: LocalBoxFuture<'static, T>, future_lives: Weak<()>) -> Task<T> {
        let world = self.0.world.clone();
        let schedule = move |task| world.ready.lock().push(Ready::Of(task));
        let (task, result) = Builder::new().metadata(self.clone()).spawn_local(|_| future, schedule);
        self.0.tasks.lock().add(Started { future: future_lives, waker: task.waker() });
        task.schedule();
        Task(Some(result.fallible()))
    }

    /// Runs a task that is ready. If the process is paused, holds the task back instead, and if the process was killed,
    /// drops the task. Returns false if the task was held back, which takes no simulated time.
    pub(super) fn run(self, task: Runnable<Process>) -> bool {
        if self.0.is_paused.load(Relaxed) && !self.is_killed() {
            self.0.tasks.lock().held.push(task);
            return false;
        }
        let _entered = self.enter();
        if self.is_killed() {
            drop(task);
        } else if let Err(payload) = catch_unwind(AssertUnwindSafe(|| task.run())) {
            self.aborted(*payload.downcast().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        true
    }

    /// Sets what happens if the node in this process aborts. The process is killed afterwards. Without a handler, an
    /// abort is a panic.
    pub fn on_abort(&self, handler: impl FnOnce(Failure) + Send + 'static) {
        *self.0.on_abort.lock() = Some(Box::new(handler));
    }

    fn aborted(&self, failure: Failure) {
        // Ignore the abort of a killed process. Its task runs on to its next wait, and its disk fails in that time.
        if !self.is_killed() {
            let handler = self.0.on_abort.lock().take();
            handler.unwrap_or_else(|| panic!("a process has aborted: {failure}"))(failure);
            self.kill();
        }
    }

    pub fn is_killed(&self) -> bool {
        self.0.is_killed.load(Relaxed)
    }

    /// Drops all tasks soon, without running them again.
    pub fn kill(&self) {
        self.0.is_killed.store(true, Relaxed);
        // The handler may refer to this process, which would then never be freed.
        self.0.on_abort.lock().take();
        self.resume();
        let started = std::mem::take(&mut self.0.tasks.lock().started);
        for Started { future, waker } in started {
            if future.strong_count() > 0 {
                waker.wake();
            }
        }
    }

    /// Pauses the process, so that none of its tasks runs until [`Process::resume`].
    pub fn pause(&self) {
        self.0.is_paused.store(true, Relaxed);
    }

    pub fn resume(&self) {
        self.0.is_paused.store(false, Relaxed);
        let held = std::mem::take(&mut self.0.tasks.lock().held);
        self.0.world.ready.lock().extend(held.into_iter().map(Ready::Of));
    }

    /// The number of tasks that have not ended.
    pub fn tasks(&self) -> usize {
        let mut tasks = self.0.tasks.lock();
        tasks.forget_ended();
        tasks.started.len()
    }

    pub(super) fn downgrade(&self) -> WeakProcess {
        WeakProcess(Arc::downgrade(&self.0))
    }
}

pub struct WeakProcess(Weak<State>);

impl WeakProcess {
    pub fn upgrade(&self) -> Option<Process> {
        self.0.upgrade().map(Process)
    }
}

impl Tasks {
    fn add(&mut self, task: Started) {
        if self.started.len() >= self.limit {
            self.forget_ended();
            self.limit = 2 * self.started.len() + 16;
        }
        self.started.push(task);
    }

    fn forget_ended(&mut self) {
        self.started.retain(|task| task.future.strong_count() > 0);
    }
}

/// A guard that restores the previously current process when it is dropped.
pub struct Entered(Option<Process>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Ends the running task and its process at once. Unlike a panic, this is not a failure of the run.
pub(super) fn abort(failure: Failure) -> ! {
    resume_unwind(Box::new(failure))
}

/// Starts a task of the current process.
pub fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    Process::current().spawn(future)
}

/// A handle for awaiting a task's result. The task keeps running if the handle is dropped.
pub struct Task<T>(Option<FallibleTask<T, Process>>);

/// The task's process was killed.
#[derive(Debug, thiserror::Error)]
#[error("the process was killed")]
pub struct Killed;

impl<T> Task<T> {
    pub fn is_finished(&self) -> bool {
        self.0.as_ref().is_none_or(FallibleTask::is_finished)
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, Killed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let task = self.0.as_mut().expect("it is only gone once this is dropped");
        Poll::Ready(ready!(task.poll_unpin(cx)).ok_or(Killed))
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if let Some(task) = self.0.take() {
            task.detach();
        }
    }
}
