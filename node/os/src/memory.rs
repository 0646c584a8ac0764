//! Configures the allocator, and controls when it returns freed memory to the operating system.
//!
//! Returning a few hundred MB takes 20 ms. Most allocators let the thread that frees memory also return it. That is
//! often the thread that runs the node, so every request would wait. jemalloc has background threads for this.
//!
//! Freed memory that has not been returned yet still counts towards a memory limit. So the process must reuse it before
//! it asks for more, no matter which thread freed it.
//!
//! A member that loads a lot of data spends most of its start in page faults, so it uses transparent huge pages until
//! it serves. At other times it does not, because they would round up its memory, and a fault could wait until the
//! kernel has made room for one.
use std::{
    ffi::{c_char, c_uint, c_ulong},
    ptr::null_mut,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;
use tikv_jemalloc_sys::mallctl;

/// A file of at least this size is taken to be a snapshot with so much data that huge pages pay off while it is loaded.
const LARGE_FILE_BYTES: u64 = 256 << 20;

/// Whether huge pages were allowed for the process when it started.
static HAD_HUGE_PAGES: AtomicBool = AtomicBool::new(false);
/// Whether the member serves clients. The lock is held while the huge page setting is changed.
static SERVES: Mutex<bool> = Mutex::new(false);

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc reads this variable when the process starts.
///
/// - `dirty_decay_ms`, `muzzy_decay_ms`: freed memory is returned over this time.
/// - `oversize_threshold`: by default, blocks of 8 MB or more are returned at once, by the thread that frees them.
/// - `lg_extent_max_active_fit`: by default, a free range is not used for a block of less than a 64th of its size.
/// - `thp`: all memory asks for huge pages. [`allow_huge_pages`] decides whether it gets them.
/// - `prof`: allocations can be sampled for a [profile](crate::profile), but they are not until that is turned on.
#[unsafe(export_name = "_rjem_malloc_conf")]
static CONFIG: Option<&'static c_char> = {
    let text = c"background_thread:true,dirty_decay_ms:5000,muzzy_decay_ms:0,oversize_threshold:0,\
        lg_extent_max_active_fit:64,thp:always,prof:true,prof_active:false";
    // SAFETY: the text is static and ends with a zero.
    Some(unsafe { &*text.as_ptr() })
};

/// Registers a constructor that runs before `main`, and before the allocator is initialised.
#[used]
#[unsafe(link_section = ".init_array.00200")]
static AT_START: extern "C" fn() = {
    extern "C" fn at_start() {
        HAD_HUGE_PAGES.store(has_huge_pages(), Relaxed);
        allow_huge_pages(false);
    }
    at_start
};

/// Lets this thread allocate from the main thread's jemalloc arena, which is arena 0. An arena reuses only the memory
/// that was freed in it, so all threads that create records must use the same arena.
pub fn share_main_arena() {
    let mut arena: c_uint = 0;
    let new = (&raw mut arena).cast();
    // SAFETY: jemalloc's manual gives the option this type. If the call fails, the thread keeps an arena of its own.
    unsafe { mallctl(c"thread.arena".as_ptr(), null_mut(), null_mut(), new, size_of::<c_uint>()) };
}

/// Turns huge pages on if the member is about to read a large file and does not serve clients yet. Call this before the
/// read, with the size of the file.
pub(crate) fn expect_file(bytes: u64) {
    let serves = SERVES.lock();
    if bytes >= LARGE_FILE_BYTES && !*serves {
        restore_huge_pages();
    }
}

/// Restores the huge page setting that the process started with. Also call this before starting another program, which
/// inherits the setting.
pub fn restore_huge_pages() {
    allow_huge_pages(HAD_HUGE_PAGES.load(Relaxed));
}

/// Turns huge pages off, because the member now serves. The pages that it already has stay huge.
pub fn end_huge_pages() {
    let mut serves = SERVES.lock();
    *serves = true;
    allow_huge_pages(false);
}

fn has_huge_pages() -> bool {
    prctl(libc::PR_GET_THP_DISABLE, 0) == 0
}

fn allow_huge_pages(allows: bool) {
    prctl(libc::PR_SET_THP_DISABLE, c_ulong::from(!allows));
}

fn prctl(option: libc::c_int, value: c_ulong) -> libc::c_int {
    let unused: c_ulong = 0;
    // SAFETY: both options take only numbers (see `prctl(2)`).
    unsafe { libc::prctl(option, value, unused, unused, unused) }
}

#[cfg(test)]
mod tests {
    use std::{ffi::CStr, ptr::null_mut};

    use tikv_jemalloc_sys::mallctl;

    /// # Safety
    /// The option must have the type `T`.
    unsafe fn read<T: Default>(option: &CStr) -> T {
        let (mut value, mut len) = (T::default(), size_of::<T>());
        // SAFETY: the pointers are valid, and `len` is the size of the value.
        let error = unsafe { mallctl(option.as_ptr(), (&raw mut value).cast(), &raw mut len, null_mut(), 0) };
        assert_eq!((error, len), (0, size_of::<T>()), "{option:?}");
        value
    }

    #[test]
    fn huge_pages_are_used_only_for_a_large_file_before_the_member_serves() {
        let may = super::HAD_HUGE_PAGES.load(super::Relaxed);
        let after_file = |bytes| {
            super::expect_file(bytes);
            super::has_huge_pages()
        };
        assert!(!super::has_huge_pages());
        assert_eq!([1 << 20, 1 << 30].map(after_file), [false, may]);
        super::end_huge_pages();
        assert!(!super::has_huge_pages() && !after_file(1 << 30));
    }

    #[test]
    fn threads_of_the_allocator_return_memory() {
        // SAFETY: jemalloc's manual gives these options these types.
        unsafe {
            assert!(read::<bool>(c"opt.background_thread"));
            assert_eq!(read::<isize>(c"opt.dirty_decay_ms"), 5000);
            assert_eq!(read::<usize>(c"opt.oversize_threshold"), 0);
            assert_eq!(read::<usize>(c"opt.lg_extent_max_active_fit"), 64);
        }
    }
}
