//! Tells the driver and the watch streams that the member is close to its memory limit. `upkeep/memory.rs` decides
//! that.
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Default)]
pub struct MemoryPressure {
    /// See [`MemoryPressure::room_for_values`]. 0 stands for `None`.
    room_for_values: AtomicU64,
    /// See [`MemoryPressure::watches_max`]. 0 stands for `None`.
    watches_max: AtomicU64,
}

impl MemoryPressure {
    pub fn set(&self, room_for_values: Option<u64>, watches_max: Option<u64>) {
        self.room_for_values.store(room_for_values.unwrap_or(0), Relaxed);
        self.watches_max.store(watches_max.map_or(0, |count| count.max(1)), Relaxed);
    }

    /// Returns how many bytes may be put before a checkpoint must free their memory, or `None` if memory is not short.
    pub fn room_for_values(&self) -> Option<u64> {
        Some(self.room_for_values.load(Relaxed)).filter(|room| *room > 0)
    }

    /// Returns how many watches fit into memory, or `None` if there is no limit. It is a number, because clients can
    /// open many watches between two checks of the memory.
    pub fn watches_max(&self) -> Option<u64> {
        Some(self.watches_max.load(Relaxed)).filter(|count| *count > 0)
    }
}
