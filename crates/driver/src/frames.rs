//! Tracks outgoing frames until the broker confirms or rejects them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::host::{BrokerOutcome, FrameId, Receipt};

/// How many bytes at each end of a frame identify it. They hold its sender and its latest write.
const SAMPLE_BYTES: usize = 96;

/// Recognizes a frame by its bytes. A false match would only end a best-effort wait early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let (sample, mut hasher) = (SAMPLE_BYTES.min(bytes.len()), DefaultHasher::new());
        (bytes.len(), &bytes[..sample], &bytes[bytes.len() - sample..]).hash(&mut hasher);
        Self(hasher.finish())
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PublishedFrame {
    pub(crate) at: Duration,
    pub(crate) fingerprint: Option<Fingerprint>,
}

/// The outgoing frames whose publish outcome is still unknown.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// Frames published on the current connection.
    in_flight: BTreeMap<FrameId, PublishedFrame>,
    /// Frames produced while disconnected, or published on a connection that broke. They are
    /// reported as failed after reconnecting, and the component resends those it still needs.
    stale: BTreeSet<FrameId>,
    /// Frames that request a snapshot. That takes any number of requests to the store, each with a
    /// time limit of its own, so no deadline applies to these frames.
    pub(crate) lengthy: Vec<FrameId>,
    /// Moving average of the broker's confirm latency.
    pub(crate) confirm_time: Duration,
}

impl Frames {
    /// Records a new frame. `published` is `None` if there was no connection.
    pub(crate) fn add(&mut self, id: FrameId, published: Option<PublishedFrame>) {
        match published {
            Some(frame) => drop(self.in_flight.insert(id, frame)),
            None => drop(self.stale.insert(id)),
        }
    }

    /// Marks all unconfirmed frames as stale after the connection is lost, so that they are later
    /// reported as failed.
    pub(crate) fn unlink(&mut self) {
        self.stale.extend(std::mem::take(&mut self.in_flight).into_keys());
        self.lengthy.clear();
    }

    /// Records the publish outcome of a frame. Returns `None` if the frame was not in flight.
    pub(crate) fn settle(&mut self, id: FrameId, outcome: BrokerOutcome, now: Duration) -> Option<Receipt> {
        let took = now.saturating_sub(self.in_flight.remove(&id)?.at);
        self.confirm_time = (7 * self.confirm_time + took) / 8;
        Some(Receipt { id, verdict: outcome, took: Some(took) })
    }

    /// Removes the frames that were produced or lost while disconnected, and returns a failure
    /// receipt for each.
    pub(crate) fn fail_stale(&mut self) -> impl Iterator<Item = Receipt> + use<> {
        let stale = std::mem::take(&mut self.stale);
        stale.into_iter().map(|id| Receipt { id, verdict: BrokerOutcome::Failed, took: None })
    }

    /// Returns whether the component has produced this frame, and its outcome is unknown.
    pub(crate) fn has(&self, id: FrameId) -> bool {
        self.in_flight.contains_key(&id) || self.is_stale(id)
    }

    pub(crate) fn has_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    pub(crate) fn is_stale(&self, id: FrameId) -> bool {
        self.stale.contains(&id)
    }

    /// Returns the publish time of a frame, or `None` if it is not in flight.
    pub(crate) fn published(&self, id: FrameId) -> Option<Duration> {
        Some(self.in_flight.get(&id)?.at)
    }

    pub(crate) fn fingerprint(&self, id: FrameId) -> Option<Fingerprint> {
        self.in_flight.get(&id)?.fingerprint
    }

    /// Returns the publish time of the first frame in flight that should have an outcome soon.
    pub(crate) fn oldest(&self) -> Option<Duration> {
        self.in_flight.iter().find(|(id, _)| !self.lengthy.contains(id)).map(|(_, frame)| frame.at)
    }

    pub(crate) fn are_settled(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.in_flight.len() + self.stale.len()
    }
}
