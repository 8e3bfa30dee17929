//! Incremental aggregates for views: count, sum, minimum, maximum and top N. Removing a row exactly
//! reverses the effect of adding it.

use std::collections::BTreeMap;

use super::bag::{Bag, Delta, Meter};
use super::equality::{NormalRow, ValueBag, replacement};
use super::query::AggregateFunction;
use super::ranked::RankedRow;
use super::row::{Pointer, Row, elements};
use crate::store::RankOrder;
use crate::values::number::Decimal;

/// Maximum number of integer digits in an input to a sum. Sums use fixed-point arithmetic, because
/// floating-point sums would depend on the order of changes.
const WHOLE_DIGITS: i64 = 28;
const PLACES: usize = 18;
const ONE: i128 = 10_i128.pow(PLACES as u32);
/// Estimated memory of one group, and of the first B-tree node that min and max need, in bytes.
const GROUP_BYTES: usize = 192;
const NODE_BYTES: usize = 624;

pub struct Aggregate {
    function: AggregateFunction,
    has_groups: bool,
    groups: BTreeMap<NormalRow, AggregateGroup>,
    /// The `group_by` member of each aggregated row, as it was written.
    names: ValueBag,
}

#[derive(Default)]
struct AggregateGroup {
    count: i64,
    /// The sum of the integer parts, and the sum of the fractional parts scaled by `ONE`.
    sums: [i128; 2],
    /// Number of inputs that are too large for the fixed-point sum.
    too_large: i64,
    /// The inputs of a minimum or maximum, best first.
    candidates: Bag<RankedRow>,
    /// The group's current output row, if any.
    row: Option<Row>,
}

impl Aggregate {
    pub fn new(function: AggregateFunction, has_groups: bool) -> Self {
        Self { function, has_groups, groups: BTreeMap::new(), names: ValueBag::default() }
    }

    pub fn apply(&mut self, delta: Delta, meter: &mut Meter) -> Delta {
        // An ungrouped aggregate has a result even for empty input, such as a count of 0.
        let mut changed = Vec::from_iter((!self.has_groups && self.groups.is_empty()).then(NormalRow::default));
        for (row, count) in delta {
            let mut members = elements(&row);
            let name = Row::from(self.has_groups.then(|| members.next()).flatten().unwrap_or_default());
            let (function, normal) = (self.function, NormalRow::of(&name));
            let is_used = self.group(&normal, meter).add(function, members.next().unwrap_or_default(), count, meter);
            if is_used && self.has_groups {
                self.names.add(&normal, name, count, meter);
            }
            changed.push(normal);
        }
        changed.dedup();
        changed.iter().flat_map(|name| self.recompute(name, meter)).collect()
    }

    fn group_bytes(&self, name: &NormalRow) -> usize {
        GROUP_BYTES
            + name.text().len()
            + if matches!(self.function, AggregateFunction::Min | AggregateFunction::Max) { NODE_BYTES } else { 0 }
    }

    fn group(&mut self, name: &NormalRow, meter: &mut Meter) -> &mut AggregateGroup {
        let bytes = self.group_bytes(name);
        self.groups.entry(name.clone()).or_insert_with(|| {
            meter.bytes += bytes;
            AggregateGroup::default()
        })
    }

