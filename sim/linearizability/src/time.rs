//! The times that a history gives its events.
use std::{mem::discriminant, ops::RangeInclusive};

use jiff::civil::Date;
use serde_json::Value;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// The time of an event. Only times of the same kind can be compared.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Time {
    /// A plain number of any unit, multiplied by one billion. It is not a float, because a float would round
    /// nanoseconds since 1970.
    Number(i128),
    /// A date with a time zone, in nanoseconds.
    Zoned(i128),
    /// A date without a time zone, in nanoseconds.
    Local(i128),
    /// A time in an unknown format. Such times are compared as strings, so their order is only a hint.
    Other(String),
}

impl Time {
    pub fn of_json(value: &Value) -> Time {
        match value {
            Value::String(text) => Time::of_text(text),
            other => Time::of_text(&other.to_string()),
        }
    }

    pub fn of_text(text: &str) -> Time {
        number(text).map(Time::Number).or_else(|| date(text)).unwrap_or_else(|| Time::Other(text.to_owned()))
    }

    /// Returns whether this time can be reliably compared with `other`.
    pub fn is_comparable(&self, other: &Time) -> bool {
        self.is_same_kind(other) && !matches!(self, Time::Other(_))
    }

    pub fn is_same_kind(&self, other: &Time) -> bool {
        discriminant(self) == discriminant(other)
    }
}

fn number(text: &str) -> Option<i128> {
    if let Ok(whole) = text.parse::<i128>() {
        return whole.checked_mul(NANOS_PER_SECOND);
    }
    let float = text.parse::<f64>().ok().filter(|float| float.abs() < 1e28)?;
    Some(float.trunc() as i128 * NANOS_PER_SECOND + (float.fract() * 1e9).round() as i128)
}

/// Reads RFC 3339, also with a space for `T`, a comma for the point, or no zone.
fn date(text: &str) -> Option<Time> {
    let (day, rest) = text.split_once(['T', 't', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-', ' ']).unwrap_or(rest.len()));
    let (clock, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, "0"));
    let [year, month, day] = parts(day, '-', [1000..=9999, 1..=12, 1..=31])?;
    let [hour, minute, second] = parts(clock, ':', [0..=23, 0..=59, 0..=60])?;
    // Only the month is looked up in the calendar, so that a leap second and 30 February are accepted and run over.
    let month_start = Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()?;
    let in_month = (((day - 1) * 24 + hour) * 60 + minute) * 60 + second;
    let seconds = i128::from(month_start.duration_since(Date::constant(1970, 1, 1)).as_secs()) + in_month;
    let nanos = seconds * NANOS_PER_SECOND + digits(format!("{fraction:0<9}").get(..9)?)?;
    let zone = zone.trim_start().replace(':', "");
    let offset_minutes = match zone.split_at_checked(1) {
        None if zone.is_empty() => return Some(Time::Local(nanos)),
        Some(("Z" | "z", "") | ("U", "TC")) => 0,
        Some((sign @ ("+" | "-"), offset)) if matches!(offset.len(), 2 | 4) => {
            let offset = digits(&format!("{offset:0<4}"))?;
            (offset / 100 * 60 + offset % 100) * if sign == "+" { 1 } else { -1 }
        }
        _ => return None,
    };
    Some(Time::Zoned(nanos - offset_minutes * 60 * NANOS_PER_SECOND))
}

fn parts(text: &str, between: char, ranges: [RangeInclusive<i128>; 3]) -> Option<[i128; 3]> {
    let parts: [i128; 3] = text.splitn(3, between).map(digits).collect::<Option<Vec<_>>>()?.try_into().ok()?;
    parts.iter().zip(&ranges).all(|(part, range)| range.contains(part)).then_some(parts)
}

fn digits(text: &str) -> Option<i128> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_ordered_by_what_they_mean() {
        #[track_caller]
        fn check(earlier: &str, later: &str, nanos: i128) {
            match [earlier, later].map(Time::of_text) {
                [Time::Number(from), Time::Number(to)]
                | [Time::Zoned(from), Time::Zoned(to)]
                | [Time::Local(from), Time::Local(to)] => assert_eq!(to - from, nanos),
                times => panic!("{times:?}"),
            }
        }
        check("9", "10.5", 1_500_000_000);
        check("-1.25", "1e0", 2_250_000_000);
        check("1798500000000000001", "1798500000000000002", NANOS_PER_SECOND);
        check("2026-12-31T23:59:59.9Z", "2027-01-01T00:00:00Z", 100_000_000);
        check("2026-01-01T12:00:00+02:00", "2026-01-01T05:30:01-0430", NANOS_PER_SECOND);
        check("2028-02-28 00:00:00,000", "2028-03-01 00:00:00", 2 * 86_400 * NANOS_PER_SECOND);
        check("2016-12-31T23:59:60Z", "2017-01-01T00:00:00Z", 0);
        check("2026-02-30 00:00:00", "2026-03-02 00:00:00", 0);
        check("9999-12-31T00:00:00Z", "9999-12-31T23:00:00-01", 86_400 * NANOS_PER_SECOND);
        for text in ["", "12:00:01", "NaN", "29-12-26 10:00:00", "2026-12-29T10:00:00 CET", "2026-12-29T10:00:00.é"] {
            assert_eq!(Time::of_text(text), Time::Other(text.to_owned()));
        }
    }
}
