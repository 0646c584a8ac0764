//! Keeps the faults of a run with guests [dormant](detcd_world::executor::dormant) until they begin.
//!
//! Runs that differ only in their faults are then exactly the same up to the first fault that differs. So they are
//! simulated once, as [`Variants`], and the simulation branches there. A single run takes the same path, which is why a
//! branch has the hash of the same run made from the start.
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    task::Context,
};

use detcd_world::executor::{self, dormant};
use futures::FutureExt;

use super::{Injector, Variants};
use crate::scenario::{
    Cue,
    schedule::{PlannedFault, Schedule, Start},
};

/// The faults of all variants. Clones share their state.
#[derive(Clone)]
pub struct DormantFaults {
    injector: Injector,
    variants: Variants,
    state: Rc<RefCell<State>>,
}

struct State {
    /// For each variant, the number of its tasks that have not begun.
    dormant: Vec<usize>,
    /// The numbers of tasks that have begun, and that have ended. They belong to all variants that remain.
    begun: usize,
    ended: usize,
}

/// The faults that one task injects, and the variants that have exactly these faults.
struct Task {
    faults: Vec<PlannedFault>,
    variants: BTreeSet<usize>,
}

/// Returns the faults of each task: one fault with a time, or all faults of an entry with a trigger.
fn tasks(schedule: &Schedule) -> Vec<Vec<PlannedFault>> {
    let mut tasks: Vec<Vec<PlannedFault>> = Vec::new();
    for planned in &schedule.faults {
        let is_same_entry = |task: &&mut Vec<PlannedFault>| task[0].id.name == planned.id.name;
        match tasks.iter_mut().find(is_same_entry).filter(|_| matches!(planned.start, Start::When { .. })) {
            Some(task) => task.push(planned.clone()),
            None => tasks.push(vec![planned.clone()]),
        }
    }
    tasks
}

impl DormantFaults {
    /// Takes one schedule for each variant.
    pub(super) fn start(injector: Injector, schedules: &[Schedule], variants: Variants) -> DormantFaults {
        // The order of the keys decides between tasks of the same time, and does not depend on the other variants.
        let mut all: BTreeMap<String, Task> = BTreeMap::new();
        let mut dormant = vec![0; schedules.len()];
        for (variant, schedule) in schedules.iter().enumerate() {
            for faults in tasks(schedule) {
                let task = all.entry(format!("{faults:?}")).or_insert(Task { faults, variants: BTreeSet::new() });
                dormant[variant] += usize::from(task.variants.insert(variant));
            }
        }
        let faults = DormantFaults { injector, variants, state: Rc::new(State { dormant, begun: 0, ended: 0 }.into()) };
        for task in all.into_values() {
            let faults = faults.clone();
            dormant::call_by(task.faults[0].start.earliest(), move || faults.time_has_come(task));
        }
        faults
    }

    fn time_has_come(self, task: Task) {
        let injector = self.injector.clone();
        let first = task.faults[0].clone();
        let (cue, until) = match first.start.clone() {
            Start::At(start) => {
                return self.begin(&task, async move {
                    injector.context.time.sleep_until(start).await;
                    injector.inject_in_time(&first, start).await;
                });
            }
            Start::When { cue, until, .. } => (cue, until),
        };
        // A member's trigger cannot be taken back once it has fired.
        if matches!(cue, Cue::Node { .. }) {
            let faults = task.faults.clone();
            return self.begin(&task, async move { injector.inject_each_when_triggered(faults, None).await });
        }
        if !self.variants.remaining().iter().any(|variant| task.variants.contains(variant)) {
            return;
        }
        let waiter = injector.clone();
        let cued = Rc::new(RefCell::new(Some(async move { waiter.wait_for_cue(&first, &cue).await }.boxed_local())));
        let own = cued.clone();
        let waker = dormant::call_by(until, move || {
            let faults = task.faults.clone();
            let cued = own.take();
            self.begin(&task, async move { injector.inject_each_when_triggered(faults, cued).await });
        });
        // The first poll registers the trigger. It is ready at once only if no machine could ever reach the trigger.
        let mut cued = cued.borrow_mut();
        cued.take_if(|cued| cued.poll_unpin(&mut Context::from_waker(&waker)).is_ready());
    }

    /// Starts a task, in a process that has only variants with that task.
    fn begin(&self, task: &Task, inject: impl Future<Output = ()> + 'static) {
        if !self.variants.split(|variant| task.variants.contains(&variant)) {
            return;
        }
        let mut state = self.state.borrow_mut();
        task.variants.iter().for_each(|variant| state.dormant[*variant] -= 1);
        state.begun += 1;
        let state = self.state.clone();
        executor::spawn(async move {
            inject.await;
            state.borrow_mut().ended += 1;
        });
    }

    /// Whether a variant that remains has had faults, and has none that is active or still to come.
    pub fn are_over(&self, variant: usize) -> bool {
        let state = self.state.borrow();
        state.begun > 0 && state.ended == state.begun && state.dormant[variant] == 0
    }
}
