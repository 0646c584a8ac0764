//! Long values stay in the file, and [`StateMachine::memory_bytes`] is true to what a state machine allocates.
use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    sync::Arc,
};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};

use super::{
    View,
    tests::{load, load_from},
};
use crate::{
    format::bbolt::Writer,
    mvcc::{LONG_VALUE_BYTES, ValueFile, allocated},
    state_machine::StateMachine,
    types::{Index, LeaseId, Revision, Term},
};

/// The memory of a state machine without keys, in bytes, with room to spare.
const EMPTY_BYTES: i64 = 8 << 10;

thread_local! {
    /// The bytes that this thread has allocated and not freed, rounded up as jemalloc would.
    static ALLOCATED: Cell<i64> = const { Cell::new(0) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: all calls are passed on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get() + allocated(layout.size()) as i64);
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        ALLOCATED.set(ALLOCATED.get() - allocated(layout.size()) as i64);
        // SAFETY: the caller keeps the same contract.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Keys of one kind.
#[derive(Debug, Clone, Copy)]
struct Keys {
    count: usize,
    key_bytes: usize,
    value_bytes: usize,
    /// The number of keys that share a lease. `None` if the keys have no lease.
    per_lease: Option<usize>,
}

fn keys() -> impl Strategy<Value = Keys> {
    let key_bytes = select(vec![16, 70, 200, 1_100]);
    let value_bytes = select(vec![1, 150, LONG_VALUE_BYTES - 1, LONG_VALUE_BYTES, 5_000]);
    let per_lease = select(vec![None, Some(1), Some(3), Some(500)]);
    (200..1_000usize, key_bytes, value_bytes, per_lease).prop_map(|(count, key_bytes, value_bytes, per_lease)| Keys {
        count,
        key_bytes,
        value_bytes,
        per_lease,
    })
}

fn state_with(mixture: &[Keys]) -> StateMachine {
    let mut state = StateMachine::default();
    state.skip_entry(Index(1), Term(1));
    for (kind, keys) in (1..).zip(mixture) {
        for number in 0..keys.count {
            // Scatter the keys. They stay distinct, because 1,009 is a prime above their count.
            let key = format!("{kind}/{:0width$}", number * 7_919 % 1_009, width = keys.key_bytes - 2);
            let lease = LeaseId(keys.per_lease.map_or(0, |per_lease| kind * 10_000 + (number / per_lease) as i64));
            let _ = state.leases.grant(lease, 60, None); // It may exist already, or be 0.
            state.leases.attach(key.as_bytes(), lease);
            let mut writer = state.store.write();
            writer.put(key.as_bytes(), &vec![number as u8; keys.value_bytes], lease);
            writer.finish();
        }
    }
    state
}

fn file_of(state: &StateMachine) -> Bytes {
    Writer::new(View::new(state.clone())).next_chunk(usize::MAX).expect("a file is not empty").into()
}

/// Drops the state machine, and checks that it has predicted the memory that this frees.
fn check_memory(state: StateMachine) -> Result<(), TestCaseError> {
    let predicted = state.memory_bytes() as i64;
    let before = ALLOCATED.get();
    drop(state);
    let freed = before - ALLOCATED.get();
    prop_assert!(freed <= predicted + EMPTY_BYTES, "{freed} bytes were allocated, but only {predicted} predicted");
    prop_assert!(predicted <= freed + freed / 2, "{predicted} bytes were predicted, but only {freed} allocated");
    Ok(())
}

#[test]
fn no_value_stays_in_the_file_of_an_older_checkpoint() {
    for count in [1, 2, 100] {
        let state = state_with(&[Keys { count, key_bytes: 16, value_bytes: LONG_VALUE_BYTES, per_lease: None }]);
        let bytes = file_of(&state);
        let old: Arc<dyn ValueFile> = Arc::new(bytes.clone());
        let loaded = load_from(&bytes, &old).unwrap();
        assert_eq!(Arc::strong_count(&old), 1 + count);
        View::new(loaded.clone()).move_values_to(&(Arc::new(file_of(&loaded)) as Arc<dyn ValueFile>));
        assert_eq!(Arc::strong_count(&old), 1);
        assert_eq!(loaded.store.hash(Revision(0)), state.store.hash(Revision(0)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_predicted_memory_holds_after_a_checkpoint_and_after_loading_it(mixture in vec(keys(), 1..3)) {
        let state = state_with(&mixture);
        let hash = state.store.hash(Revision(0));
        let file = file_of(&state);
        View::new(state.clone()).move_values_to(&(Arc::new(file.clone()) as Arc<dyn ValueFile>));
        let loaded = load(&file).unwrap();
        prop_assert_eq!(loaded.memory_bytes(), state.memory_bytes());
        for state in [state, loaded] {
            prop_assert_eq!(state.store.hash(Revision(0)), hash);
            check_memory(state)?;
        }
    }
}
