//! Reads a view's input rows from the store.
//!
//! Rows are read one *item* at a time: a key name, a set element or a map field. A change causes
//! only its own item to be reread. The initial backfill reads all items in the same way, so writes
//! can be interleaved with it at any point.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::bag::{BagItem, Delta, ITEM_BYTES, Meter, TooLarge};
use super::projection::{Projection, prefilter};
use super::query::QueryInput;
use super::row::{Row, RowStep, elements};
use crate::store::{CellChange, Store};
use crate::types::value_ref::ValueRef;
use crate::types::{self, map, set};
use crate::values::cell::{Cell, DataType};
use crate::values::json;
use crate::values::payload::as_text;

pub struct RowSource {
    input: QueryInput,
    /// The query's leading stateless steps. They run before rows are cached in `rows`, which saves
    /// memory.
    steps: Vec<RowStep>,
    /// The part of each value that `steps` use.
    projection: Projection,
    prefilter: Option<RowStep>,
    /// The rows last emitted for each item, which are retracted when the item changes.
    rows: BTreeMap<Rc<str>, Box<[Row]>>,
    changed: BTreeSet<Rc<str>>,
    /// The item at which the initial scan of existing data resumes, or `None` once the scan is
    /// complete.
    backfill_from: Option<String>,
}

impl RowSource {
    pub fn new(input: QueryInput, steps: Vec<RowStep>) -> Self {
        let first = if let QueryInput::Keys(prefix, _) = &input { prefix.clone() } else { String::new() };
        let (projection, prefilter) = (Projection::of(&steps), prefilter(&steps));
        Self {
            input,
            steps,
            projection,
            prefilter,
            rows: BTreeMap::new(),
            changed: BTreeSet::new(),
            backfill_from: Some(first),
        }
    }

    /// Marks the changed item for rereading, and returns whether the change affects this source.
    pub fn mark_changed(&mut self, CellChange { cell, element }: &CellChange) -> bool {
        let item = match &self.input {
            QueryInput::Keys(prefix, only)
                if cell.name.starts_with(prefix) && only.is_none_or(|only| only == cell.key_type) =>
            {
                Rc::clone(&cell.name)
            }
            QueryInput::Key(name, key_type) if (&**name, *key_type) == (&cell.name, cell.key_type) => {
                cell.path.first().cloned().unwrap_or_else(|| as_text(element).into())
            }
            _ => return false,
        };
        if self.backfill_from.as_deref().is_none_or(|from| *item < *from) {
            self.changed.insert(item);
        }
        true
    }

    pub fn is_behind(&self) -> bool {
        self.backfill_from.is_some() || !self.changed.is_empty()
    }

    /// Reads one item that has changed or is next in the initial scan, and returns the changes to
    /// its rows.
    pub fn pull(&mut self, store: &Store, meter: &mut Meter) -> Result<Delta, TooLarge> {
        let Some(item) = self.changed.pop_first().or_else(|| self.next_backfill_item(store)) else {
            return Ok(Delta::new());
        };
        meter.work_on(&item);
        let read = self.read(store, &item, meter)?.into_iter().inspect(|row| meter.work_on(row));
        let rows: Box<[Row]> =
            read.filter_map(|row| self.steps.iter().try_fold(row, |row, step| step.apply(row))).collect();
        let bytes = |rows: &[Row]| rows.iter().map(|row| ITEM_BYTES / 2 + item.len() + row.bytes()).sum::<usize>();
        let previous =
            if rows.is_empty() { self.rows.remove(&item) } else { self.rows.insert(Rc::clone(&item), rows.clone()) };
        let previous = previous.unwrap_or_default();
        if previous == rows {
            return Ok(Delta::new());
        }
        meter.bytes = meter.bytes + bytes(&rows) - bytes(&previous);
        Ok(previous.into_iter().map(|row| (row, -1)).chain(rows.into_iter().map(|row| (row, 1))).collect())
    }

