//! An independent reference model of the data types' semantics. It stores a history of events, each
//! with the set of events that its replica had seen. It has no dots, causal contexts or entries:
//! every read evaluates the whole history.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::cell::DataType;
use dayfly_core::types::operation::Operation;
use serde_json::{Value, json};

use crate::history::{Keyed, NUMBERS};

/// The indices of the events that a replica has seen. The set is causally closed.
pub type View = BTreeSet<usize>;

/// The target of an event: a non-map key, or a leaf field of a map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    name: String,
    key_type: DataType,
    path: Vec<String>,
    leaf: DataType,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum What {
    Count(i128),
    Add(String),
    Remove(String),
    Set(String),
    Flag(bool),
    /// Deletes the key, or removes the field or one of its ancestors.
    Drop,
}

#[derive(Clone, Debug)]
struct Act {
    place: Place,
    what: What,
    author: Author,
    seen: View,
}

/// The writer of an event and its clock value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Author {
    /// The writer id, which breaks ties between equal timestamps.
    pub writer: u128,
    pub stamp: u64,
}

/// The model rejects a write, because a counter would overflow or an `ivar` already has another
/// value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused;

/// The events of all replicas, in the order in which they occurred.
#[derive(Clone, Debug, Default)]
pub struct Model {
    acts: Vec<Act>,
}

impl Model {
    /// Applies a write at a replica that has seen `view`, and adds its events to `view`. Returns
    /// whether it created any event.
    pub fn write(&mut self, view: &mut View, author: Author, operations: &[Keyed]) -> Result<bool, Refused> {
        let before = (self.acts.len(), view.clone());
        for (name, data_type, operation) in operations {
            let place = Place { name: name.clone(), key_type: *data_type, path: Vec::new(), leaf: *data_type };
            if let Err(refused) = self.apply(view, author, &place, operation) {
                self.acts.truncate(before.0);
                *view = before.1;
                return Err(refused);
            }
        }
        Ok(self.acts.len() > before.0)
    }

    fn apply(&mut self, view: &mut View, author: Author, at: &Place, operation: &Operation) -> Result<(), Refused> {
        match operation {
            Operation::Increment(by) => self.count(view, author, at, i128::from(*by))?,
            Operation::Decrement(by) => self.count(view, author, at, -i128::from(*by))?,
            Operation::Add(elements) => {
                for element in elements {
                    // Adding an existing element to a grow-only set is a no-op.
                    let is_there = at.leaf == DataType::GSet && self.elements(view, at).contains(&**element);
                    // Adding a removed element to a two-phase set is a no-op.
                    let is_removal = |act: &&Act| act.what == What::Remove(element.clone());
                    let is_out = at.leaf == DataType::TwoPSet && self.standing(view, at).iter().any(is_removal);
                    if !is_there && !is_out {
                        self.act(view, author, at, What::Add(element.clone()));
                    }
                }
            }
            Operation::Remove(elements) => {
                for element in elements {
                    // Remove-wins and two-phase sets record a removal even if the element is
                    // absent.
                    if at.leaf.keeps_removals() || self.elements(view, at).contains(&**element) {
                        self.act(view, author, at, What::Remove(element.clone()));
                    }
                }
            }
            Operation::Set(value) if at.leaf == DataType::IVar => match self.value(view, at) {
                None => self.act(view, author, at, What::Set(value.clone())),
                Some(first) if first == *value => {}
                Some(_) => return Err(Refused),
            },
            Operation::Set(value) => {
                if self.extreme(view, at).is_none_or(|best| beats(at.leaf, value, best)) {
                    self.act(view, author, at, What::Set(value.clone()));
                }
            }
            Operation::Flag(on) => self.act(view, author, at, What::Flag(*on)),
            Operation::Update(fields) => {
                for (field, leaf, operation) in fields {
                    let path = at.path.iter().chain([field]).cloned().collect();
                    self.apply(view, author, &Place { path, leaf: *leaf, ..at.clone() }, operation)?;
                }
            }
            Operation::RemoveFields(fields) => {
                for field in fields {
                    let path: Vec<String> = at.path.iter().chain([field]).cloned().collect();
                    self.drop_under(view, author, at, &path);
                }
            }
            Operation::Delete => self.drop_under(view, author, at, &[]),
            Operation::Lasting(..) => unreachable!("time stands still in these histories"),
            Operation::Spend(..) | Operation::Unlock | Operation::Record(..) => {
                unreachable!("these need a full replica")
            }
        }
        Ok(())
    }

