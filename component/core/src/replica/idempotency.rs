//! Delays the rejection of a write that may be a retry.
//!
//! If the first attempt was applied elsewhere, its frame may still be in this replica's inbox, and
//! a rejection would wrongly tell the client that nothing was applied. So the host holds the
//! request, as it does for a lease, until the replica has read its inbox to the end.

use std::collections::BTreeMap;

use super::Replica;
use super::barrier::{Mark, PROBE_MS};
use crate::refusal::Refusal;
use crate::time::{Timestamp, Turn};

/// The number that marks a request held here. Those of claims for rights are random.
pub(super) const HELD: u64 = 0;
/// After this time the client is told to retry.
const TIMEOUT_MS: u64 = 2 * PROBE_MS as u64;
const WAITING_MAX: usize = 1_000;

/// The writes whose rejection waits for a probe, by idempotency key, with the time since when.
#[derive(Debug, Default)]
pub(super) struct Rejections(BTreeMap<String, (Mark, Timestamp)>);

impl Rejections {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When the first of them times out.
    pub fn due(&self) -> Option<Timestamp> {
        self.0.values().map(|(_, began)| began.plus_ms(TIMEOUT_MS)).min()
    }

    pub fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }

    pub fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, (_, began)| now.0.abs_diff(began.0) < TIMEOUT_MS);
    }
}

impl Replica {
    /// Decides the response to a write with this idempotency key that has failed a check. `claim`
    /// is the number with which the host has repeated the request, and is cleared to hold it again.
    pub(super) fn reject(
        &mut self,
        key: String,
        error: Refusal,
        claim: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Refusal {
        if !error.may_follow_from_earlier_attempt() {
            return error;
        }
        let waiting = self.rejections.0.remove(&key);
        let has_timed_out = waiting.is_none() && *claim == Some(HELD);
        if !self.can_decide() || self.outage.is_on() || has_timed_out || self.rejections.0.len() >= WAITING_MAX {
            return Refusal::NotYet;
        }
        let (mark, began) = waiting.unwrap_or_else(|| (self.barrier.mark(), turn.now));
        if self.barrier.has_passed(mark) && self.inbox_check.is_whole() {
            return error;
        }
        self.rejections.0.insert(key, (mark, began));
        if let Some(number) = claim.take() {
            self.end_claim(number, turn);
        }
        Refusal::Leasing(HELD)
    }
}
