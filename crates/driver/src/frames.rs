//! The frames whose outcome is not known.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::host::{FrameId, Receipt, Verdict};

/// The frames whose outcome is not known.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// Those that the present link has, and since when.
    under_way: BTreeMap<FrameId, Duration>,
    /// Those that no present link knows of: made without one, or published over one that broke. They are failed when there is
    /// another, and the component sends again what still matters.
    stale: BTreeSet<FrameId>,
    /// How long the broker takes to confirm a frame, smoothed.
    pub(crate) confirm_time: Duration,
}

impl Frames {
    /// A frame was made, and published at that time; none: there was no link.
    pub(crate) fn add(&mut self, id: FrameId, published: Option<Duration>) {
        match published {
            Some(at) => drop(self.under_way.insert(id, at)),
            None => drop(self.stale.insert(id)),
        }
    }

    /// The link is gone.
    pub(crate) fn unlink(&mut self) {
        self.stale.extend(std::mem::take(&mut self.under_way).into_keys());
    }

    /// The broker said what became of a frame; none, if it was not asked.
    pub(crate) fn settle(&mut self, id: FrameId, verdict: Verdict, now: Duration) -> Option<Receipt> {
        let took = now.saturating_sub(self.under_way.remove(&id)?);
        self.confirm_time = (7 * self.confirm_time + took) / 8;
        Some(Receipt { id, verdict, took: Some(took) })
    }

    /// Fails what no present link knows of.
    pub(crate) fn fail_stale(&mut self) -> impl Iterator<Item = Receipt> + use<> {
        let stale = std::mem::take(&mut self.stale);
        stale.into_iter().map(|id| Receipt { id, verdict: Verdict::Failed, took: None })
    }

    pub(crate) fn has_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    pub(crate) fn is_stale(&self, id: FrameId) -> bool {
        self.stale.contains(&id)
    }

    /// Since when a frame is under way.
    pub(crate) fn published(&self, id: FrameId) -> Option<Duration> {
        self.under_way.get(&id).copied()
    }

    pub(crate) fn are_settled(&self) -> bool {
        self.under_way.is_empty()
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.under_way.len() + self.stale.len()
    }
}
