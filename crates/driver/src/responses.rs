//! Holds client responses until the broker confirms the frames that carry their writes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::host::FrameId;

/// Pending responses, keyed by the frame that they wait for, and sorted by their deadlines.
#[derive(Debug)]
pub(crate) struct PendingResponses<A>(BTreeMap<FrameId, Vec<(Duration, A)>>);

impl<A> Default for PendingResponses<A> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<A> PendingResponses<A> {
    pub(crate) fn add(&mut self, id: FrameId, until: Duration, response: A) {
        let list = self.0.entry(id).or_default();
        list.insert(list.partition_point(|(other, _)| *other <= until), (until, response));
    }

    /// Removes and returns the responses that wait for frame `id`.
    pub(crate) fn take(&mut self, id: FrameId) -> impl ExactSizeIterator<Item = A> + use<A> {
        self.0.remove(&id).unwrap_or_default().into_iter().map(|(_, response)| response)
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = A> + use<A> {
        std::mem::take(&mut self.0).into_values().flatten().map(|(_, response)| response)
    }

    /// Removes and returns the responses whose deadline has passed.
    pub(crate) fn take_expired(&mut self, now: Duration) -> Vec<A> {
        let mut expired = Vec::new();
        if self.next().is_none_or(|until| until > now) {
            return expired;
        }
        for list in self.0.values_mut() {
            expired.extend(list.extract_if(.., |(until, _)| *until <= now).map(|(_, response)| response));
        }
        self.0.retain(|_, list| !list.is_empty());
        expired
    }

    pub(crate) fn retain(&mut self, mut is_wanted: impl FnMut(&A) -> bool) {
        for list in self.0.values_mut() {
            list.retain(|(_, response)| is_wanted(response));
        }
        self.0.retain(|_, list| !list.is_empty());
    }

    /// Returns the earliest deadline of any pending response.
    pub(crate) fn next(&self) -> Option<Duration> {
        self.0.values().filter_map(|list| list.first()).map(|(until, _)| *until).min()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// Returns the id of each frame whose confirmation is awaited, with the number of responses
    /// waiting for it, in ascending id order.
    pub(crate) fn awaited(&self) -> impl DoubleEndedIterator<Item = (FrameId, usize)> {
        self.0.iter().map(|(id, list)| (*id, list.len()))
    }
}
