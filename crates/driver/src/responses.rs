//! Holds client responses until the broker confirms the frames that carry their writes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::host::FrameId;

#[derive(Debug)]
struct PendingResponse<A> {
    until: Duration,
    /// Whether an outage ends the wait too.
    ends_in_outage: bool,
    response: A,
}

/// Pending responses, keyed by the frame that they wait for, and sorted by their deadlines.
#[derive(Debug)]
pub(crate) struct PendingResponses<A>(BTreeMap<FrameId, Vec<PendingResponse<A>>>);

impl<A> Default for PendingResponses<A> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<A> PendingResponses<A> {
    pub(crate) fn add(&mut self, id: FrameId, until: Duration, response: A) {
        self.insert(id, PendingResponse { until, ends_in_outage: false, response });
    }

    pub(crate) fn add_until_outage(&mut self, id: FrameId, until: Duration, response: A) {
        self.insert(id, PendingResponse { until, ends_in_outage: true, response });
    }

    fn insert(&mut self, id: FrameId, pending: PendingResponse<A>) {
        let list = self.0.entry(id).or_default();
        list.insert(list.partition_point(|other| other.until <= pending.until), pending);
    }

    /// Returns whether an outage would end the wait of any response.
    pub(crate) fn depend_on_outage(&self) -> bool {
        self.0.values().flatten().any(|it| it.ends_in_outage)
    }

    /// Removes and returns the responses that wait for frame `id`.
    pub(crate) fn take(&mut self, id: FrameId) -> impl ExactSizeIterator<Item = A> + use<A> {
        self.0.remove(&id).unwrap_or_default().into_iter().map(|it| it.response)
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = A> + use<A> {
        std::mem::take(&mut self.0).into_values().flatten().map(|it| it.response)
    }

    /// Removes and returns the responses whose wait is over.
    pub(crate) fn take_expired(&mut self, now: Duration, has_outage: bool) -> Vec<A> {
        let mut expired = Vec::new();
        if !has_outage && self.next().is_none_or(|until| until > now) {
            return expired;
        }
        for list in self.0.values_mut() {
            expired.extend(
                list.extract_if(.., |it| it.until <= now || (has_outage && it.ends_in_outage)).map(|it| it.response),
            );
        }
        self.0.retain(|_, list| !list.is_empty());
        expired
    }

    pub(crate) fn retain(&mut self, mut is_wanted: impl FnMut(&A) -> bool) {
        for list in self.0.values_mut() {
            list.retain(|it| is_wanted(&it.response));
        }
        self.0.retain(|_, list| !list.is_empty());
    }

    /// Returns the earliest deadline of any pending response.
    pub(crate) fn next(&self) -> Option<Duration> {
        self.0.values().filter_map(|list| list.first()).map(|it| it.until).min()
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
