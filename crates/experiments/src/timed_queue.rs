//! A queue of events ordered by virtual time. Events with equal times are returned in insertion
//! order, which keeps runs deterministic.

use std::collections::BTreeMap;

use super::virtual_time::VirtualMicros;

pub struct TimedQueue<T> {
    planned: BTreeMap<(VirtualMicros, u64), T>,
    order: u64,
}

impl<T> Default for TimedQueue<T> {
    fn default() -> Self {
        Self { planned: BTreeMap::new(), order: 0 }
    }
}

impl<T> TimedQueue<T> {
    pub fn schedule(&mut self, at: VirtualMicros, event: T) {
        self.order += 1;
        self.planned.insert((at, self.order), event);
    }

    pub fn next(&self) -> Option<VirtualMicros> {
        self.planned.first_key_value().map(|((at, _), _)| *at)
    }

    pub fn pop_if(&mut self, is_due: impl FnOnce(VirtualMicros) -> bool) -> Option<(VirtualMicros, T)> {
        let first = self.planned.first_entry().filter(|first| is_due(first.key().0))?;
        let ((at, _), event) = first.remove_entry();
        Some((at, event))
    }
}
