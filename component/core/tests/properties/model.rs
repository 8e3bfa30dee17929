//! An independent reference model of the data types' semantics. It stores a history of events, each
//! with the set of events that its replica had seen. It has no dots, causal contexts or entries:
//! every read evaluates the whole history.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::cell::DataType;
use dayfly_core::types::operation::Operation;
use serde_json::{Value, json};

use crate::properties::history::{KeyedOperation, NUMBERS};

/// The indices of the events that a replica has seen. The set is causally closed.
pub type SeenEvents = BTreeSet<usize>;

/// The target of an event: a non-map key, or a leaf field of a map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ModelTarget {
    name: String,
    key_type: DataType,
    path: Vec<String>,
    leaf: DataType,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HistoryEventKind {
    Count(i128),
    Add(String),
    Remove(String),
    Set(String),
    Flag(bool),
    /// Deletes the key, or removes the field or one of its ancestors.
    Drop,
}

#[derive(Clone, Debug)]
struct HistoryEvent {
    target: ModelTarget,
    kind: HistoryEventKind,
    author: Author,
    seen: SeenEvents,
}

/// The writer of an event and its clock value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Author {
    /// The writer id, which breaks ties between equal timestamps.
    pub writer: u128,
    pub stamp: u64,
}

/// The error for a write that the model rejects, because a counter would overflow or a write-once
/// register (`ivar`) already has another value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RejectedByModel;

/// The events of all replicas, in the order in which they occurred.
#[derive(Clone, Debug, Default)]
pub struct ReferenceModel {
    events: Vec<HistoryEvent>,
}

impl ReferenceModel {
    /// Applies a write at a replica that has seen the events in `view`, and adds the write's events
    /// to `view`. Returns whether the write created any event.
    pub fn write(
        &mut self,
        view: &mut SeenEvents,
        author: Author,
        operations: &[KeyedOperation],
    ) -> Result<bool, RejectedByModel> {
        let before = (self.events.len(), view.clone());
        for (name, data_type, operation) in operations {
            let target = ModelTarget { name: name.clone(), key_type: *data_type, path: Vec::new(), leaf: *data_type };
            if let Err(rejection) = self.apply(view, author, &target, operation) {
                self.events.truncate(before.0);
                *view = before.1;
                return Err(rejection);
            }
        }
        Ok(self.events.len() > before.0)
    }

    fn apply(
        &mut self,
        view: &mut SeenEvents,
        author: Author,
        at: &ModelTarget,
        operation: &Operation,
    ) -> Result<(), RejectedByModel> {
        match operation {
            Operation::Increment(by) => self.count(view, author, at, i128::from(*by))?,
            Operation::Decrement(by) => self.count(view, author, at, -i128::from(*by))?,
            Operation::Add(elements) => {
                for element in elements {
                    // Adding an existing element to a grow-only set is a no-op.
                    let is_there = at.leaf == DataType::GSet && self.elements(view, at).contains(&**element);
                    // Adding a removed element to a two-phase set is a no-op.
                    let is_removal = |event: &&HistoryEvent| event.kind == HistoryEventKind::Remove(element.clone());
                    let is_out = at.leaf == DataType::TwoPSet && self.live_events(view, at).iter().any(is_removal);
                    if !is_there && !is_out {
                        self.event(view, author, at, HistoryEventKind::Add(element.clone()));
                    }
                }
            }
            Operation::Remove(elements) => {
                for element in elements {
                    // Remove-wins and two-phase sets record a removal even if the element is
                    // absent.
                    if at.leaf.keeps_removals() || self.elements(view, at).contains(&**element) {
                        self.event(view, author, at, HistoryEventKind::Remove(element.clone()));
                    }
                }
            }
            Operation::Set(value) if at.leaf == DataType::IVar => match self.value(view, at) {
                None => self.event(view, author, at, HistoryEventKind::Set(value.clone())),
                Some(first) if first == *value => {}
                Some(_) => return Err(RejectedByModel),
            },
            Operation::Set(value) => {
                if self.extreme(view, at).is_none_or(|best| beats(at.leaf, value, best)) {
                    self.event(view, author, at, HistoryEventKind::Set(value.clone()));
                }
            }
            Operation::Flag(on) => self.event(view, author, at, HistoryEventKind::Flag(*on)),
            Operation::Update(fields) => {
                for (field, leaf, operation) in fields {
                    let path = at.path.iter().chain([field]).cloned().collect();
                    self.apply(view, author, &ModelTarget { path, leaf: *leaf, ..at.clone() }, operation)?;
                }
            }
            Operation::RemoveFields(fields) => {
                for field in fields {
                    let path: Vec<String> = at.path.iter().chain([field]).cloned().collect();
                    self.drop_under(view, author, at, &path);
                }
            }
            Operation::Delete => self.drop_under(view, author, at, &[]),
            Operation::WithTtl(..) | Operation::Expire(_) => unreachable!("time stands still in these histories"),
            Operation::Spend(..) | Operation::Unlock | Operation::Record(..) | Operation::Restore(_) => {
                unreachable!("these need a full replica")
            }
        }
        Ok(())
    }

