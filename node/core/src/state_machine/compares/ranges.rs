//! Decides many compares of ranges, and reads each key once for that.
//!
//! One pass goes from border to border of the ranges, and reads the keys between them in batches. At its end, a compare is decided by the batches since
//! its start: by their least and their greatest value, or by whether one of them had the operand.
use super::field::{Compared, Field, accepts, satisfies, split};
use crate::{
    mvcc::{Cursor, Fields, RangeEnd, Record, Store, sort_keys},
    state_machine::command::{Compare, Relation},
};

/// The most records in a batch. Most batches need no search for an unwanted operand.
const BATCH_LEN_MAX: usize = 256;

/// The result of each compare. None of their ranges may be empty or a single key.
pub fn decide<'a>(store: &'a Store, compares: impl Iterator<Item = &'a Compare>) -> Vec<bool> {
    let mut pass = Pass::new(store);
    let mut cases = Vec::new();
    // The start and the end of each range, with the place of its case.
    let mut borders: Vec<(&[u8], usize)> = Vec::new();
    for compare in compares {
        let Some(case) = Case::of(compare) else {
            cases.push(State::Decided(satisfies(None, compare)));
            continue;
        };
        borders.push((&compare.range.start, cases.len()));
        if let RangeEnd::Before(end) = &compare.range.end {
            borders.push((end, cases.len()));
        }
        pass.expect(&case);
        cases.push(State::Ahead(case));
    }
    pass.columns.iter_mut().flatten().for_each(Column::begin);
    let mut open = 0;
    for ranked in sort_keys(borders.len(), |at| borders[at].0) {
        let (border, place) = borders[ranked.at as usize];
        if open == 0 {
            pass.cursor.skip_to(border);
        } else {
            pass.read_before(Some(border));
        }
        cases[place] = match cases[place] {
            State::Ahead(case) => {
                open += 1;
                State::Open { case, first_batch: pass.batches }
            }
            state => {
                open -= 1;
                State::Decided(pass.result(state))
            }
        };
    }
    // These ranges have no end.
    if open > 0 {
        pass.read_before(None);
    }
    cases.into_iter().map(|state| pass.result(state)).collect()
}

/// A compare without its range. It is small, because the pass visits the compares in no order.
#[derive(Clone, Copy)]
struct Case<'a> {
    field: Field,
    relation: Relation,
    operand: Compared<'a>,
    holds_without_keys: bool,
}

