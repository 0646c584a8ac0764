//! Decides the compares of a transaction.
//!
//! Later entries wait for this, and a transaction may compare all keys thousands of times. So if it compares several ranges, each key is
//! read once. The ends of the ranges cut the keys into segments, and a compare is decided by what its segments contain.
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::command::{Compare, Relation, Target, Txn};
use crate::mvcc::{Fields, KeyRange, RangeEnd, Record, Store};

/// Records whose extremes are found together. Most batches then need no search for an unwanted operand.
const BATCH: usize = 256;

pub(super) struct Compares<'a> {
    store: &'a Store,
    /// Segment `i` has the keys from border `i` to before the next one. Empty if each compare reads its own keys.
    borders: Vec<&'a [u8]>,
    columns: BTreeMap<Field, Column<'a>>,
    /// One more than the longest operand has. The rest of a value changes no result.
    value_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Field {
    Version,
    Created,
    Modified,
    Lease,
    Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Compared<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}

/// The least and the greatest operand. `None` if there is no key.
type Extremes<'a> = Option<(Compared<'a>, Compared<'a>)>;

/// What the segments contain in one field.
struct Column<'a> {
    /// A binary tree: place `i` covers the places `2 i` and `2 i + 1`. The second half are the segments.
    extremes: Vec<Extremes<'a>>,
    /// The operands from which a compare wants all keys to differ, in ascending order.
    unwanted: Vec<Compared<'a>>,
    /// Those of them that were found, and where.
    found: BTreeSet<(Compared<'a>, usize)>,
}

impl<'a> Compares<'a> {
    /// Prepares for the compares of the transaction, and of all that are nested in it.
    pub fn of(store: &'a Store, txn: &'a Txn) -> Compares<'a> {
        let mut compares = Compares { store, borders: Vec::new(), columns: BTreeMap::new(), value_bytes: 0 };
        let wide = txn.range_compares();
        if wide.len() > 1 {
            compares.prepare(&wide);
        }
        compares
    }

    fn prepare(&mut self, wide: &[&'a Compare]) {
        self.borders = wide
            .iter()
            .flat_map(|compare| [Some(&compare.range.start[..]), end_of(&compare.range)])
            .flatten()
            .collect();
        self.borders.sort();
        self.borders.dedup();
        let count = self.borders.len();
        // For each segment, the farthest end of the compares that begin there.
        let mut ends = vec![0; count];
        for compare in wide {
            let Some((field, operand)) = split(&compare.target) else { continue };
            let segments = self.segments(&compare.range);
            ends[segments.start] = ends[segments.start].max(segments.end);
            if let Compared::Bytes(bytes) = operand {
                self.value_bytes = self.value_bytes.max(bytes.len() + 1);
            }
            let column = self.columns.entry(field).or_insert_with(|| Column::new(count));
            if compare.relation == Relation::NotEqual {
                column.unwanted.push(operand);
            }
        }
        self.columns.values_mut().for_each(|column| column.unwanted.sort());
        let mut compared_until = 0;
        for (segment, end) in ends.into_iter().enumerate() {
            compared_until = compared_until.max(end);
            if segment < compared_until {
                self.read(segment);
            }
        }
        self.columns.values_mut().for_each(Column::finish);
    }

    fn read(&mut self, segment: usize) {
        let mut records = self.store.live_between(self.borders[segment], self.borders.get(segment + 1).copied());
        let bytes_max = self.value_bytes;
        let cut_value = |fields: &Fields<'a>| &fields.value[..fields.value.len().min(bytes_max)];
        loop {
            let batch: Vec<_> = records.by_ref().take(BATCH).map(Record::fields).collect();
            for (field, column) in &mut self.columns {
                match field {
                    Field::Version => column.add(segment, &batch, |fields| fields.version, Compared::Number),
                    Field::Created => column.add(segment, &batch, |fields| fields.created.0, Compared::Number),
                    Field::Modified => column.add(segment, &batch, |fields| fields.position.main, Compared::Number),
                    Field::Lease => column.add(segment, &batch, |fields| fields.lease.0, Compared::Number),
                    Field::Value => column.add(segment, &batch, cut_value, Compared::Bytes),
                }
            }
            if batch.len() < BATCH {
                return;
            }
        }
    }

    fn segments(&self, range: &KeyRange) -> Range<usize> {
        let place = |key: &[u8]| self.borders.partition_point(|border| *border < key);
        place(&range.start)..end_of(range).map_or(self.borders.len(), place)
    }

    /// Whether all keys in the range satisfy the compare. An empty range counts as one key that does not exist.
    pub fn holds(&self, compare: &Compare) -> bool {
        let Some((field, operand)) = split(&compare.target) else { return satisfies(None, compare) };
        let Some(column) = self.columns.get(&field).filter(|_| compare.is_of_range()) else {
            return holds_for_each(self.store, compare);
        };
        let segments = self.segments(&compare.range);
        match column.extremes_of(segments.clone()) {
            None => satisfies(None, compare),
            Some(_) if compare.relation == Relation::NotEqual => {
                column.found.range((operand, segments.start)..(operand, segments.end)).next().is_none()
            }
            Some((least, greatest)) => [least, greatest].iter().all(|own| accepts(compare.relation, own.cmp(&operand))),
        }
    }
}