    fn event(&mut self, view: &mut SeenEvents, author: Author, target: &ModelTarget, kind: HistoryEventKind) {
        let seen = view.clone();
        view.insert(self.events.len());
        self.events.push(HistoryEvent { target: target.clone(), kind, author, seen });
    }

    fn count(
        &mut self,
        view: &mut SeenEvents,
        author: Author,
        at: &ModelTarget,
        by: i128,
    ) -> Result<(), RejectedByModel> {
        if by == 0 {
            return Ok(());
        }
        let totals = self.totals(view, at);
        let (own, all) = (totals.get(&author.writer).unwrap_or(&0) + by, totals.values().sum::<i128>() + by);
        let bounds = match at.leaf {
            DataType::GCounter => 0..=i128::from(u64::MAX),
            _ => i128::from(i64::MIN)..=i128::from(i64::MAX),
        };
        if !bounds.contains(&own) || !bounds.contains(&all) {
            return Err(RejectedByModel);
        }
        self.event(view, author, at, HistoryEventKind::Count(by));
        Ok(())
    }

    /// Records a `Drop` event for every existing value under `path` in the key that `at` refers to.
    fn drop_under(&mut self, view: &mut SeenEvents, author: Author, at: &ModelTarget, path: &[String]) {
        for target in self.targets(view, &at.name, at.key_type) {
            if target.path.starts_with(path) && self.value(view, &target).is_some() {
                self.event(view, author, &target, HistoryEventKind::Drop);
            }
        }
    }

    /// Returns a key's value as the API would render it, or `None` if the key does not exist.
    pub fn read(&self, view: &SeenEvents, name: &str, key_type: DataType) -> Option<String> {
        let values = self.targets(view, name, key_type).into_iter().filter_map(|target| {
            let value = self.value(view, &target)?;
            Some((target, value))
        });
        if !key_type.has_fields() {
            return values.map(|(_, value)| value).next();
        }
        let mut map = json!({});
        for (target, value) in values {
            let (last, parents) = target.path.split_last().expect("a leaf has a path");
            let inner = parents.iter().fold(&mut map, |map, field| &mut map[field]["map"]);
            inner[last][target.leaf.name()] = serde_json::from_str::<Value>(&value).expect("values are JSON");
        }
        (map != json!({})).then(|| map.to_string())
    }

    /// Returns all keys that the events in `view` have written to.
    pub fn keys(&self, view: &SeenEvents) -> BTreeSet<(String, DataType)> {
        view.iter()
            .map(|event| (self.events[*event].target.name.clone(), self.events[*event].target.key_type))
            .collect()
    }

