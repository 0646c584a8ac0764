//! A wrapper that injects one bug into a replica, so that the replica deliberately breaks its contract.
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use detcd_core::{
    replica::{Input, Output, Status, Work},
    state_machine::StateMachine,
    types::Ticket,
    watch::WatchUpdate,
};
use detcd_history::NodeNumber;
use detcd_node::driver::Step;
use detcd_world::seed::Seed;

use super::InjectedBug;

/// A counter that all runs of the process share, so that a run with the bug `GlobalCounter` is not reproducible.
static GLOBAL: AtomicU64 = AtomicU64::new(0);

pub struct Broken<R> {
    pub replica: R,
    pub(super) bug: InjectedBug,
    pub(super) node: NodeNumber,
    /// An outdated copy of the state machine.
    old: Option<StateMachine>,
    leak: Vec<Vec<u8>>,
    /// Outputs held back until the next tick.
    pub(super) held: Vec<Output>,
    /// Inputs that are passed to the replica just before its next regular input.
    pub(super) later: Vec<Input>,
    /// Inputs that wait for the end of a long command. `None` if no long command is running.
    blocked: Option<Vec<Input>>,
    /// A watch update that is held back, so that the next update overtakes it.
    pub(super) overtaken: Option<WatchUpdate>,
    /// The requests whose answers the bug may lose.
    pub(super) marked: Vec<Ticket>,
    pub(super) is_stopping: bool,
    outputs: Vec<Output>,
    pub(super) ticks: u64,
    /// Counts the chances that the bug has had to strike. Some bugs strike only once in several chances.
    count: u64,
    next_ticket: u64,
    /// Whether the bug is active from the start, even if it normally waits for the second election.
    is_at_once: bool,
}

impl<R: Step> Broken<R> {
    pub fn new(replica: R, bug: InjectedBug, node: NodeNumber, seed: Seed) -> Broken<R> {
        Broken {
            replica,
            bug,
            node,
            old: None,
            leak: Vec::new(),
            held: Vec::new(),
            later: Vec::new(),
            blocked: None,
            overtaken: None,
            marked: Vec::new(),
            is_stopping: false,
            outputs: Vec::new(),
            ticks: 0,
            count: seed.child("bug", node.0 as u64).0 % 16,
            next_ticket: 1 << 60,
            is_at_once: false,
        }
    }

    pub fn at_once(self) -> Broken<R> {
        Broken { is_at_once: true, ..self }
    }

    /// Returns true for one in `n` calls.
    pub(super) fn is_one_in(&mut self, n: u64) -> bool {
        self.count += 1;
        self.count.is_multiple_of(n)
    }

    /// A ticket that no client waits for.
    pub(super) fn unused_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    /// Triggers the bugs that abort the run.
    fn abort_run(&mut self) {
        if self.node.0 != 1 || self.ticks <= 30 {
            return;
        }
        match self.bug {
            InjectedBug::Panic => panic!("injected"),
            InjectedBug::Hang => loop {
                std::hint::spin_loop();
            },
            // The pages are written, so that they are resident. The memory limit is reached within a few simulated
            // seconds.
            InjectedBug::MemoryLeak => self.leak.push(vec![1; 64 << 20]),
            _ => {}
        }
    }
}

impl<R: Step> Broken<R> {
    /// Queues inputs while a long command blocks the replica. The input that ends the command is delivered at once,
    /// followed by the queued inputs. Returns whether `input` was consumed in either way.
    fn is_blocked(&mut self, input: &Input, out: &mut Vec<Output>) -> bool {
        let Some(blocked) = &mut self.blocked else { return false };
        if !matches!(input, Input::Applied(_)) {
            blocked.push(input.clone());
            return true;
        }
        let blocked = self.blocked.take().unwrap_or_default();
        self.replica.step(input.clone(), out);
        let ends = |output: &Output| matches!(output, Output::Halt(_) | Output::Removed | Output::Stopped);
        for input in blocked {
            if !out.iter().any(ends) {
                self.step(input, out);
            }
        }
        true
    }
}

impl<R: Step> Step for Broken<R> {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        if self.is_blocked(&input, out) {
            return;
        }
        self.later.drain(..).for_each(|input| self.replica.step(input, out));
        if let Input::Tick { .. } = input {
            self.ticks += 1;
            self.abort_run();
            out.append(&mut self.held);
            if self.ticks.is_multiple_of(20) {
                self.old = Some(self.replica.state_machine().clone());
            }
        }
        let strikes = self.is_at_once || self.bug.strikes_in(self.replica.status().term.0);
        let input = if strikes { self.alter_input(input, out) } else { Some(input) };
        let Some(input) = input else { return };
        let mut outputs = std::mem::take(&mut self.outputs);
        self.replica.step(input, &mut outputs);
        if self.bug == InjectedBug::GlobalCounter && GLOBAL.fetch_add(1, Relaxed) % 1_000 == 999 {
            outputs.retain(|output| !matches!(output, Output::Send(_)));
        }
        if self.bug == InjectedBug::BlockingCommand && outputs.iter().any(|output| matches!(output, Output::Apply(_))) {
            self.blocked = Some(Vec::new());
        }
        if self.bug == InjectedBug::LateCommitIndex && strikes {
            join_split_batches(&mut outputs);
        }
        if self.bug == InjectedBug::AddressOrder {
            by_address(&mut outputs);
        }
        if strikes {
            outputs.drain(..).for_each(|output| self.alter_output(output, out));
        } else {
            out.append(&mut outputs);
        }
        self.outputs = outputs;
    }

    fn state_machine(&self) -> &StateMachine {
        match &self.old {
            Some(old)
                if self.bug == InjectedBug::StaleView && self.replica.state_machine().applied().0.is_multiple_of(8) =>
            {
                old
            }
            _ => self.replica.state_machine(),
        }
    }

    fn status(&self) -> Status {
        self.replica.status()
    }

    fn unfinished(&self) -> Option<Work> {
        self.replica.unfinished()
    }

    fn slow_watches(&self) -> usize {
        self.replica.slow_watches()
    }
}

/// Sorts messages by their addresses, as an iteration over a map with pointers as keys would.
fn by_address(outputs: &mut [Output]) {
    let (mut places, mut sends) = (Vec::new(), BTreeMap::new());
    for (place, output) in outputs.iter().enumerate() {
        if let Output::Send(message) = output {
            places.push(place);
            let boxed = Box::new(message.clone());
            // The box is leaked on purpose, because an address that is used again would give the same order.
            let address = std::ptr::from_ref(Box::leak(boxed)) as usize;
            sends.insert(address.rotate_left(40), message.clone());
        }
    }
    for (place, message) in places.into_iter().zip(sends.into_values()) {
        outputs[place] = Output::Send(message);
    }
}

/// A correct replica splits a batch that has two conf changes, so that the first one's commit index reaches the disk
/// before the second one. This undoes the split. The first part is recognized by having entries but no fsync. Its
/// entries move to the next batch, so that its commit index is written only after both conf changes.
fn join_split_batches(outputs: &mut Vec<Output>) {
    let is_split =
        |output: &Output| matches!(output, Output::Persist(batch) if !batch.sync && !batch.entries.is_empty());
    while let Some(at) = outputs.iter().position(is_split) {
        // The event that announces a batch comes right before the batch.
        let Some(Output::Persist(first)) = outputs.drain(at - 1..=at).next_back() else { unreachable!("it was found") };
        if let Some(Output::Persist(next)) = outputs.get_mut(at) {
            next.entries.splice(..0, first.entries);
            next.hard_state = next.hard_state.or(first.hard_state);
        }
    }
}
