//! Reference semantics of reads: computes a key's JSON value from its live entries.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::dot::Dot;
use serde_json::{Map, Value};

use super::types::EntryContent;

/// Live entries, grouped by location (a key and a path within it).
pub type Cells = BTreeMap<Cell, Vec<(Dot, EntryContent)>>;

/// Returns the value of the key whose live entries are in `cells`, or `None` if there are no
/// entries.
pub fn of_key(data_type: DataType, cells: &Cells) -> Option<Value> {
    let less_deleted = |(cell, entries): (&Cell, &Vec<(Dot, EntryContent)>)| {
        let mut entries = entries.clone();
        let deleted = cells.get(&cell.baselines()).map_or(0, |baselines| deleted(cell.leaf, &entries, baselines));
        if let Some((_, content)) = entries.iter_mut().max()
            && let Some(total) = content.total()
        {
            *content = EntryContent::Total(total - deleted);
        }
        (cell.clone(), entries)
    };
    let cells: Cells = cells.iter().filter(|(cell, _)| cell.has_value()).map(less_deleted).collect();
    match data_type {
        DataType::Map | DataType::Pair => of_map(0, cells.iter()),
        _ => cells.values().find(|entries| !entries.is_empty()).map(|entries| of_cell(data_type, entries)),
    }
}

/// Returns the value that a write response reports for a key without entries.
pub fn empty_value(data_type: DataType) -> Value {
    match data_type {
        DataType::GSet | DataType::OrSet | DataType::RwSet | DataType::TwoPSet | DataType::MvRegister => {
            Value::Array(Vec::new())
        }
        DataType::Map | DataType::Pair => Value::Object(Map::new()),
        DataType::GCounter
        | DataType::PnCounter
        | DataType::BCounter
        | DataType::LexCounter
        | DataType::LwwRegister
        | DataType::EwFlag
        | DataType::DwFlag
        | DataType::MaxRegister
        | DataType::MinRegister
        | DataType::IVar
        | DataType::Expiry
        | DataType::Baseline
        | DataType::Repeat
        | DataType::Fold
        | DataType::Catalog => Value::Null,
    }
}

/// The locations nested under one map field, each with its live entries.
type Leaves<'a> = Vec<(&'a Cell, &'a Vec<(Dot, EntryContent)>)>;

fn of_map<'c>(depth: usize, cells: impl Iterator<Item = (&'c Cell, &'c Vec<(Dot, EntryContent)>)>) -> Option<Value> {
    let mut fields: BTreeMap<String, Leaves<'_>> = BTreeMap::new();
    for (cell, entries) in cells.filter(|(_, entries)| !entries.is_empty()) {
        fields.entry(cell.path[depth].to_string()).or_default().push((cell, entries));
    }
    let field = |(name, cells): (String, Leaves<'_>)| {
        let (leaves, inner): (Vec<_>, Vec<_>) = cells.into_iter().partition(|(cell, _)| cell.path.len() == depth + 1);
        let leaves = leaves.into_iter().map(|(cell, entries)| (cell.leaf.name().into(), of_cell(cell.leaf, entries)));
        let mut types: Map<String, Value> = leaves.collect();
        if let Some(inner) = of_map(depth + 1, inner.into_iter()) {
            types.insert("map".into(), inner);
        }
        (name, Value::Object(types))
    };
    (!fields.is_empty()).then(|| Value::Object(fields.into_iter().map(field).collect()))
}