    fn next_backfill_item(&mut self, store: &Store) -> Option<Rc<str>> {
        let from = self.backfill_from.take()?;
        let item = match &self.input {
            QueryInput::Keys(prefix, _) => {
                let (cell, _) = store.cells_from(&Cell::of_key(&from, DataType::ALL[0])).next()?;
                cell.name.starts_with(prefix).then(|| Rc::clone(&cell.name))?
            }
            QueryInput::Key(name, key_type) if key_type.has_fields() => {
                let first = Cell { path: vec![from.into()], leaf: DataType::ALL[0], ..Cell::of_key(name, *key_type) };
                let (cell, _) = store.cells_from(&first).next()?;
                (cell.name == first.name && cell.key_type == *key_type).then(|| Rc::clone(&cell.path[0]))?
            }
            QueryInput::Key(name, key_type) if key_type.is_set() => {
                as_text(store.element_from(store.find(&Cell::of_key(name, *key_type))?, from.as_bytes())?).into()
            }
            _ => return Some("".into()),
        };
        self.backfill_from = Some(format!("{item}\0"));
        Some(item)
    }

    fn read(&self, store: &Store, item: &Rc<str>, meter: &Meter) -> Result<Vec<Row>, TooLarge> {
        let named = |data_type, value: &mut dyn FnMut(&mut String) -> Result<bool, TooLarge>| {
            let mut row = format!(r#"{{"key":{},"type":"{}","value":"#, json::text(item), DataType::name(data_type));
            if self.prefilter.as_ref().is_some_and(|filter| filter.apply(format!("{row}null}}").into()).is_none()) {
                return Ok(None);
            }
            let exists = value(&mut row)?;
            row.push('}');
            Ok(exists.then(|| Row::from(row)))
        };
        let key =
            |key_type| named(key_type, &mut |row| self.read_value(store, &ValueRef::key(item, key_type), meter, row));
        let plain = |name: &str, key_type| {
            let mut value = String::new();
            meter.admit(store, || ValueRef::key(name, key_type).json_bytes(store, None))?;
            Ok(types::read(store, name, key_type, &mut value).then_some(value))
        };
        match &self.input {
            QueryInput::Keys(_, Some(only)) => Ok(key(*only)?.into_iter().collect()),
            QueryInput::Keys(_, None) => types::types_of(store, item).filter_map(|it| key(it).transpose()).collect(),
            QueryInput::Key(name, key_type) if key_type.has_fields() => {
                let row = |data_type| {
                    let value_ref = ValueRef::field(name, *key_type, item, data_type);
                    named(data_type, &mut |row| self.read_value(store, &value_ref, meter, row)).transpose()
                };
                map::types_of_field(store, name, *key_type, item).into_iter().filter_map(row).collect()
            }
            QueryInput::Key(name, key_type) if key_type.is_set() => {
                let found = store.find(&Cell::of_key(name, *key_type));
                let is_present = found.is_some_and(|found| set::has(store, found, *key_type, item));
                Ok(is_present.then(|| Rc::clone(item)).into_iter().collect())
            }
            QueryInput::Key(name, DataType::MvRegister) => {
                Ok(elements(&plain(name, DataType::MvRegister)?.unwrap_or_default()).map(Row::from).collect())
            }
            QueryInput::Key(name, key_type) => Ok(plain(name, *key_type)?.map(Row::from).into_iter().collect()),
            QueryInput::View(_) => {
                unreachable!("a reference to another view must be resolved before the query is evaluated")
            }
        }
    }

    /// Appends the part of a value that the steps use to `json`. Returns whether the value exists.
    fn read_value(
        &self,
        store: &Store,
        value_ref: &ValueRef,
        meter: &Meter,
        json: &mut String,
    ) -> Result<bool, TooLarge> {
        let fields = match &self.projection {
            Projection::Fields(fields) if fields.is_empty() => {
                json.push_str("null");
                return Ok(value_ref.exists(store));
            }
            Projection::Fields(fields) if value_ref.has_fields() => Some(fields),
            Projection::Fields(_) | Projection::Whole => None,
        };
        meter.admit(store, || value_ref.json_bytes(store, fields))?;
        Ok(value_ref.read(store, fields, json))
    }
}
