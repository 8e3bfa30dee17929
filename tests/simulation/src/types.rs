//! Reference semantics of write operations: which observed entries each operation removes, and
//! which it adds. This follows `docs/reference/http-api.md` and shares no logic with the core.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::codec::ByteReader;
use dayfly_core::dot::{Dot, Seq, WriterId};
use dayfly_core::payload::baseline::Baseline;
use dayfly_core::payload::deleted_totals::{self, DeletedTotal};
use serde_json::{Map, Value, json};

use super::model::{ExpectedState, ModelEntry};
use super::value;

/// The change that a client requests on one key or field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// Adds this amount to a counter. A negative amount is a decrement.
    Count(i64),
    /// Adds elements, as JSON texts, to a set.
    Add(Vec<String>),
    /// Removes elements, as JSON texts, from a set.
    Remove(Vec<String>),
    /// Sets a register to this JSON text.
    Set(String),
    /// Enables or disables a flag.
    Flag(bool),
    /// Updates fields of a map. The fields are sorted by name.
    Update(Vec<(String, DataType, KeyAction)>),
    /// Removes fields from a map.
    RemoveFields(Vec<String>),
    /// Updates the `fst` or `snd` half of a pair.
    Half(&'static str, DataType, Box<KeyAction>),
    /// Deletes a key of any type.
    Delete,
}

/// An action and the key that it applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimOperation {
    /// The key's name.
    pub name: String,
    /// The key's type.
    pub data_type: DataType,
    /// The change to apply to the key.
    pub action: KeyAction,
}

/// Returns the dots of the values that `view` has for the items that `action` sets in `cell`.
fn found_values(action: &KeyAction, cell: &Cell, view: &ExpectedState) -> Vec<Dot> {
    let of_field = |field: &str, leaf, action| {
        let path = cell.path.iter().cloned().chain([field.into()]).collect();
        found_values(action, &Cell { path, leaf, ..cell.clone() }, view)
    };
    let is_found = |content: &EntryContent| match (action, content) {
        (KeyAction::Add(added), EntryContent::Element(it) | EntryContent::Membership(_, it)) => added.contains(it),
        _ => matches!(action, KeyAction::Set(_)),
    };
    match action {
        KeyAction::Update(fields) => fields.iter().flat_map(|(name, leaf, it)| of_field(name, *leaf, it)).collect(),
        KeyAction::Half(half, leaf, it) => of_field(half, *leaf, it),
        _ => view.of_cell(cell).filter(|(_, it)| is_found(&it.content)).map(|(dot, _)| dot).collect(),
    }
}

impl SimOperation {
    /// Returns the dots of the values that `view` has for the items that the operation sets.
    pub fn found_values(&self, view: &ExpectedState) -> Vec<Dot> {
        found_values(&self.action, &Cell::of_key(&self.name, self.data_type), view)
    }
}

fn parsed(texts: &[String]) -> Value {
    texts.iter().map(|text| serde_json::from_str::<Value>(text).expect("elements are JSON texts")).collect()
}

impl KeyAction {
    /// Returns the JSON request body for this action.
    pub fn to_json(&self) -> Map<String, Value> {
        let body = match self {
            Self::Count(by) if *by < 0 => json!({ "decrement": by.unsigned_abs() }),
            Self::Count(by) => json!({ "increment": by }),
            Self::Add(elements) => json!({ "add": parsed(elements) }),
            Self::Remove(elements) => json!({ "remove": parsed(elements) }),
            Self::Set(value) => json!({ "set": serde_json::from_str::<Value>(value).expect("values are JSON texts") }),
            Self::Flag(true) => json!({ "enable": true }),
            Self::Flag(false) => json!({ "disable": true }),
            Self::Update(fields) => {
                let field = |(name, data_type, action): &(String, DataType, KeyAction)| {
                    (name.clone(), action.typed(*data_type))
                };
                json!({ "update": fields.iter().map(field).collect::<Map<_, _>>() })
            }
            Self::RemoveFields(fields) => json!({ "remove": fields }),
            Self::Half(half, data_type, action) => json!({ *half: action.typed(*data_type) }),
            Self::Delete => json!({ "delete": true }),
        };
        match body {
            Value::Object(members) => members,
            _ => unreachable!("each arm makes an object"),
        }
    }