fn of_cell(leaf: DataType, entries: &[(Dot, EntryContent)]) -> Value {
    let contents = || entries.iter().map(|(_, content)| content);
    match leaf {
        DataType::GCounter | DataType::PnCounter | DataType::BCounter | DataType::LexCounter => number(sum(entries)),
        DataType::GSet | DataType::OrSet => array(contents().filter_map(EntryContent::element).collect()),
        DataType::RwSet | DataType::TwoPSet => {
            let removed: BTreeSet<&str> = contents()
                .filter(|content| matches!(content, EntryContent::Membership(false, _)))
                .filter_map(EntryContent::element)
                .collect();
            array(contents().filter_map(EntryContent::element).filter(|element| !removed.contains(element)).collect())
        }
        DataType::LwwRegister | DataType::IVar => {
            let stamped = entries.iter().map(|(dot, content)| match content {
                EntryContent::Stamped(stamp, value) => (*stamp, dot.writer, dot.seq, value),
                other => unreachable!("{other:?} in a register with a clock"),
            });
            let read = if leaf == DataType::IVar { stamped.min() } else { stamped.max() };
            parse(read.expect("a cell has entries").3)
        }
        DataType::MvRegister => array(
            contents()
                .map(|content| match content {
                    EntryContent::Value(value) => value.as_str(),
                    other => unreachable!("{other:?} in an mvregister"),
                })
                .collect(),
        ),
        DataType::EwFlag => contents().any(|content| *content == EntryContent::Flag(true)).into(),
        DataType::DwFlag => contents().all(|content| *content == EntryContent::Flag(true)).into(),
        DataType::MaxRegister | DataType::MinRegister => {
            let numbers = contents().map(|content| match content {
                EntryContent::Number(text) => (text.parse::<f64>().expect("it is a number"), text),
                other => unreachable!("{other:?} in a register of numbers"),
            });
            let sign = if leaf == DataType::MaxRegister { 1.0 } else { -1.0 };
            let extreme = numbers.max_by(|(a, _), (b, _)| (sign * a).total_cmp(&(sign * b)));
            parse(extreme.expect("a cell has entries").1)
        }
        DataType::Map
        | DataType::Pair
        | DataType::Expiry
        | DataType::Baseline
        | DataType::Repeat
        | DataType::Fold
        | DataType::Catalog => {
            unreachable!("a cell of this type has no value")
        }
    }
}

/// Sums a counter's entries. Only each writer's newest entry counts, since it is a running total.
pub fn sum(entries: &[(Dot, EntryContent)]) -> i128 {
    let total = |(dot, content): &(Dot, EntryContent)| {
        (dot.writer, (dot.seq, content.total().expect("a counter holds only totals")))
    };
    let mut newest = BTreeMap::new();
    for (writer, entry) in entries.iter().map(total) {
        let known = newest.entry(writer).or_insert(entry);
        *known = entry.max(*known);
    }
    newest.into_values().map(|(_, total)| total).sum()
}

/// Returns the amount to subtract from a counter because of deletions.
///
/// Each of the `baselines` records a writer's running total that was deleted. If that writer kept
/// adding to its total instead of restarting from zero, the total still includes the deleted
/// amount. Only the latest such baseline of each writer is subtracted.
pub fn deleted(leaf: DataType, totals: &[(Dot, EntryContent)], baselines: &[(Dot, EntryContent)]) -> i128 {
    let mut latest = BTreeMap::new();
    for baseline in baselines.iter().map(|(_, content)| content).collect::<BTreeSet<_>>() {
        let &EntryContent::Baseline(of, up_to, amount) = baseline else { unreachable!("{baseline:?} among baselines") };
        let mut later: BTreeSet<_> =
            totals.iter().filter(|(dot, _)| dot.writer == up_to.writer && *dot > up_to).collect();
        if let Some(newest) = later.pop_last().and_then(|(_, content)| content.total())
            && of == leaf
            && (leaf != DataType::GCounter || amount <= newest)
            && later.iter().all(|(_, older)| *older != EntryContent::RestartMarker)
        {
            latest.insert(up_to.writer, amount);
        }
    }
    latest.into_values().sum()
}

fn number(sum: i128) -> Value {
    match (u64::try_from(sum), i64::try_from(sum)) {
        (Ok(sum), _) => sum.into(),
        (_, Ok(sum)) => sum.into(),
        // Concurrent increments can add up to more than 64 bits. The sum is reported without
        // clamping.
        _ => parse(&sum.to_string()),
    }
}

fn array(texts: BTreeSet<&str>) -> Value {
    texts.into_iter().map(parse).collect()
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("values are JSON texts")
}
