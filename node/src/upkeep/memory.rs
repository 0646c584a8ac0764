//! Predicts how much memory a member needs, and decides what it must do to stay within its limit.
//!
//! The member must at all times be able to start again, and to load a leader's snapshot while it serves its old data.
//! Either takes memory for the *index*, which is all of the data but its long values.
use std::collections::VecDeque;

use crate::runtime::host::Memory;

/// Memory counts as permanently used once it has been in use for this many consecutive checks.
const LASTING_CHECKS: usize = 300;
/// The bytes of memory that the member counts for each watch. If watches use more, [`MemoryNeeds`] counts the excess
/// once it has been in use for [`LASTING_CHECKS`] checks.
pub const WATCH_BYTES: u64 = 1 << 10;
/// However short memory is, a checkpoint waits until values take the limit divided by this number. It would free too
/// little otherwise.
const ROOM_DIVISOR: u64 = 64;

/// What a member holds in memory, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Holdings {
    pub index: u64,
    pub watches: u64,
    /// The memory that is needed beside the index while the index is loaded.
    pub loader: u64,
    pub has_peers: bool,
}

#[derive(Debug, Default)]
pub struct Verdict {
    /// See [`MemoryPressure::room_for_values`](crate::shared::memory_pressure::MemoryPressure::room_for_values).
    pub room_for_values: Option<u64>,
    pub watches_max: Option<u64>,
    pub shortage: Option<Shortage>,
}

/// A reason to reject writes that add data.
#[derive(Debug)]
pub struct Shortage {
    pub reason: String,
    /// Whether the shortage ends by itself, with the next checkpoint or when a burst of requests is over.
    pub is_passing: bool,
}

#[derive(Default)]
pub struct MemoryNeeds {
    /// The memory that the process used apart from its holdings, at each of the last checks. Only the lowest value
    /// counts, so that a burst of requests, or a snapshot that is just being loaded, is not counted twice.
    beside: VecDeque<u64>,
}

impl MemoryNeeds {
    /// There is a shortage if the process uses or would need more than seven eighths of its limit. The last eighth is
    /// left for the operator's requests and for buffers, and new watches may take half of it.
    pub fn judge(&mut self, memory: &Memory, holdings: Holdings) -> Verdict {
        let Memory { used, values, max, ref limit } = *memory;
        let Holdings { index, watches, loader, has_peers } = holdings;
        if self.beside.len() == LASTING_CHECKS {
            self.beside.pop_front();
        }
        self.beside.push_back(used.saturating_sub(index + values + watches));
        let beside = *self.beside.iter().min().expect("this check is among them");
        let (loading, purpose) = match has_peers {
            true => (index + loader, "to load a leader's snapshot beside its own data"),
            false => (loader, "to load its data at a start"),
        };
        let lasting = beside + index + watches + loading;
        let allowed = max - max / 8;
        // A checkpoint begins when values take a third of the room, because more are put while it is being written.
        let room = (allowed.saturating_sub(lasting) / 3).max(max / ROOM_DIVISOR);
        let is_passing = lasting <= allowed && (values > room || used > allowed);
        let advice = match is_passing {
            true => "new values or requests fill it for now; write more slowly, or raise the limit",
            false => "delete keys and compact, or raise the limit",
        };
        let need = if used > allowed {
            Some(format!("uses {used} of at most {max} bytes of memory ({limit})"))
        } else if lasting + values > allowed {
            Some(format!("would use {} of at most {max} bytes of memory ({limit}) {purpose}", lasting + values))
        } else {
            None
        };
        // Some watches always fit, even if the data alone is too much, because many clients cannot do without them.
        let for_watches = match used > max - max / 16 {
            true => watches,
            false => (allowed + watches).saturating_sub(lasting + values).max(max / 16),
        };
        Verdict {
            // A value takes up to a quarter more memory than the bytes that were put.
            room_for_values: (values > room).then_some(room - room / 4),
            watches_max: Some(for_watches / WATCH_BYTES),
            shortage: need.map(|need| Shortage { reason: format!("the process {need}: {advice}"), is_passing }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn memory(used: u64) -> Memory {
        Memory { used: used * MB, values: 0, max: 800 * MB, limit: "memory.max".to_owned() }
    }

    fn index(megabytes: u64, has_peers: bool) -> Holdings {
        Holdings { index: megabytes * MB, loader: MB, has_peers, ..Holdings::default() }
    }

    /// Judges a process under a limit of 800 MB, which began with `idle` MB in use and now uses `used` MB.
    fn judge(idle: u64, used: u64, holdings: Holdings) -> Verdict {
        let mut needs = MemoryNeeds::default();
        assert!(needs.judge(&memory(idle), Holdings::default()).shortage.is_none());
        needs.judge(&memory(used), holdings)
    }

    #[test]
    fn a_member_with_peers_keeps_room_for_a_second_copy_of_its_index() {
        let reason = |idle, used, holdings| judge(idle, used, holdings).shortage.map(|shortage| shortage.reason);
        assert_eq!(reason(10, 360, index(350, false)), None);
        assert!(reason(10, 360, index(350, true)).unwrap().contains("a leader's snapshot"));
        assert_eq!(reason(10, 310, index(300, true)), None);
        assert!(reason(200, 500, index(300, true)).is_some(), "what the process always uses counts");
        assert_eq!(reason(10, 690, index(300, true)), None, "it is loading a snapshot now");
        assert!(reason(10, 710, index(1, true)).unwrap().contains("uses 710000000 of"));
    }

    #[test]
    fn memory_that_connections_take_later_counts_once_it_lasts() {
        let mut needs = MemoryNeeds::default();
        needs.judge(&memory(10), Holdings::default());
        let first_alarm = (1..1_000).find(|_| needs.judge(&memory(450), index(300, true)).shortage.is_some());
        assert_eq!(first_alarm, Some(LASTING_CHECKS));
    }

    #[test]
    fn values_first_bring_a_checkpoint_forward_and_then_stop_writes_until_it_is_done() {
        let judge = |megabytes, values| {
            let memory = Memory { values: values * MB, ..memory(10 + megabytes + values) };
            MemoryNeeds::default().judge(&memory, index(megabytes, true))
        };
        let with = |values| judge(50, values);
        assert_eq!(with(190).room_for_values, None);
        assert!(with(200).room_for_values.is_some() && with(580).shortage.is_none());
        assert!(with(600).shortage.unwrap().is_passing);
        assert!(!judge(350, 20).shortage.unwrap().is_passing);
    }

    #[test]
    fn watches_are_still_accepted_when_writes_are_stopped_but_not_up_to_the_limit() {
        let room = |used, megabytes| judge(10, used, index(megabytes, true)).watches_max;
        assert_eq!(room(110, 100), Some((700 - 10 - 201) * MB / WATCH_BYTES));
        assert_eq!(room(410, 400), Some(50 * MB / WATCH_BYTES));
        assert_eq!(room(760, 400), Some(0));
    }
}