impl<'a> Column<'a> {
    fn new(segments: usize) -> Column<'a> {
        Column { extremes: vec![None; 2 * segments], unwanted: Vec::new(), found: BTreeSet::new() }
    }

    fn add<T: Ord + Copy>(
        &mut self,
        segment: usize,
        batch: &[Fields<'a>],
        of: impl Fn(&Fields<'a>) -> T + Clone,
        operand: impl Fn(T) -> Compared<'a>,
    ) {
        let own = batch.iter().map(of);
        let Some(least) = own.clone().min().map(&operand) else { return };
        let greatest = own.clone().max().map_or(least, &operand);
        let place = self.extremes.len() / 2 + segment;
        self.extremes[place] = join(self.extremes[place], Some((least, greatest)));
        let below = self.unwanted.partition_point(|unwanted| *unwanted < least);
        let within = &self.unwanted[below..self.unwanted.partition_point(|unwanted| *unwanted <= greatest)];
        if !within.is_empty() {
            let found = own.map(&operand).filter(|own| within.binary_search(own).is_ok());
            self.found.extend(found.map(|own| (own, segment)));
        }
    }

    fn finish(&mut self) {
        for place in (1..self.extremes.len() / 2).rev() {
            self.extremes[place] = join(self.extremes[2 * place], self.extremes[2 * place + 1]);
        }
    }

    fn extremes_of(&self, segments: Range<usize>) -> Extremes<'a> {
        let first = self.extremes.len() / 2;
        let mut places = first + segments.start..first + segments.end;
        let mut extremes = None;
        while !places.is_empty() {
            extremes = join(extremes, join(self.extremes[places.start], self.extremes[places.end - 1]));
            places = places.start.div_ceil(2)..places.end / 2;
        }
        extremes
    }
}

fn join<'a>(one: Extremes<'a>, other: Extremes<'a>) -> Extremes<'a> {
    match (one, other) {
        (Some(one), Some(other)) => Some((one.0.min(other.0), one.1.max(other.1))),
        _ => one.or(other),
    }
}

impl Field {
    fn of<'a>(self, fields: &Fields<'a>) -> Compared<'a> {
        match self {
            Field::Version => Compared::Number(fields.version),
            Field::Created => Compared::Number(fields.created.0),
            Field::Modified => Compared::Number(fields.position.main),
            Field::Lease => Compared::Number(fields.lease.0),
            Field::Value => Compared::Bytes(fields.value),
        }
    }
}

/// `None` for a field that this version does not know.
fn split(target: &Target) -> Option<(Field, Compared<'_>)> {
    Some(match target {
        Target::Version(number) => (Field::Version, Compared::Number(*number)),
        Target::Created(number) => (Field::Created, Compared::Number(*number)),
        Target::Modified(number) => (Field::Modified, Compared::Number(*number)),
        Target::Lease(number) => (Field::Lease, Compared::Number(*number)),
        Target::Value(bytes) => (Field::Value, Compared::Bytes(bytes)),
        Target::Unknown => return None,
    })
}

fn end_of(range: &KeyRange) -> Option<&[u8]> {
    if let RangeEnd::Before(end) = &range.end { Some(end) } else { None }
}

fn holds_for_each(store: &Store, compare: &Compare) -> bool {
    let mut records = store.live(&compare.range).peekable();
    if records.peek().is_none() {
        return satisfies(None, compare);
    }
    records.all(|record| satisfies(Some(record), compare))
}

fn satisfies(record: Option<&Record>, compare: &Compare) -> bool {
    let order = match (split(&compare.target), record) {
        (None, _) => Ordering::Equal,
        (Some((Field::Value, _)), None) => return false,
        (Some((_, operand)), None) => Compared::Number(0).cmp(&operand),
        (Some((field, operand)), Some(record)) => field.of(&record.fields()).cmp(&operand),
    };
    accepts(compare.relation, order)
}

fn accepts(relation: Relation, order: Ordering) -> bool {
    match relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
        Relation::Unknown => true,
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::{state_machine::command::Op, types::LeaseId};

    fn compare() -> impl Strategy<Value = Compare> {
        use Relation::*;
        let relation = select(vec![Equal, Greater, Less, NotEqual, Unknown]);
        (1..24u8, prop::option::of(0..24u8), relation, 0..6usize, 0..4u8).prop_map(
            |(start, end, relation, field, than)| {
                let number = i64::from(than);
                let target = match field {
                    0 => Target::Version(number),
                    1 => Target::Created(5 * number),
                    2 => Target::Modified(7 * number),
                    3 => Target::Lease(number),
                    4 => Target::Value(vec![than].into()),
                    _ => Target::Unknown,
                };
                Compare { range: KeyRange::new(vec![start].into(), Vec::from_iter(end).into()), relation, target }
            },
        )
    }

    proptest! {
        #[test]
        fn compares_that_are_decided_together_have_the_results_that_they_have_alone(
            writes in vec((1..24u8, 0..4u8, 0..3i64), 0..30),
            [outer, nested] in [vec(compare(), 0..30), vec(compare(), 0..30)],
        ) {
            let mut store = Store::default();
            for (key, value, lease) in writes {
                let mut writer = store.write();
                match value {
                    0 => _ = writer.delete(&KeyRange::single(vec![key].into())),
                    _ => drop(writer.put(&[key], &vec![value; 1 + usize::from(key % 3)], LeaseId(lease))),
                }
                writer.finish();
            }
            let inner = Op::Txn(Txn { compare: nested.clone(), ..Txn::default() });
            let txn = Txn { compare: outer.clone(), success: Vec::new(), failure: vec![inner] };
            let compares = Compares::of(&store, &txn);
            for compare in outer.iter().chain(&nested) {
                prop_assert_eq!(compares.holds(compare), holds_for_each(&store, compare), "{:?}", compare);
            }
        }
    }
}
