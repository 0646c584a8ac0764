//! The set of key ranges on which a role has one kind of permission (read or write). etcd's counterpart is
//! `server/auth/range_perm_cache.go`.
use bytes::Bytes;

use crate::{
    mvcc::{KeyRange, RangeEnd},
    proto::authpb::Permission,
};

/// The end of a range: the first key after it. Ends are ordered like keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Before(Bytes),
    Never,
}

/// A sorted list of `(start, end)` key ranges. No range overlaps or touches another one.
#[derive(Debug)]
pub struct Ranges(Vec<(Bytes, End)>);

/// Returns the key range that a permission covers, or `None` if it covers no keys.
pub fn range_of(permission: &Permission) -> Option<KeyRange> {
    let range = KeyRange::new(permission.key.clone(), permission.range_end.clone());
    (!range.start.is_empty() && !range.is_empty()).then_some(range)
}

impl Ranges {
    pub fn new<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Ranges {
        let bounds = |KeyRange { start, end }| match end {
            RangeEnd::Single => (start.clone(), End::Before([&start[..], b"\0"].concat().into())),
            RangeEnd::Before(end) => (start, End::Before(end)),
            RangeEnd::Unbounded => (start, End::Never),
        };
        let mut ranges: Vec<_> = permissions.filter_map(range_of).map(bounds).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|(start, end), (_, earlier_end)| {
            let touches = End::Before(start.clone()) <= *earlier_end;
            if touches && end > earlier_end {
                earlier_end.clone_from(end);
            }
            touches
        });
        Ranges(ranges)
    }

    pub fn borders(&self) -> impl Iterator<Item = &[u8]> {
        let ends = self.0.iter().filter_map(|(_, end)| if let End::Before(end) = end { Some(end) } else { None });
        self.0.iter().map(|(start, _)| start).chain(ends).map(|border| &border[..])
    }

    /// Returns the end of the range that contains `key`, or `None` if no range does.
    pub fn end_around(&self, key: &[u8]) -> Option<&End> {
        let (_, end) = self.0[..self.0.partition_point(|(start, _)| start <= key)].last()?;
        (!matches!(end, End::Before(end) if end <= key)).then_some(end)
    }
}