    /// Returns the JSON for this action with a `type` member, as required for a nested field.
    fn typed(&self, data_type: DataType) -> Value {
        let mut body = self.to_json();
        body.insert("type".into(), data_type.name().into());
        Value::Object(body)
    }

    /// Returns whether the action deletes a key or field, which may discard counter increments.
    pub fn deletes(&self) -> bool {
        match self {
            Self::Delete | Self::RemoveFields(_) => true,
            Self::Update(fields) => fields.iter().any(|(_, _, action)| action.deletes()),
            Self::Half(_, _, action) => action.deletes(),
            Self::Count(_) | Self::Add(_) | Self::Remove(_) | Self::Set(_) | Self::Flag(_) => false,
        }
    }
}

/// Placeholder timestamp for a register value that was overwritten before the oracle could read its
/// real timestamp.
pub const UNKNOWN_STAMP: u64 = 0;

/// The decoded payload of an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryContent {
    /// One writer's running total in a counter.
    Total(i128),
    /// A total of 0 that marks where its writer began to count from zero again.
    RestartMarker,
    /// An amount that was deleted from a counter, and must be subtracted from its writer's later
    /// running totals. Holds the counter's type, and the dot and amount of the deleted entry.
    Baseline(DataType, Dot, i128),
    /// The record of a deletion, with the totals that it deleted.
    DeletedTotals(Vec<DeletedTotal>),
    /// An element of a `gset` or `orset`.
    Element(String),
    /// An addition (`true`) or removal (`false`) of an element in an `rwset` or `twopset`.
    Membership(bool, String),
    /// The timestamp and value of an `lwwregister` or `ivar`.
    Stamped(u64, String),
    /// The value of an `mvregister`.
    Value(String),
    /// An enable (`true`) or disable (`false`) of a flag.
    Flag(bool),
    /// The number in a `maxregister` or `minregister`, as JSON text.
    Number(String),
}

impl EntryContent {
    /// Decodes an entry's payload. Returns `None` if it is malformed or its type is not modelled.
    pub fn of_payload(leaf: DataType, payload: &[u8]) -> Option<Self> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
        match leaf {
            _ if leaf.is_counter() && payload.iter().all(|byte| *byte == 0) => Some(Self::RestartMarker),
            DataType::GCounter => {
                let mut reader = ByteReader::new(payload);
                let up = reader.number().ok()?;
                reader.end().ok().map(|()| Self::Total(up.into()))
            }
            DataType::PnCounter | DataType::BCounter | DataType::LexCounter => {
                let mut reader = ByteReader::new(payload);
                let (up, down) = (reader.number().ok()?, reader.number().ok()?);
                reader.end().ok().map(|()| Self::Total(i128::from(up) - i128::from(down)))
            }
            DataType::Expiry => Some(Self::DeletedTotals(deleted_totals::parse(payload))),
            DataType::GSet | DataType::OrSet => text(payload).map(Self::Element),
            DataType::RwSet | DataType::TwoPSet => {
                let (tag, element) = payload.split_first()?;
                text(element).map(|element| Self::Membership(*tag == 1, element))
            }
            DataType::LwwRegister | DataType::IVar => {
                let (stamp, value) = payload.split_first_chunk::<8>()?;
                text(value).map(|value| Self::Stamped(u64::from_be_bytes(*stamp), value))
            }
            DataType::MvRegister => text(payload).map(Self::Value),
            DataType::EwFlag | DataType::DwFlag => payload.first().map(|tag| Self::Flag(*tag == 1)),
            DataType::MaxRegister | DataType::MinRegister => text(payload).map(Self::Number),
            DataType::Baseline => Baseline::parse(payload).ok().map(|it| Self::Baseline(it.leaf, it.up_to, it.total)),
            DataType::Map | DataType::Pair | DataType::Repeat | DataType::Fold | DataType::Catalog => None,
        }
    }

    /// Returns whether `other` equals this content, treating `UNKNOWN_STAMP` as a wildcard.
    pub fn matches(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Stamped(UNKNOWN_STAMP, value), Self::Stamped(_, other)) => value == other,
            _ => self == other,
        }
    }

    /// Returns the writer's total, if this is an entry of a counter.
    pub fn total(&self) -> Option<i128> {
        if let Self::Total(total) = self { Some(*total) } else { (*self == Self::RestartMarker).then_some(0) }
    }

    /// Returns the set element that this entry adds or removes, or `None` for other types.
    pub fn element(&self) -> Option<&str> {
        match self {
            Self::Element(element) | Self::Membership(_, element) => Some(element),
            Self::Total(_)
            | Self::RestartMarker
            | Self::Baseline(..)
            | Self::DeletedTotals(_)
            | Self::Stamped(..)
            | Self::Value(_)
            | Self::Flag(_)
            | Self::Number(_) => None,
        }
    }
}