impl<'a> Case<'a> {
    /// `None` if the keys do not matter.
    fn of(compare: &'a Compare) -> Option<Case<'a>> {
        let (field, operand) = split(&compare.target)?;
        Some(Case { field, relation: compare.relation, operand, holds_without_keys: satisfies(None, compare) })
    }
}

#[derive(Clone, Copy)]
enum State<'a> {
    Ahead(Case<'a>),
    Open { case: Case<'a>, first_batch: u32 },
    Decided(bool),
}

struct Pass<'a> {
    cursor: Cursor<'a>,
    /// One for each field that is compared.
    columns: [Option<Column<'a>>; Field::COUNT],
    /// One more than the longest operand has. The rest of a value changes no result.
    value_bytes: usize,
    /// The number of batches so far. None of them is empty.
    batches: u32,
    batch: Vec<Fields<'a>>,
}

impl<'a> Pass<'a> {
    fn new(store: &'a Store) -> Pass<'a> {
        Pass { cursor: store.cursor(), columns: Default::default(), value_bytes: 0, batches: 0, batch: Vec::new() }
    }

    fn expect(&mut self, case: &Case<'a>) {
        let column = self.columns[case.field as usize].get_or_insert_with(|| Column::of(case.field));
        if case.relation == Relation::NotEqual {
            column.unwanted.push(case.operand);
        }
        if let Compared::Bytes(bytes) = case.operand {
            self.value_bytes = self.value_bytes.max(bytes.len() + 1);
        }
    }

    fn read_before(&mut self, end: Option<&[u8]>) {
        let cut_value = |fields: &Fields<'a>| &fields.value[..fields.value.len().min(self.value_bytes)];
        loop {
            let records = std::iter::from_fn(|| self.cursor.next_before(end));
            self.batch.clear();
            self.batch.extend(records.take(BATCH_LEN_MAX).map(Record::fields));
            if self.batch.is_empty() {
                return;
            }
            let number = self.batches;
            for column in self.columns.iter_mut().flatten() {
                let batch = self.batch.iter();
                match column.field {
                    Field::Version => column.add(number, batch.map(|fields| fields.version), Compared::Number),
                    Field::Created => column.add(number, batch.map(|fields| fields.created.0), Compared::Number),
                    Field::Modified => column.add(number, batch.map(|fields| fields.position.main), Compared::Number),
                    Field::Lease => column.add(number, batch.map(|fields| fields.lease.0), Compared::Number),
                    Field::Value => column.add(number, batch.map(cut_value), Compared::Bytes),
                }
            }
            self.batches += 1;
            if self.batch.len() < BATCH_LEN_MAX {
                return;
            }
        }
    }

    /// For a compare whose keys were all read.
    fn result(&self, state: State<'a>) -> bool {
        match state {
            State::Ahead(_) => unreachable!("the start of a range is below its end"),
            State::Open { case, first_batch } if first_batch == self.batches => case.holds_without_keys,
            State::Open { case, first_batch } => {
                self.columns[case.field as usize].as_ref().expect("it was expected").satisfies(&case, first_batch)
            }
            State::Decided(result) => result,
        }
    }
}

/// What the batches so far have in one field.
struct Column<'a> {
    field: Field,
    /// Each batch whose least value is below those of all later ones, with that value. The last batch is always one of them.
    least: Vec<(u32, Compared<'a>)>,
    /// The same for the greatest value.
    greatest: Vec<(u32, Compared<'a>)>,
    /// The operands from which a compare wants all keys to differ, in ascending order.
    unwanted: Vec<Compared<'a>>,
    /// For each of them, the last batch that had it.
    found: Vec<Option<u32>>,
}

impl<'a> Column<'a> {
    fn of(field: Field) -> Column<'a> {
        Column { field, least: Vec::new(), greatest: Vec::new(), unwanted: Vec::new(), found: Vec::new() }
    }

    fn begin(&mut self) {
        self.unwanted.sort_unstable();
        self.unwanted.dedup();
        self.found = vec![None; self.unwanted.len()];
    }

    fn add<T: Ord + Copy>(
        &mut self,
        batch: u32,
        values: impl Iterator<Item = T> + Clone,
        compared: impl Fn(T) -> Compared<'a>,
    ) {
        let extremes = [values.clone().min(), values.clone().max()];
        let [least, greatest] = extremes.map(|value| compared(value.expect("no batch is empty")));
        while self.least.pop_if(|(_, earlier)| *earlier >= least).is_some() {}
        while self.greatest.pop_if(|(_, earlier)| *earlier <= greatest).is_some() {}
        self.least.push((batch, least));
        self.greatest.push((batch, greatest));
        let below = self.unwanted.partition_point(|unwanted| *unwanted < least);
        if self.unwanted.get(below).is_none_or(|first| *first > greatest) {
            return;
        }
        let within = &self.unwanted[below..];
        let within = &within[..if least == greatest { 1 } else { within.partition_point(|other| *other <= greatest) }];
        for at in values.filter_map(|value| within.binary_search(&compared(value)).ok()) {
            self.found[below + at] = Some(batch);
        }
    }

    /// Whether all keys from this batch on satisfy the compare.
    fn satisfies(&self, case: &Case<'a>, first_batch: u32) -> bool {
        if case.relation == Relation::NotEqual {
            let at = self.unwanted.binary_search(&case.operand).expect("it was expected");
            return self.found[at].is_none_or(|batch| batch < first_batch);
        }
        [&self.least, &self.greatest].into_iter().all(|extremes| {
            let (_, extreme) = extremes[extremes.partition_point(|(batch, _)| *batch < first_batch)];
            accepts(case.relation, extreme.cmp(&case.operand))
        })
    }
}
