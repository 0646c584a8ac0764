//! The heap profile. jemalloc samples about one allocation per 512 KiB, and dumps those that are still in use as text:
//!
//! ```text
//! heap_v2/524288
//! @ 0x55d0 0x55e8
//!   t*: 2: 4096 [0: 0]
//! ```
use std::{
    ffi::{CStr, CString, c_uint, c_void},
    fs, io,
    os::unix::ffi::OsStrExt,
    ptr::null_mut,
    sync::OnceLock,
    time::Duration,
};

use super::{
    format::{Frame, Writer},
    signal::unsampled,
};

/// jemalloc's `prof_backtrace_hook_t`. Its arguments are a buffer for the stack's addresses, an output for the number
/// of addresses stored, and the buffer's capacity.
type Walk = unsafe extern "C" fn(*mut *mut c_void, *mut c_uint, c_uint);

const WALK_OPTION: &CStr = c"experimental.hooks.prof_backtrace";
static WALK_OF_JEMALLOC: OnceLock<Walk> = OnceLock::new();

/// Turns on sampling. A profile covers only what is allocated after this call.
pub fn sample_allocations() -> io::Result<()> {
    let mut walk: Option<Walk> = None;
    let mut size = size_of_val(&walk);
    // SAFETY: the option is a pointer to such a function, and `size` is that of the variable.
    unsafe { tikv_jemalloc_sys::mallctl(WALK_OPTION.as_ptr(), (&raw mut walk).cast(), &mut size, null_mut(), 0) };
    let walk = walk.ok_or_else(|| io::Error::other("jemalloc cannot walk stacks"))?;
    WALK_OF_JEMALLOC.get_or_init(|| walk);
    // SAFETY: jemalloc's source gives the options these types.
    unsafe {
        control(WALK_OPTION, walk_unsampled as Walk)?;
        control(c"prof.active", true)
    }
}

unsafe extern "C" fn walk_unsampled(addresses: *mut *mut c_void, count: *mut c_uint, count_max: c_uint) {
    if let Some(walk) = WALK_OF_JEMALLOC.get() {
        // SAFETY: jemalloc's function gets the arguments that jemalloc has passed.
        unsampled(|| unsafe { walk(addresses, count, count_max) });
    }
}

pub fn profile() -> io::Result<Vec<u8>> {
    let file = tempfile::NamedTempFile::new()?;
    let path = CString::new(file.path().as_os_str().as_bytes())?;
    // SAFETY: this option takes a string, which outlives the call.
    unsafe { control(c"prof.dump", path.as_ptr()) }?;
    let mut writer = Writer::new([("inuse_objects", "count"), ("inuse_space", "bytes")], Duration::ZERO);
    for (stack, values) in samples(&fs::read_to_string(file.path())?) {
        let frames = stack.into_iter().flat_map(frames_at).collect::<Vec<_>>();
        // Skip the allocator's own frames, which would be at the top of every stack.
        let own = frames.iter().rposition(|frame| frame.function.contains("_rjem_")).map_or(0, |last| last + 1);
        writer.add(frames.into_iter().skip(own).skip_while(is_allocator), values);
    }
    Ok(writer.finish())
}

/// Returns whether a frame belongs to the allocator. It checks both the file and the name, because inlined functions
/// may have only their short names, and a release build has no file names.
fn is_allocator(frame: &Frame) -> bool {
    let name = frame.function.trim_start_matches('<');
    ["jemalloc", "/library/alloc/", "/library/core/"].iter().any(|part| frame.file.contains(part))
        || ["alloc::", "tikv_jemalloc", "__rust"].iter().any(|start| name.starts_with(start))
}

/// # Safety
/// The option must have the type `T`.
unsafe fn control<T>(option: &CStr, mut value: T) -> io::Result<()> {
    // SAFETY: the pointers are valid, and the length is that of the value.
    match unsafe {
        tikv_jemalloc_sys::mallctl(option.as_ptr(), null_mut(), null_mut(), (&raw mut value).cast(), size_of::<T>())
    } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Parses jemalloc's heap dump into one `(stack addresses, [allocations, bytes])` per stack. The sampled numbers are
/// scaled up to estimate the real totals.
fn samples(text: &str) -> Vec<(Vec<usize>, [i64; 2])> {
    let interval = text.lines().next().and_then(|line| line.strip_prefix("heap_v2/")?.parse::<f64>().ok());
    let sample = |block: &str| {
        let mut lines = block.lines();
        let addresses =
            lines.next()?.split_whitespace().map(|address| usize::from_str_radix(address.get(2..)?, 16).ok());
        let mut numbers = lines.next()?.split([':', ' ']).filter_map(|word| word.parse::<f64>().ok());
        let count = numbers.next().filter(|count| *count > 0.0)?;
        let bytes = numbers.next()?;
        let chance = 1.0 - (-bytes / count / interval?).exp();
        Some((addresses.collect::<Option<_>>()?, [count, bytes].map(|sampled| (sampled / chance) as i64)))
    };
    text.split("\n@").skip(1).filter_map(sample).collect()
}

/// Returns the frames at an address. There are several if functions were inlined.
fn frames_at(address: usize) -> Vec<Frame> {
    let mut frames = Vec::new();
    backtrace::resolve(address as *mut c_void, |symbol| {
        frames.push(Frame {
            function: symbol.name().map_or_else(|| format!("{address:#x}"), |name| format!("{name:#}")),
            file: symbol.filename().map(|file| file.display().to_string()).unwrap_or_default(),
            line: symbol.lineno().unwrap_or(0),
        });
    });
    frames
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_allocation_stands_for_many() {
        let text = "heap_v2/1000\n  t*: 3: 0 [0: 0]\n@ 0x1f 0x20\n  t*: 1: 10 [0: 0]\n  t0: 1: 10 [0: 0]\n\
                    @ 0x30\n  t*: 2: 200000 [0: 0]\n@ 0x40\n  t*: 0: 0 [0: 0]\n\nMAPPED_LIBRARIES:\n";
        assert_eq!(samples(text), [(vec![0x1f, 0x20], [100, 1_005]), (vec![0x30], [2, 200_000])]);
    }
}
