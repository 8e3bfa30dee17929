//! Holds client responses until the broker confirms the frames that carry their writes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::host::FrameId;

#[derive(Debug)]
struct PendingResponse<A> {
    until: Duration,
    early_end: Option<EarlyEnd>,
    response: A,
}

/// What ends a wait, besides the frame's publish outcome and the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EarlyEnd {
    Outage,
    /// Also the frame's arrival in the replica's own inbox.
    OutageOrEcho,
}

impl<A> PendingResponse<A> {
    fn ends_with_echo(&self) -> bool {
        self.early_end == Some(EarlyEnd::OutageOrEcho)
    }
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
    pub(crate) fn add(&mut self, id: FrameId, until: Duration, early_end: Option<EarlyEnd>, response: A) {
        self.insert(id, PendingResponse { until, early_end, response });
    }

    fn insert(&mut self, id: FrameId, pending: PendingResponse<A>) {
        let list = self.0.entry(id).or_default();
        list.insert(list.partition_point(|other| other.until <= pending.until), pending);
    }

    pub(crate) fn awaits(&self, id: FrameId) -> bool {
        self.0.contains_key(&id)
    }

    /// Makes the responses that wait for frame `former` wait for its resend `new`.
    pub(crate) fn follow(&mut self, former: FrameId, new: FrameId) {
        self.0.remove(&former).into_iter().flatten().for_each(|pending| self.insert(new, pending));
    }

    /// Moves the deadline of the responses that wait for frame `id`.
    pub(crate) fn postpone(&mut self, id: FrameId, until: Duration) {
        self.0.get_mut(&id).into_iter().flatten().for_each(|pending| pending.until = until);
    }

    /// Returns whether an outage would end the wait of any response.
    pub(crate) fn depend_on_outage(&self) -> bool {
        self.0.values().flatten().any(|it| it.early_end.is_some())
    }

    /// Removes and returns the responses that wait for frame `id`.
    pub(crate) fn take(&mut self, id: FrameId) -> impl ExactSizeIterator<Item = A> + use<A> {
        self.0.remove(&id).unwrap_or_default().into_iter().map(|it| it.response)
    }

    /// Returns the frames whose echo would end the wait of a response.
    pub(crate) fn awaiting_echo(&self) -> impl Iterator<Item = FrameId> {
        self.0.iter().filter(|(_, list)| list.iter().any(PendingResponse::ends_with_echo)).map(|(id, _)| *id)
    }

    /// Removes and returns the responses whose wait ends with the echo of frame `id`.
    pub(crate) fn take_echoed(&mut self, id: FrameId) -> Vec<A> {
        let all = self.0.remove(&id).unwrap_or_default();
        let (echoed, others): (Vec<_>, Vec<_>) = all.into_iter().partition(PendingResponse::ends_with_echo);
        self.0.extend((!others.is_empty()).then_some((id, others)));
        echoed.into_iter().map(|it| it.response).collect()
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
                list.extract_if(.., |it| it.until <= now || (has_outage && it.early_end.is_some()))
                    .map(|it| it.response),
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
