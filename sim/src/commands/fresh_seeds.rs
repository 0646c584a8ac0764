//! Seeds that no earlier sweep has used. Old seeds hide bugs, because the bugs that they found have been fixed.
//!
//! The seeds are derived from the date, so that all shards of a sweep get the same ones. The first seed of 24 December
//! 2026 is 20261224000001.
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::civil::date;

/// The number of seeds that are reserved for each day.
pub const A_DAY: u64 = 999_999;

/// Returns the first seed of this day, in UTC.
pub fn first(now: SystemTime) -> u64 {
    let today = date(1970, 1, 1).saturating_add(now.duration_since(UNIX_EPOCH).unwrap_or_default());
    let digits = (today.year() as u64 * 100 + today.month() as u64) * 100 + today.day() as u64;
    digits * (A_DAY + 1) + 1
}

/// Returns the first seed of the day to which this seed belongs.
pub fn first_of_day(seed: u64) -> u64 {
    seed - seed % (A_DAY + 1) + 1
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECONDS_A_DAY: u64 = 86_400;

    #[test]
    fn each_day_has_its_seeds() {
        let first = |days: u64| first(UNIX_EPOCH + Duration::from_secs(days * SECONDS_A_DAY + 86_399));
        assert_eq!([first(0), first(58), first(59)], [19700101000001, 19700228000001, 19700301000001]);
        assert_eq!([first(11_016), first(11_017)], [20000229000001, 20000301000001]);
        assert_eq!([first(20_811), first(20_818)], [20261224000001, 20261231000001]);
        assert_eq!(first_of_day(20261224000017), 20261224000001);
    }
}
