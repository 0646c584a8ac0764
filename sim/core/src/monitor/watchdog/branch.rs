//! Forks a running simulation. The branch is a process of its own, and gets a watchdog of its own.
use std::{
    panic::{self, AssertUnwindSafe},
    process,
    sync::{Arc, atomic::Ordering::SeqCst, mpsc},
    thread,
};

use detcd_guest::Side;

use super::{Ended, SHOWN, supervise};

/// Takes the place of the code that waits for [`simulate`](super::simulate), which does not exist in a branch. The
/// process exits when it returns.
pub type Finish = Arc<dyn Fn(Ended) + Send + Sync>;

/// Forks the simulation of this thread. Returns true in the branch. In the parent, it returns false once the branch has
/// ended, or if none could be made.
///
/// The process must have no other threads than the simulation and its watchdog.
pub fn branch(finish: Finish) -> bool {
    let shown = SHOWN.with_borrow(Clone::clone).expect("this thread runs a simulation");
    let turn = shown.turn.lock();
    shown.stop_if_abandoned();
    match detcd_guest::branch() {
        Ok(Side::Branch) => drop(turn),
        Ok(Side::Parent) => return false,
        // The runs that are left get no result, so the command that has started this process makes them one by one.
        Err(_) => process::exit(1),
    }
    let (done, ended) = mpsc::channel();
    // The old channel still names the parent's watchdog as its waiter.
    std::mem::forget(shown.done.lock().replace(done));
    shown.is_branch.store(true, SeqCst);
    thread::spawn(move || {
        let result = panic::catch_unwind(AssertUnwindSafe(|| finish(supervise(&ended, &shown, &|_| {}))));
        process::exit(result.is_err().into());
    });
    true
}