    fn targets(&self, view: &SeenEvents, name: &str, key_type: DataType) -> BTreeSet<ModelTarget> {
        let targets = view.iter().map(|event| &self.events[*event].target);
        targets.filter(|target| target.name == name && target.key_type == key_type).cloned().collect()
    }

    fn value(&self, view: &SeenEvents, at: &ModelTarget) -> Option<String> {
        let array = |values: BTreeSet<&str>| format!("[{}]", Vec::from_iter(values).join(","));
        match at.leaf {
            DataType::GCounter | DataType::PnCounter | DataType::BCounter | DataType::LexCounter => {
                let totals = self.totals(view, at);
                (!totals.is_empty()).then(|| totals.values().sum::<i128>().to_string())
            }
            DataType::GSet | DataType::OrSet => {
                let elements = self.elements(view, at);
                (!elements.is_empty()).then(|| array(elements))
            }
            DataType::RwSet | DataType::TwoPSet => {
                let live = self.live_events(view, at);
                let is_written = |event: &&HistoryEvent| {
                    matches!(event.kind, HistoryEventKind::Add(_) | HistoryEventKind::Remove(_))
                };
                live.iter().any(is_written).then(|| array(self.elements(view, at)))
            }
            DataType::LwwRegister => {
                let live_events = self.live_events(view, at);
                let last = live_events.iter().max_by_key(|event| (event.author.stamp, event.author.writer))?;
                set_value(last).map(str::to_owned)
            }
            DataType::IVar => {
                let live_events = self.live_events(view, at);
                let first = live_events.iter().min_by_key(|event| (event.author.stamp, event.author.writer))?;
                set_value(first).map(str::to_owned)
            }
            DataType::MvRegister => {
                let values: BTreeSet<&str> = self.live_events(view, at).into_iter().filter_map(set_value).collect();
                (!values.is_empty()).then(|| array(values))
            }
            DataType::EwFlag | DataType::DwFlag => {
                let is_written =
                    |on| self.live_events(view, at).iter().any(|event| event.kind == HistoryEventKind::Flag(on));
                let value = if at.leaf == DataType::EwFlag { is_written(true) } else { !is_written(false) };
                (is_written(true) || is_written(false)).then(|| value.to_string())
            }
            DataType::MaxRegister | DataType::MinRegister => self.extreme(view, at).map(str::to_owned),
            DataType::Map
            | DataType::Pair
            | DataType::Catalog
            | DataType::Expiry
            | DataType::Baseline
            | DataType::Repeat
            | DataType::Fold => {
                unreachable!("this type is not a leaf")
            }
        }
    }

    /// Returns each writer's contribution to a counter. A writer starts again from zero once it has
    /// seen a deletion of its previous update. Writers whose latest update was deleted are omitted.
    fn totals(&self, view: &SeenEvents, at: &ModelTarget) -> BTreeMap<u128, i128> {
        let mut totals = BTreeMap::new();
        let mut last: BTreeMap<u128, usize> = BTreeMap::new();
        for id in view.iter().filter(|id| self.events[**id].target == *at) {
            let event = &self.events[*id];
            let HistoryEventKind::Count(by) = event.kind else { continue };
            let dropped = last.get(&event.author.writer).is_some_and(|last| self.is_dropped(*last, at, &event.seen));
            let total = totals.entry(event.author.writer).or_insert(0);
            *total = if dropped { by } else { *total + by };
            last.insert(event.author.writer, *id);
        }
        totals.retain(|writer, _| !self.is_dropped(last[writer], at, view));
        totals
    }

    /// Returns whether `view` contains a deletion of `at` that had seen the event `id`.
    fn is_dropped(&self, id: usize, at: &ModelTarget, view: &SeenEvents) -> bool {
        let drops = view
            .iter()
            .map(|other| &self.events[*other])
            .filter(|event| event.kind == HistoryEventKind::Drop && event.target == *at);
        drops.into_iter().any(|event| event.seen.contains(&id))
    }

