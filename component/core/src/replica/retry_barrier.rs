//! Holds a retry until this replica has read its inbox, which may contain the first attempt.
//!
//! The wait is that of a best-effort fresh read. If it fails, the retry is applied anyway, and
//! `types/retries.rs` merges the attempts.

use std::collections::BTreeMap;

use super::fresh_reads::{BEST_EFFORT_MS, FreshReads};
use super::node::Node;
use crate::api::{BrokerNeed, Freshness};
use crate::error::{RequestError, Wait};
use crate::time::Timestamp;
use crate::types::idempotency::IdempotencyKey;

const WAITING_MAX: usize = 1_000;

struct WaitingRetry {
    /// The round of fresh reads that it has joined.
    round: u64,
    began: Timestamp,
}

/// The retries that wait, by idempotency key.
#[derive(Default)]
pub struct RetryBarrier(BTreeMap<String, WaitingRetry>);

impl RetryBarrier {
    /// Returns when the oldest retry stops waiting.
    pub fn due(&self) -> Option<Timestamp> {
        self.0.values().map(|it| it.began.plus_ms(BEST_EFFORT_MS)).min()
    }

    pub fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, it| now.0.abs_diff(it.began.0) < BEST_EFFORT_MS);
    }

    /// Returns an error while the retry with `key` must wait. `claim` is the id with which the host
    /// has repeated the request, and is cleared when the wait ends.
    pub fn admit(
        &mut self,
        node: &mut Node,
        fresh_reads: &mut FreshReads,
        key: &IdempotencyKey,
        claim: &mut Option<u64>,
        now: Timestamp,
    ) -> Result<(), RequestError> {
        let waiting = match (self.0.remove(&key.key), *claim) {
            (_, None) => None,
            (Some(waiting), claim) if Wait::Retry.is_claimed_by(claim) => Some(waiting),
            // The wait is over, and the request may be waiting for something else.
            (_, Some(_)) => return Ok(()),
        };
        *claim = None;
        if self.0.len() >= WAITING_MAX || key.first_record(&node.store).is_some() {
            return Ok(());
        }
        let wanted = (Freshness::BestEffort, BrokerNeed::Required);
        let Err(RequestError::Pending(Wait::FreshRead(round))) =
            fresh_reads.admit(node, wanted, waiting.as_ref().map(|it| it.round), now)
        else {
            return Ok(());
        };
        self.0.insert(key.key.clone(), waiting.unwrap_or(WaitingRetry { round, began: now }));
        Err(RequestError::Pending(Wait::Retry))
    }
}