    /// Recomputes a group's output row and returns the change.
    fn recompute(&mut self, name: &NormalRow, meter: &mut Meter) -> Delta {
        let Self { function, has_groups, .. } = *self;
        let key = self.names.representative(name).unwrap_or_default();
        let group = self.group(name, meter);
        let is_gone = has_groups && group.count == 0;
        let value = group.value(function).filter(|_| !is_gone);
        let row = value
            .map(|value| Row::from(if has_groups { format!(r#"{{"key":{key},"value":{value}}}"#) } else { value }));
        let previous = std::mem::replace(&mut group.row, row.clone());
        if is_gone {
            self.groups.remove(name);
            meter.bytes -= self.group_bytes(name);
        }
        replacement(previous, row)
    }
}

impl AggregateGroup {
    /// Adds or removes copies of `value`. Returns false if the function ignores such values.
    fn add(&mut self, function: AggregateFunction, value: &str, count: i64, meter: &mut Meter) -> bool {
        match function {
            AggregateFunction::Count => {}
            AggregateFunction::Sum => {
                let Some(number) = Decimal::of_json(value) else { return false };
                match number.split(WHOLE_DIGITS, PLACES as i64) {
                    Some(parts) => self.sums = [0, 1].map(|at| self.sums[at] + parts[at] * i128::from(count)),
                    None => self.too_large += count,
                }
            }
            AggregateFunction::Min | AggregateFunction::Max => {
                let order =
                    if function == AggregateFunction::Min { RankOrder::Ascending } else { RankOrder::Descending };
                let Some(ranked) = RankedRow::new(&value.into(), value, order) else { return false };
                self.candidates.add(ranked, count, meter);
            }
        }
        self.count += count;
        true
    }

    fn value(&self, function: AggregateFunction) -> Option<String> {
        match function {
            AggregateFunction::Count => Some(self.count.to_string()),
            AggregateFunction::Sum => (self.too_large == 0).then(|| decimal(self.sums)),
            AggregateFunction::Min | AggregateFunction::Max => {
                self.candidates.iter().next().map(|(best, _)| best.row.to_string())
            }
        }
    }
}

fn decimal([whole, places]: [i128; 2]) -> String {
    match (whole + places.div_euclid(ONE), places.rem_euclid(ONE)) {
        (whole, 0) => whole.to_string(),
        (whole @ ..0, places) => format!("-{}", decimal([-whole, -places])),
        (whole, places) => format!("{whole}.{places:0PLACES$}").trim_end_matches('0').to_owned(),
    }
}

/// The top-N operator, which keeps the first rows in the order of [`RankedRow`].
pub struct Top {
    count: i64,
    by: Pointer,
    order: RankOrder,
    best: Bag<RankedRow>,
    /// All rows outside the top N. They are kept because any of them may be promoted later.
    rest: Bag<RankedRow>,
}

impl Top {
    pub fn new(count: i64, by: Pointer, order: RankOrder) -> Self {
        Self { count, by, order, best: Bag::default(), rest: Bag::default() }
    }

    pub fn rows(&self) -> Delta {
        self.best.iter().map(|(ranked, count)| (ranked.row.clone(), count)).collect()
    }

    pub fn apply(&mut self, changes: Delta, meter: &mut Meter) -> Delta {
        let mut delta = Delta::new();
        for (row, count) in changes {
            let Some(ranked) = self.by.find(&row).and_then(|by| RankedRow::new(&row, by, self.order)) else { continue };
            let shortfall = if count < 0 { -count - self.rest.count(&ranked) } else { 0 };
            if shortfall > 0 {
                delta.push(self.promote(ranked.clone(), -shortfall, meter));
            }
            self.rest.add(ranked, count, meter);
        }
        while let Some((ranked, count)) = self.next_move() {
            delta.push(self.promote(ranked, count, meter));
        }
        delta
    }

    fn next_move(&self) -> Option<(RankedRow, i64)> {
        let (first, waiting) = self.rest.iter().next()?;
        if self.best.len < self.count {
            return Some((first.clone(), waiting.min(self.count - self.best.len)));
        }
        let (last, count) = self.best.iter().next_back().filter(|(last, _)| first < last)?;
        Some((last.clone(), -count.min(waiting)))
    }

    /// Moves `count` copies of a row from `rest` to `best`, or back if `count` is negative.
    fn promote(&mut self, ranked: RankedRow, count: i64, meter: &mut Meter) -> (Row, i64) {
        self.rest.add(ranked.clone(), -count, meter);
        self.best.add(ranked.clone(), count, meter);
        (ranked.row, count)
    }
}
