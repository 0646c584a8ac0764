//! Each trial has the expected outcome. A trial is an experiment that runs alongside the normal workload. For example,
//! a malformed request must get the right error, and a member must be able to start from a copy of intact data.
//!
//! How it checks: the faults of `faults/trials` record what they expect and what they got. In the expected text, `…` is
//! a wildcard.
use detcd_history::{Event, Stamped};

use super::shared::finding::{CHECKED, Checker, Finding, NOTHING, Violation};

pub struct Trials;

impl Checker for Trials {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let Event::Trial { subject, expected, got } = &event.event else { return Ok(NOTHING) };
        if expected.iter().any(|pattern| fits(pattern, got.trim_end())) {
            return Ok(CHECKED);
        }
        let legend =
            if expected.iter().any(|pattern| pattern.contains('…')) { " (… stands for anything)" } else { "" };
        Violation::new(&**subject, expected.join(", or ") + legend, &**got).report()
    }
}

fn fits(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('…') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('…').unwrap_or(("", rest));
    let between = text.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    between.is_some_and(|text| middle.split('…').try_fold(text, |text, part| Some(text.split_once(part)?.1)).is_some())
}

#[cfg(test)]
mod tests {
    use super::fits;

    #[test]
    fn all_parts_of_a_pattern_must_come_in_their_order() {
        for pattern in ["200 a b c", "…", "200 …", "… c", "200 …a…b…", "…a… c"] {
            assert!(fits(pattern, "200 a b c"), "{pattern}");
        }
        for pattern in ["200", "400 …", "…b", "…b…a…", "200 a b…b c", "…d…"] {
            assert!(!fits(pattern, "200 a b c"), "{pattern}");
        }
    }
}