    /// Returns the events at `at` that no causally later event in `view` has overwritten or
    /// removed. In a set, an event overwrites only events for the same element.
    fn live_events(&self, view: &SeenEvents, at: &ModelTarget) -> Vec<&HistoryEvent> {
        let here = || view.iter().filter(|id| self.events[**id].target == *at);
        let element = |event: &HistoryEvent| match &event.kind {
            HistoryEventKind::Add(element) | HistoryEventKind::Remove(element) => Some(element.clone()),
            HistoryEventKind::Count(_)
            | HistoryEventKind::Set(_)
            | HistoryEventKind::Flag(_)
            | HistoryEventKind::Drop => None,
        };
        let overrules = |later: &HistoryEvent, id: &usize| {
            let of_same = later.kind == HistoryEventKind::Drop || element(later) == element(&self.events[*id]);
            of_same && later.seen.contains(id)
        };
        here()
            .filter(|id| !here().any(|later| overrules(&self.events[*later], id)))
            .map(|id| &self.events[*id])
            .filter(|event| event.kind != HistoryEventKind::Drop)
            .collect()
    }

    /// Returns the elements of a set. If an add and a remove are concurrent, the add wins, except
    /// in remove-wins and two-phase sets.
    fn elements(&self, view: &SeenEvents, at: &ModelTarget) -> BTreeSet<&str> {
        let (mut added, mut removed) = (BTreeSet::new(), BTreeSet::new());
        for id in view {
            let event = &self.events[*id];
            // An event stays in effect until a causally later event cancels it.
            let survives = |cancels: &dyn Fn(&HistoryEvent) -> bool| {
                let later = view.iter().map(|later| &self.events[*later]).filter(|later| later.target == *at);
                !later.filter(|later| later.seen.contains(id)).any(cancels)
            };
            match &event.kind {
                HistoryEventKind::Add(element) if event.target == *at => {
                    let cancels = |later: &HistoryEvent| {
                        later.kind == HistoryEventKind::Drop || later.kind == HistoryEventKind::Remove(element.clone())
                    };
                    if survives(&cancels) {
                        added.insert(&**element);
                    }
                }
                HistoryEventKind::Remove(element) if event.target == *at && at.leaf.keeps_removals() => {
                    let cancels = |later: &HistoryEvent| {
                        later.kind == HistoryEventKind::Drop || later.kind == HistoryEventKind::Add(element.clone())
                    };
                    if survives(&cancels) {
                        removed.insert(&**element);
                    }
                }
                _ => {}
            }
        }
        added.difference(&removed).copied().collect()
    }

    /// Returns the winning number of a max or min register, among those that were not deleted.
    fn extreme(&self, view: &SeenEvents, at: &ModelTarget) -> Option<&str> {
        if !matches!(at.leaf, DataType::MaxRegister | DataType::MinRegister) {
            return None;
        }
        let numbers = view.iter().filter(|id| self.events[**id].target == *at && !self.is_dropped(**id, at, view));
        let numbers = numbers.filter_map(|id| set_value(&self.events[*id]));
        numbers.reduce(|best, number| if beats(at.leaf, number, best) { number } else { best })
    }
}

fn set_value(event: &HistoryEvent) -> Option<&str> {
    match &event.kind {
        HistoryEventKind::Set(value) => Some(value),
        HistoryEventKind::Count(_)
        | HistoryEventKind::Add(_)
        | HistoryEventKind::Remove(_)
        | HistoryEventKind::Flag(_)
        | HistoryEventKind::Drop => None,
    }
}

/// Returns whether `number` wins against `other`. Compares positions in `NUMBERS`, to stay
/// independent of the arithmetic under test.
fn beats(leaf: DataType, number: &str, other: &str) -> bool {
    let rank = |number: &str| NUMBERS.iter().position(|known| *known == number).expect("numbers are of the list");
    match leaf {
        DataType::MinRegister => rank(number) < rank(other),
        _ => rank(number) > rank(other),
    }
}