/// The model rejects an operation because a counter would overflow or an `ivar` already has a
/// different value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModelRejection;

/// Computes the entries that one atomic request adds and removes, without changing the state.
#[derive(Clone, Debug)]
pub struct ModelTransaction<'v> {
    view: &'v ExpectedState,
    writer: WriterId,
    next: u64,
    stamp: u64,
    /// Which writers had written to which counters before this request, as (writer, counter
    /// location) pairs.
    counted: Option<&'v BTreeSet<(WriterId, Cell)>>,
    markers: Option<&'v BTreeSet<Dot>>,
    /// The entries that the request added, including any that it removed again.
    pub puts: BTreeMap<Dot, Rc<ModelEntry>>,
    /// The dots that the request removed.
    pub drops: BTreeSet<Dot>,
}

impl<'v> ModelTransaction<'v> {
    /// Begins a request on the state `view`. `next` is the writer's next sequence number, and
    /// `stamp` the timestamp for register writes.
    pub fn new(view: &'v ExpectedState, writer: WriterId, next: u64, stamp: u64) -> Self {
        Self { view, writer, next, stamp, counted: None, markers: None, puts: BTreeMap::new(), drops: BTreeSet::new() }
    }

    /// Enables restart markers. A restart marker is a counter entry of 0, which shows that its
    /// writer counts from zero again after a deletion.
    ///
    /// A writer adds one if `counted` shows that it has written to the counter before, but none of
    /// its totals is still live. `markers` holds the dots of earlier markers, which do not count as
    /// totals.
    pub fn with_restart_markers(self, counted: &'v BTreeSet<(WriterId, Cell)>, markers: &'v BTreeSet<Dot>) -> Self {
        Self { counted: Some(counted), markers: Some(markers), ..self }
    }

    /// Returns the first sequence number that the request has not used.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Applies one operation of the request.
    pub fn perform(&mut self, operation: &SimOperation) -> Result<(), ModelRejection> {
        let SimOperation { name, data_type, action } = operation;
        match action {
            KeyAction::Delete => {
                let cells = self.cells(|cell| *cell.name == **name && cell.key_type == *data_type);
                cells.iter().for_each(|cell| self.delete(cell));
                Ok(())
            }
            _ => self.perform_at(&Cell::of_key(name, *data_type), action),
        }
    }

