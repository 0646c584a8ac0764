//! Counts the memory of the process. A run that exceeds the limit is reported as such, before the machine runs out of
//! memory.
use std::{
    alloc::{GlobalAlloc, Layout},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The limit for one run, in bytes. A cluster under load takes a tenth of it.
pub const MEMORY_BYTES_MAX: usize = 3 << 30;

static USED: AtomicUsize = AtomicUsize::new(0);
/// The most bytes that were in use since [`peak_during`] began.
static PEAK: AtomicUsize = AtomicUsize::new(0);

/// An allocator, with a count of the allocated bytes.
pub struct Counted<A>(pub A);

/// The number of bytes that are currently allocated.
pub fn used() -> usize {
    USED.load(Relaxed)
}

/// Runs `work`, and also returns the peak growth of allocated memory during it, in bytes. No other thread should
/// allocate much in that time.
pub fn peak_during<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = used();
    PEAK.store(before, Relaxed);
    let result = work();
    (result, PEAK.load(Relaxed).saturating_sub(before))
}

fn add(bytes: usize) {
    let used = USED.fetch_add(bytes, Relaxed) + bytes;
    if used > PEAK.load(Relaxed) {
        PEAK.store(used, Relaxed);
    }
}

// SAFETY: every call is passed on unchanged. Counting does not touch the caller's memory.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Counted<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        add(layout.size());
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.fetch_sub(layout.size(), Relaxed);
        unsafe { self.0.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        USED.fetch_sub(layout.size(), Relaxed);
        add(size);
        unsafe { self.0.realloc(pointer, layout, size) }
    }
}
