//! Tells the driver and the watch streams that the member is close to its memory limit. `upkeep/memory.rs` decides
//! that.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

#[derive(Default)]
pub struct MemoryPressure {
    /// See [`MemoryPressure::room_for_values`]. 0 stands for `None`.
    room_for_values: AtomicU64,
    refuses_watches: AtomicBool,
}

impl MemoryPressure {
    pub fn set(&self, room_for_values: Option<u64>, refuses_watches: bool) {
        self.room_for_values.store(room_for_values.unwrap_or(0), Relaxed);
        self.refuses_watches.store(refuses_watches, Relaxed);
    }

    /// Returns how many bytes may be put before a checkpoint must free their memory, or `None` if memory is not short.
    pub fn room_for_values(&self) -> Option<u64> {
        Some(self.room_for_values.load(Relaxed)).filter(|room| *room > 0)
    }

    pub fn refuses_watches(&self) -> bool {
        self.refuses_watches.load(Relaxed)
    }
}