    fn perform_at(&mut self, cell: &Cell, action: &KeyAction) -> Result<(), ModelRejection> {
        match (cell.leaf, action) {
            (DataType::Map, KeyAction::Update(fields)) => {
                for (field, leaf, action) in fields {
                    let mut inner = cell.clone();
                    inner.path.push(field.as_str().into());
                    inner.leaf = *leaf;
                    self.perform_at(&inner, action)?;
                }
            }
            (DataType::Pair, KeyAction::Half(half, leaf, action)) => {
                return self.perform_at(&Cell { path: vec![(*half).into()], leaf: *leaf, ..cell.clone() }, action);
            }
            (DataType::Map, KeyAction::RemoveFields(fields)) => {
                for field in fields {
                    let mut path = cell.path.clone();
                    path.push(field.as_str().into());
                    let cells = self.cells(|other| {
                        other.name == cell.name && other.key_type == cell.key_type && other.path.starts_with(&path)
                    });
                    cells.iter().for_each(|cell| self.delete(cell));
                }
            }
            (leaf, KeyAction::Count(by)) if leaf.is_counter() => return self.count(cell, *by),
            (DataType::GSet, KeyAction::Add(elements)) => {
                for element in distinct(elements) {
                    if !self.live(cell).iter().any(|(_, content)| content.element() == Some(element)) {
                        self.put(cell, EntryContent::Element(element.to_owned()));
                    }
                }
            }
            (DataType::OrSet, KeyAction::Add(elements)) => {
                for element in distinct(elements) {
                    self.drop_where(cell, |_, content| content.element() == Some(element));
                    self.put(cell, EntryContent::Element(element.to_owned()));
                }
            }
            (DataType::OrSet, KeyAction::Remove(elements)) => {
                for element in distinct(elements) {
                    self.drop_where(cell, |_, content| content.element() == Some(element));
                }
            }
            (DataType::RwSet | DataType::TwoPSet, KeyAction::Add(elements) | KeyAction::Remove(elements)) => {
                for element in distinct(elements) {
                    let removal = EntryContent::Membership(false, element.to_owned());
                    let is_final = cell.leaf == DataType::TwoPSet && matches!(action, KeyAction::Add(_));
                    if is_final && self.live(cell).iter().any(|(_, content)| *content == removal) {
                        continue;
                    }
                    self.drop_where(cell, |_, content| content.element() == Some(element));
                    self.put(cell, EntryContent::Membership(matches!(action, KeyAction::Add(_)), element.to_owned()));
                }
            }
            (DataType::LwwRegister, KeyAction::Set(value)) => {
                self.drop_where(cell, |_, _| true);
                self.put(cell, EntryContent::Stamped(self.stamp, value.clone()));
            }
            (DataType::IVar, KeyAction::Set(value)) => {
                let live = self.live(cell);
                let first = live.iter().min_by_key(|(dot, content)| match content {
                    EntryContent::Stamped(stamp, _) => (*stamp, *dot),
                    other => unreachable!("{other:?} in an ivar"),
                });
                match first {
                    None => self.put(cell, EntryContent::Stamped(self.stamp, value.clone())),
                    Some((_, EntryContent::Stamped(_, first))) if first == value => {}
                    Some(_) => return Err(ModelRejection),
                }
            }
            (DataType::MvRegister, KeyAction::Set(value)) => {
                self.drop_where(cell, |_, _| true);
                self.put(cell, EntryContent::Value(value.clone()));
            }
            (DataType::EwFlag | DataType::DwFlag, KeyAction::Flag(on)) => {
                self.drop_where(cell, |_, _| true);
                self.put(cell, EntryContent::Flag(*on));
            }
            (DataType::MaxRegister | DataType::MinRegister, KeyAction::Set(value)) => {
                let sign = if cell.leaf == DataType::MaxRegister { 1.0 } else { -1.0 };
                let rank = |text: &str| sign * text.parse::<f64>().expect("it is a number");
                let best = |(_, content): &(Dot, EntryContent)| match content {
                    EntryContent::Number(number) => rank(number) < rank(value),
                    _ => unreachable!("a register of numbers holds numbers"),
                };
                if self.live(cell).iter().all(best) {
                    self.drop_where(cell, |_, _| true);
                    self.put(cell, EntryContent::Number(value.clone()));
                }
            }
            (leaf, action) => panic!("a {} does not support {action:?}", leaf.name()),
        }
        Ok(())
    }