    fn act(&mut self, view: &mut View, author: Author, place: &Place, what: What) {
        let seen = view.clone();
        view.insert(self.acts.len());
        self.acts.push(Act { place: place.clone(), what, author, seen });
    }

    fn count(&mut self, view: &mut View, author: Author, at: &Place, by: i128) -> Result<(), Refused> {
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
            return Err(Refused);
        }
        self.act(view, author, at, What::Count(by));
        Ok(())
    }

    /// Records a `Drop` event for each existing leaf of the key whose path starts with `path`.
    fn drop_under(&mut self, view: &mut View, author: Author, at: &Place, path: &[String]) {
        for place in self.places(view, &at.name, at.key_type) {
            if place.path.starts_with(path) && self.value(view, &place).is_some() {
                self.act(view, author, &place, What::Drop);
            }
        }
    }

    /// Returns a key's value as the API would render it, or `None` if the key does not exist.
    pub fn read(&self, view: &View, name: &str, key_type: DataType) -> Option<String> {
        let values = self.places(view, name, key_type).into_iter().filter_map(|place| {
            let value = self.value(view, &place)?;
            Some((place, value))
        });
        if !key_type.has_fields() {
            return values.map(|(_, value)| value).next();
        }
        let mut map = json!({});
        for (place, value) in values {
            let (last, way) = place.path.split_last().expect("a leaf has a path");
            let inner = way.iter().fold(&mut map, |map, field| &mut map[field]["map"]);
            inner[last][place.leaf.name()] = serde_json::from_str::<Value>(&value).expect("values are JSON");
        }
        (map != json!({})).then(|| map.to_string())
    }

    /// Returns all keys that the events in `view` have written to.
    pub fn keys(&self, view: &View) -> BTreeSet<(String, DataType)> {
        view.iter().map(|act| (self.acts[*act].place.name.clone(), self.acts[*act].place.key_type)).collect()
    }

    fn places(&self, view: &View, name: &str, key_type: DataType) -> BTreeSet<Place> {
        let places = view.iter().map(|act| &self.acts[*act].place);
        places.filter(|place| place.name == name && place.key_type == key_type).cloned().collect()
    }

    fn value(&self, view: &View, at: &Place) -> Option<String> {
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
                let statements = self.standing(view, at);
                let said = |act: &&Act| matches!(act.what, What::Add(_) | What::Remove(_));
                statements.iter().any(said).then(|| array(self.elements(view, at)))
            }
            DataType::LwwRegister => {
                let standing = self.standing(view, at);
                let last = standing.iter().max_by_key(|act| (act.author.stamp, act.author.writer))?;
                set_value(last).map(str::to_owned)
            }
            DataType::IVar => {
                let standing = self.standing(view, at);
                let first = standing.iter().min_by_key(|act| (act.author.stamp, act.author.writer))?;
                set_value(first).map(str::to_owned)
            }
            DataType::MvRegister => {
                let values: BTreeSet<&str> = self.standing(view, at).into_iter().filter_map(set_value).collect();
                (!values.is_empty()).then(|| array(values))
            }
            DataType::EwFlag | DataType::DwFlag => {
                let said = |on| self.standing(view, at).iter().any(|act| act.what == What::Flag(on));
                let value = if at.leaf == DataType::EwFlag { said(true) } else { !said(false) };
                (said(true) || said(false)).then(|| value.to_string())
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

    /// Returns each writer's total since the last deletion that it had seen. Writers whose latest
    /// update was deleted are omitted.
    fn totals(&self, view: &View, at: &Place) -> BTreeMap<u128, i128> {
        let mut totals = BTreeMap::new();
        let mut last: BTreeMap<u128, usize> = BTreeMap::new();
        for id in view.iter().filter(|id| self.acts[**id].place == *at) {
            let act = &self.acts[*id];
            let What::Count(by) = act.what else { continue };
            let dropped = last.get(&act.author.writer).is_some_and(|last| self.is_dropped(*last, at, &act.seen));
            let total = totals.entry(act.author.writer).or_insert(0);
            *total = if dropped { by } else { *total + by };
            last.insert(act.author.writer, *id);
        }
        totals.retain(|writer, _| !self.is_dropped(last[writer], at, view));
        totals
    }

    /// Returns whether `view` contains a deletion of `at` that had seen the event `id`.
    fn is_dropped(&self, id: usize, at: &Place, view: &View) -> bool {
        let drops =
            view.iter().map(|other| &self.acts[*other]).filter(|act| act.what == What::Drop && act.place == *at);
        drops.into_iter().any(|act| act.seen.contains(&id))
    }

    /// Returns the events at `at` that no causally later event in `view` has overwritten or
    /// removed. In a set, an event overwrites only events for the same element.
    fn standing(&self, view: &View, at: &Place) -> Vec<&Act> {
        let here = || view.iter().filter(|id| self.acts[**id].place == *at);
        let element = |act: &Act| match &act.what {
            What::Add(element) | What::Remove(element) => Some(element.clone()),
            What::Count(_) | What::Set(_) | What::Flag(_) | What::Drop => None,
        };
        let overrules = |later: &Act, id: &usize| {
            let of_same = later.what == What::Drop || element(later) == element(&self.acts[*id]);
            of_same && later.seen.contains(id)
        };
        here()
            .filter(|id| !here().any(|later| overrules(&self.acts[*later], id)))
            .map(|id| &self.acts[*id])
            .filter(|act| act.what != What::Drop)
            .collect()
    }

    /// Returns the elements of a set. If an add and a remove are concurrent, the add wins, except
    /// in sets that keep removals.
    fn elements(&self, view: &View, at: &Place) -> BTreeSet<&str> {
        let (mut added, mut removed) = (BTreeSet::new(), BTreeSet::new());
        for id in view {
            let act = &self.acts[*id];
            // An event stays in effect until a causally later event cancels it.
            let stands = |is_over: &dyn Fn(&Act) -> bool| {
                let later = view.iter().map(|later| &self.acts[*later]).filter(|later| later.place == *at);
                !later.filter(|later| later.seen.contains(id)).any(is_over)
            };
            match &act.what {
                What::Add(element) if act.place == *at => {
                    let is_over = |later: &Act| later.what == What::Drop || later.what == What::Remove(element.clone());
                    if stands(&is_over) {
                        added.insert(&**element);
                    }
                }
                What::Remove(element) if act.place == *at && at.leaf.keeps_removals() => {
                    let is_over = |later: &Act| later.what == What::Drop || later.what == What::Add(element.clone());
                    if stands(&is_over) {
                        removed.insert(&**element);
                    }
                }
                _ => {}
            }
        }
        added.difference(&removed).copied().collect()
    }

    /// Returns the winning number of a max or min register, among those that were not deleted.
    fn extreme(&self, view: &View, at: &Place) -> Option<&str> {
        if !matches!(at.leaf, DataType::MaxRegister | DataType::MinRegister) {
            return None;
        }
        let numbers = view.iter().filter(|id| self.acts[**id].place == *at && !self.is_dropped(**id, at, view));
        let numbers = numbers.filter_map(|id| set_value(&self.acts[*id]));
        numbers.reduce(|best, number| if beats(at.leaf, number, best) { number } else { best })
    }
}

fn set_value(act: &Act) -> Option<&str> {
    match &act.what {
        What::Set(value) => Some(value),
        What::Count(_) | What::Add(_) | What::Remove(_) | What::Flag(_) | What::Drop => None,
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
