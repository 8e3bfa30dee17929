//! Shares a replica's traffic counters between its event loop and its handles.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dayfly_common::metrics::Traffic;

use crate::broker::Delivery;
use crate::contract::Frame;

#[derive(Clone, Debug, Default)]
pub(crate) struct Counters(Arc<Mutex<Traffic>>);

impl Counters {
    /// Hold the lock only briefly.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Traffic> {
        // Ignoring poisoning is safe, because partly updated counters are still usable.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn sent(&self, frames: &[Frame]) {
        let mut traffic = self.lock();
        frames.iter().for_each(|frame| traffic.note_sent::<&str>(&(&frame.route).into(), &frame.body));
    }

    pub(super) fn received(&self, deliveries: &[Delivery]) {
        let mut traffic = self.lock();
        deliveries.iter().for_each(|it| traffic.note_received(it.source, &it.body, it.redelivered));
    }
}