    fn count(&mut self, cell: &Cell, by: i64) -> Result<(), ModelRejection> {
        if by == 0 {
            return Ok(());
        }
        let live = self.live(cell);
        let writer = self.writer;
        let own: Vec<_> = live.iter().filter(|(dot, _)| dot.writer == writer).cloned().collect();
        let value =
            value::sum(&live) - value::deleted(cell.leaf, &live, &self.live(&cell.baselines())) + i128::from(by);
        let newest = own.iter().map(|(dot, _)| *dot).max();
        let own = value::sum(&own) + i128::from(by);
        let bounds = match cell.leaf {
            DataType::GCounter => 0..=i128::from(u64::MAX),
            _ => i128::from(i64::MIN)..=i128::from(i64::MAX),
        };
        if !bounds.contains(&value) || !bounds.contains(&own) {
            return Err(ModelRejection);
        }
        let has_no_total = newest.is_none_or(|dot| self.markers.is_some_and(|markers| markers.contains(&dot)));
        if has_no_total && self.counted.is_some_and(|counted| counted.contains(&(writer, cell.clone()))) {
            self.put(cell, EntryContent::RestartMarker);
        }
        self.drops.extend(newest);
        self.put(cell, EntryContent::Total(own));
        Ok(())
    }

    /// Returns the live entries at the location `cell`, including the request's changes so far.
    fn live(&self, cell: &Cell) -> Vec<(Dot, EntryContent)> {
        let new = self.puts.iter().filter(|(_, fact)| fact.cell == *cell);
        let new = new.map(|(dot, fact)| (*dot, fact.content.clone()));
        let old = self.view.of_cell(cell).map(|(dot, fact)| (dot, fact.content.clone()));
        old.chain(new).filter(|(dot, _)| !self.drops.contains(dot)).collect()
    }

    fn cells(&self, wanted: impl Fn(&Cell) -> bool) -> Vec<Cell> {
        let new = self.puts.values().map(|fact| &fact.cell);
        let cells: BTreeSet<&Cell> = self.view.cells().chain(new).filter(|cell| wanted(cell)).collect();
        cells.into_iter().cloned().collect()
    }

    /// Removes the entries at the location `cell`, with one exception. An entry that subtracts a
    /// deleted amount from a writer's counter total is kept while some of that writer's dots are
    /// missing, because a missing dot may hold a total that still includes the amount.
    fn delete(&mut self, cell: &Cell) {
        let view = self.view;
        self.drop_where(cell, |_, content| match *content {
            EntryContent::Baseline(_, Dot { writer, seq }, _) => {
                (1..=view.max_seq(writer).max(seq.0)).all(|seq| view.has_seen(Dot { writer, seq: Seq(seq) }))
            }
            _ => true,
        });
    }

    fn drop_where(&mut self, cell: &Cell, wanted: impl Fn(Dot, &EntryContent) -> bool) {
        let live = self.live(cell).into_iter();
        let gone: Vec<Dot> = live.filter(|(dot, content)| wanted(*dot, content)).map(|(dot, _)| dot).collect();
        self.drops.extend(gone);
    }

    fn put(&mut self, cell: &Cell, content: EntryContent) {
        let dot = Dot { writer: self.writer, seq: Seq(self.next) };
        self.next += 1;
        self.puts.insert(dot, Rc::new(ModelEntry { cell: cell.clone(), content }));
    }

    /// Finishes the request. A request that only removed entries still uses up one sequence number.
    pub fn end(&mut self) {
        if self.puts.is_empty() && !self.drops.is_empty() {
            self.next += 1;
        }
    }
}

fn distinct(elements: &[String]) -> BTreeSet<&str> {
    elements.iter().map(String::as_str).collect()
}
