//! A queue of events ordered by virtual time. Events with equal times are returned in insertion
//! order, which keeps runs deterministic.

use std::collections::BTreeMap;

use super::moment::Moment;

pub struct Agenda<T> {
    planned: BTreeMap<(Moment, u64), T>,
    order: u64,
}

impl<T> Default for Agenda<T> {
    fn default() -> Self {
        Self { planned: BTreeMap::new(), order: 0 }
    }
}

impl<T> Agenda<T> {
    pub fn plan(&mut self, at: Moment, what: T) {
        self.order += 1;
        self.planned.insert((at, self.order), what);
    }

    pub fn next(&self) -> Option<Moment> {
        self.planned.first_key_value().map(|((at, _), _)| *at)
    }

    pub fn take(&mut self, is_due: impl FnOnce(Moment) -> bool) -> Option<(Moment, T)> {
        let first = self.planned.first_entry().filter(|first| is_due(first.key().0))?;
        let ((at, _), what) = first.remove_entry();
        Some((at, what))
    }
}
