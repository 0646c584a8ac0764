//! Decides many compares of ranges, and reads each key once for that.
//!
//! One pass goes from border to border of the ranges, and reads the keys between them in batches. At its end, a compare is decided by the batches since
//! its start.
use super::{
    column::{Column, Value},
    demand::{Demand, Field},
};
use crate::{
    mvcc::{Cursor, KeyList, KeyRange, RangeEnd, Record, Store},
    state_machine::command::Relation,
};

/// The most records in a batch. They stay in the processor's cache until each column has read them.
const BATCH_LEN_MAX: usize = 256;

#[derive(Default)]
pub struct RangeCompares {
    /// The start of each range, and then its end. That is empty if the range has none.
    borders: KeyList,
    cases: Vec<Case>,
}

/// A compare without its range.
#[derive(Clone, Copy)]
pub struct Case {
    /// A value is a place in the list of all values.
    pub demand: Demand<u32>,
    /// The id of its transaction.
    pub txn: u32,
}

impl RangeCompares {
    /// The range must not be empty or a single key.
    pub fn push(&mut self, range: &KeyRange, case: Case) {
        self.borders.push(&range.start);
        self.borders.push(if let RangeEnd::Before(end) = &range.end { end } else { &[] });
        self.cases.push(case);
    }

    /// Calls `fail` with the transaction of each compare that does not hold.
    pub fn decide(&self, store: &Store, values: &KeyList, mut fail: impl FnMut(u32)) {
        let demand_of = |case: &Case| case.demand.map(|at| values.get(at));
        let mut pass = Pass::new(store, self.cases.iter().map(demand_of));
        let sorted = self.borders.sorted();
        let borders = || {
            let all = || sorted.iter().map(|(key, at)| Border { key, case: at as usize / 2, is_end: at % 2 == 1 });
            let missing = all().take_while(|border| border.key.is_empty()).filter(Border::is_missing);
            all().filter(|border| !border.is_missing()).chain(missing)
        };
        // In such a short loop the processor waits for many cases at once.
        let ending: Vec<_> = borders().filter(|border| border.is_end).map(|border| border.case).collect();
        let mut ending = Vec::from_iter(ending.iter().map(|case| self.cases[*case])).into_iter();
        let mut first_batches = vec![0; self.cases.len()];
        let mut open = 0;
        for border in borders() {
            match open {
                0 => pass.cursor.skip_to(border.key),
                _ => pass.read_before((!border.is_missing()).then_some(border.key)),
            }
            if border.is_end {
                open -= 1;
                let case = ending.next().expect("there is one for each end");
                if !pass.is_met_since(first_batches[border.case], demand_of(&case)) {
                    fail(case.txn);
                }
            } else {
                open += 1;
                first_batches[border.case] = pass.batches;
            }
        }
    }
}

struct Border<'a> {
    key: &'a [u8],
    case: usize,
    is_end: bool,
}

impl Border<'_> {
    fn is_missing(&self) -> bool {
        self.is_end && self.key.is_empty()
    }
}

struct Pass<'a> {
    cursor: Cursor<'a>,
    /// Only the fields that are compared have columns.
    numbers: [Option<Column<i64>>; Field::COUNT],
    values: Option<Column<Value<'a>>>,
    /// One more than the longest operand has. The rest of a value changes no result.
    value_bytes: usize,
    /// The number of batches so far. None of them is empty.
    batches: u32,
    batch: Vec<([i64; Field::COUNT], &'a [u8])>,
}

impl<'a> Pass<'a> {
    fn new(store: &'a Store, demands: impl Iterator<Item = Demand<&'a [u8]>>) -> Pass<'a> {
        fn expect<T>(unwanted: &mut Option<Vec<T>>, relation: Relation, operand: T) {
            unwanted.get_or_insert_default().extend((relation == Relation::NotEqual).then_some(operand));
        }
        let mut numbers = [const { None }; Field::COUNT];
        let mut values = None;
        let mut value_bytes = 0;
        for demand in demands {
            match demand {
                Demand::Number(field, relation, number) => expect(&mut numbers[field as usize], relation, number),
                Demand::Value(relation, value) => {
                    expect(&mut values, relation, Value::of(value));
                    value_bytes = value_bytes.max(value.len() + 1);
                }
                Demand::Fixed(_) => {}
            }
        }
        Pass {
            cursor: store.cursor(),
            numbers: numbers.map(|unwanted| unwanted.map(Column::new)),
            values: values.map(Column::new),
            value_bytes,
            batches: 0,
            batch: Vec::new(),
        }
    }

    fn read_before(&mut self, end: Option<&[u8]>) {
        loop {
            self.batch.clear();
            while self.batch.len() < BATCH_LEN_MAX
                && let Some(fields) = self.cursor.next_before(end).map(Record::fields)
            {
                self.batch.push((Field::all_of(&fields), &fields.value[..fields.value.len().min(self.value_bytes)]));
            }
            if self.batch.is_empty() {
                return;
            }
            for (field, column) in self.numbers.iter_mut().enumerate() {
                if let Some(column) = column {
                    column.add(self.batches, self.batch.iter().map(|(numbers, _)| numbers[field]));
                }
            }
            if let Some(column) = &mut self.values {
                column.add(self.batches, self.batch.iter().map(|(_, value)| Value::of(value)));
            }
            self.batches += 1;
            if self.batch.len() < BATCH_LEN_MAX {
                return;
            }
        }
    }

    fn is_met_since(&self, first_batch: u32, demand: Demand<&'a [u8]>) -> bool {
        match demand {
            _ if first_batch == self.batches => demand.is_met_by(None),
            Demand::Number(field, relation, number) => {
                self.numbers[field as usize].as_ref().expect("it was expected").all_have(relation, number, first_batch)
            }
            Demand::Value(relation, value) => {
                self.values.as_ref().expect("it was expected").all_have(relation, Value::of(value), first_batch)
            }
            Demand::Fixed(result) => result,
        }
    }
}
