//! An index of the triggers that are waiting for their threshold, so that only the few triggers
//! that a write may affect need to be checked.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::definition::Condition;
use crate::store::Store;
use crate::values::cell::DataType;
use crate::values::number::Decimal;
use crate::views::ViewRegistry;

/// The key or view that a trigger watches: its name, and the data type if it is a key.
type Subject = (Rc<str>, Option<DataType>);

/// The names of all triggers that watch the same key or view.
#[derive(Default)]
struct TriggerGroup {
    /// Triggers with a numeric threshold, sorted by threshold so that a check can stop at the first
    /// one that the value has not reached.
    by_threshold: BTreeSet<(Decimal, Rc<str>)>,
    others: BTreeSet<Rc<str>>,
}

#[derive(Default)]
pub struct WaitingTriggers {
    /// Each trigger's id and condition, by trigger name.
    conditions: BTreeMap<Rc<str>, (u64, Condition)>,
    groups: BTreeMap<Subject, TriggerGroup>,
    /// Triggers added since the last check.
    added: BTreeSet<Rc<str>>,
    changed: BTreeSet<Subject>,
}

fn subject(condition: &Condition) -> Subject {
    let data_type = if let Condition::Key(_, data_type, _) = condition { Some(*data_type) } else { None };
    (condition.subject().into(), data_type)
}

impl WaitingTriggers {
    pub fn len(&self) -> usize {
        self.conditions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Returns whether any trigger may have reached its threshold since the last check.
    pub fn has_unchecked(&self) -> bool {
        !self.added.is_empty() || !self.changed.is_empty()
    }

    /// Counts the triggers that await a check, or whose view is behind the store.
    pub fn unchecked_count(&self, views: &ViewRegistry) -> usize {
        if !self.has_unchecked() && !views.are_behind() {
            return 0;
        }
        let is_unchecked = |(name, (_, condition)): &(&Rc<str>, &(u64, Condition))| {
            self.added.contains(*name)
                || self.changed.contains(&subject(condition))
                || matches!(condition, Condition::View(view, _) if views.is_behind(view))
        };
        self.conditions.iter().filter(is_unchecked).count()
    }

    pub fn insert(&mut self, name: &Rc<str>, id: u64, condition: Condition) {
        let group = self.groups.entry(subject(&condition)).or_default();
        match condition.threshold() {
            Some(threshold) => group.by_threshold.insert((threshold, Rc::clone(name))),
            None => group.others.insert(Rc::clone(name)),
        };
        self.conditions.insert(Rc::clone(name), (id, condition));
        self.added.insert(Rc::clone(name));
    }

    /// Removes a trigger and returns its id, or `None` if it was not waiting.
    pub fn remove(&mut self, name: &Rc<str>) -> Option<u64> {
        let (id, condition) = self.conditions.remove(name)?;
        self.added.remove(name);
        let subject = subject(&condition);
        let group = self.groups.get_mut(&subject).expect("each trigger is in its group");
        match condition.threshold() {
            Some(threshold) => group.by_threshold.remove(&(threshold, Rc::clone(name))),
            None => group.others.remove(name),
        };
        if group.by_threshold.is_empty() && group.others.is_empty() {
            self.groups.remove(&subject);
            self.changed.remove(&subject);
        }
        Some(id)
    }

    /// Records that the key or view called `name` has changed.
    pub fn mark_changed(&mut self, name: &Rc<str>) {
        let subjects = self.groups.range((Rc::clone(name), None)..).map(|(subject, _)| subject);
        self.changed.extend(subjects.take_while(|(other, _)| other == name).cloned());
    }

    /// Removes the triggers that have reached their thresholds, and returns their names and ids.
    pub fn take_reached(&mut self, store: &Store, views: &ViewRegistry) -> Vec<(Rc<str>, u64)> {
        let (added, changed) = (std::mem::take(&mut self.added), std::mem::take(&mut self.changed));
        let is_reached = |name: &&Rc<str>| self.conditions[*name].1.is_reached(store, views) == Ok(true);
        let mut reached: BTreeSet<Rc<str>> = added.iter().filter(is_reached).cloned().collect();
        for group in changed.iter().map(|subject| &self.groups[subject]) {
            let ascending = group.by_threshold.iter().map(|(_, name)| name);
            reached.extend(ascending.clone().take_while(is_reached).cloned());
            // Also scan from the highest threshold down, for values that only decrease, such as a
            // min register.
            reached.extend(ascending.rev().take_while(is_reached).cloned());
            reached.extend(group.others.iter().filter(is_reached).cloned());
        }
        reached.into_iter().filter_map(|name| self.remove(&name).map(|id| (name, id))).collect()
    }
}
