//! The main future of a simulation. The simulation runs until this future ends. Unlike other tasks, the main future may
//! borrow from its caller.
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{
            AtomicU8,
            Ordering::{AcqRel, Acquire, Release},
        },
    },
    task::{Context, Poll, Wake, Waker},
};

use super::{Ready, World};

const WAITS: u8 = 0;
/// The task is in the list of ready tasks.
const IS_READY: u8 = 1;
const RUNS: u8 = 2;
const WOKEN_WHILE_IT_RUNS: u8 = 3;

pub struct MainTask<'a, T> {
    future: Pin<&'a mut dyn Future<Output = T>>,
    state: Arc<State>,
    result: Option<T>,
}

struct State {
    world: Arc<World>,
    stage: AtomicU8,
}

impl<'a, T> MainTask<'a, T> {
    pub fn start(world: &Arc<World>, future: Pin<&'a mut dyn Future<Output = T>>) -> MainTask<'a, T> {
        let state = Arc::new(State { world: world.clone(), stage: AtomicU8::new(WAITS) });
        state.wake_by_ref();
        MainTask { future, state, result: None }
    }

    pub fn run(&mut self) {
        self.state.stage.store(RUNS, Release);
        let waker = Waker::from(self.state.clone());
        match self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
            // The stage is not reset to waiting, so that nothing can wake the finished task.
            Poll::Ready(result) => self.result = Some(result),
            Poll::Pending => {
                if self.state.stage.swap(WAITS, AcqRel) == WOKEN_WHILE_IT_RUNS {
                    self.state.wake_by_ref();
                }
            }
        }
    }

    pub fn take_result(&mut self) -> Option<T> {
        self.result.take()
    }
}

impl Wake for State {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        match self.stage.load(Acquire) {
            WAITS => {
                self.stage.store(IS_READY, Release);
                self.world.ready.lock().push(Ready::Main);
            }
            RUNS => self.stage.store(WOKEN_WHILE_IT_RUNS, Release),
            _ => {}
        }
    }
}
