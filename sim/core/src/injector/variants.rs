//! Lets one simulation stand for several runs, as long as these are the same.
use std::sync::Arc;

use parking_lot::Mutex;

use crate::monitor::watchdog::{self, Finish};

/// The runs that this process still simulates, by their numbers. Clones share their state.
#[derive(Clone)]
pub struct Variants(Arc<Mutex<State>>);

struct State {
    remaining: Vec<usize>,
    finish: Option<Finish>,
}

impl Variants {
    pub fn new(count: usize) -> Variants {
        Variants(Arc::new(Mutex::new(State { remaining: (0..count).collect(), finish: None })))
    }

    /// Sets what a branch does at its end. This is needed if there are several variants.
    pub fn finish_with(&self, finish: Option<Finish>) {
        self.0.lock().finish = finish;
    }

    pub fn remaining(&self) -> Vec<usize> {
        self.0.lock().remaining.clone()
    }

    /// Called where the runs for which `differs` is true part from the others. If there are both kinds, those that
    /// differ go on in a branch, and the others here once that has ended. Returns whether this process has the former.
    pub fn split(&self, differs: impl Fn(usize) -> bool) -> bool {
        let (differing, others): (Vec<_>, Vec<_>) = self.remaining().into_iter().partition(|variant| differs(*variant));
        if differing.is_empty() || others.is_empty() {
            return others.is_empty();
        }
        let finish = self.0.lock().finish.clone().expect("several variants have a way to finish");
        let is_branch = watchdog::branch(finish);
        self.0.lock().remaining = if is_branch { differing } else { others };
        is_branch
    }

    /// Parts all runs from each other, and returns the one that this process goes on with.
    pub fn separate(&self) -> usize {
        loop {
            let first = self.remaining()[0];
            if self.split(|variant| variant == first) {
                return first;
            }
        }
    }
}
