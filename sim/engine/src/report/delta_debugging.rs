//! Delta debugging: finds, among many items, the few that a failure needs.
use std::time::Instant;

/// The number of candidates, which are shortened lists of items, that are built and tested in one batch.
const CANDIDATES: usize = 32;

/// Removes as many items as possible while the failure still occurs. It tries to remove ever smaller groups of items,
/// beginning with the last items, and stops at the deadline `ends`. `first_failing` gets several candidate lists, and
/// returns the position of the first list that still fails.
pub fn minimise<T: Clone>(
    mut things: Vec<T>,
    ends: Instant,
    mut first_failing: impl FnMut(&[Vec<T>]) -> Option<usize>,
) -> Vec<T> {
    let mut size = things.len();
    while size > 0 && Instant::now() < ends {
        let without = |from: usize| [&things[..from], &things[(from + size).min(things.len())..]].concat();
        let places: Vec<_> = (0..things.len()).step_by(size).rev().collect();
        let smaller = places.chunks(CANDIDATES).find_map(|places| {
            let mut candidates: Vec<_> = places.iter().copied().map(without).collect();
            first_failing(&candidates).map(|at| candidates.swap_remove(at))
        });
        match smaller {
            Some(smaller) => things = smaller,
            None => size /= 2,
        }
        size = size.min(things.len());
    }
    things
}
