//! Idempotency keys: recognizes retries, and merges attempts that two replicas have both applied.
//! The record of each key is stored as CRDT entries (`types/idempotency.rs`, `types/retries.rs`).
//!
//! A replica that may lack the first attempt does not apply a write with a key, since the attempt
//! would overwrite newer values and could not be acknowledged anyway.
//!
//! The rejection of a write that may be a retry is delayed. If the first attempt was applied
//! elsewhere, its frame may still be in this replica's inbox, and a rejection would wrongly report
//! that nothing was applied. So the host holds the request until the replica has read its inbox
//! backlog.

use std::collections::{BTreeMap, BTreeSet};

use super::fresh_reads::FreshReads;
use super::node::barrier::{BarrierMark, PROBE_MS};
use super::node::{Node, found_values};
use crate::api::{BrokerNeed, Freshness};
use crate::error::{RequestError, Wait};
use crate::ids::dot::Dot;
use crate::time::{Timestamp, Turn};
use crate::types::idempotency::IdempotencyKey;
use crate::types::operation::Operation;
use crate::types::retries::{self, Retried};
use crate::values::cell::DataType;

/// How long a rejection is delayed at most. After that, the client gets a retryable error.
const TIMEOUT_MS: u64 = 2 * PROBE_MS as u64;
const WAITING_MAX: usize = 1_000;

/// A write that waits for the inbox to be drained.
#[derive(Debug)]
struct HeldWrite {
    inbox: BarrierMark,
    /// The round of fresh reads that drains the combiner's queue, if one is in use.
    round: Option<u64>,
    began: Timestamp,
}

impl HeldWrite {
    fn new(node: &mut Node, now: Timestamp) -> Self {
        Self { inbox: node.barrier.mark(), round: None, began: now }
    }

    /// Returns whether the combiner may still hold a write from before this one.
    fn awaits_combiner(&mut self, node: &mut Node, fresh_reads: &mut FreshReads, now: Timestamp) -> bool {
        if self.round.is_none() && node.is_direct(now) {
            return false;
        }
        let outcome = fresh_reads.admit(node, (Freshness::BestEffort, BrokerNeed::Required), self.round, now);
        let Err(RequestError::Pending(Wait::FreshRead(round))) = outcome else { return false };
        self.round = Some(round);
        true
    }
}

#[derive(Debug, Default)]
pub struct Idempotency {
    /// The writes whose rejection is delayed, by idempotency key.
    held: BTreeMap<String, HeldWrite>,
    /// The idempotency keys of increments that were applied twice and still need a write to cancel
    /// the duplicate.
    duplicated: BTreeSet<String>,
}

impl Idempotency {
    pub fn has_duplicates(&self) -> bool {
        !self.duplicated.is_empty()
    }

    pub fn holds_requests(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns when the oldest request whose rejection is being delayed times out.
    pub fn due(&self) -> Option<Timestamp> {
        self.held.values().map(|it| it.began.plus_ms(TIMEOUT_MS)).min()
    }

    pub fn release(&mut self, key: &str) {
        self.held.remove(key);
    }

    pub fn expire(&mut self, now: Timestamp) {
        self.held.retain(|_, it| now.0.abs_diff(it.began.0) < TIMEOUT_MS);
    }

    /// Rejects a write with an idempotency key that this replica has not applied yet, if the
    /// replica is bootstrapping or cut off from the broker.
    ///
    /// After a failed publish, the connection may already be back. The request is then held until
    /// a probe has shown that.
    pub fn admit(
        &mut self,
        node: &mut Node,
        idempotency_key: &IdempotencyKey,
        (broker, claim): (BrokerNeed, Option<u64>),
        now: Timestamp,
    ) -> Result<(), RequestError> {
        let is_unfit = broker == BrokerNeed::Down || !node.repair.is_complete();
        let is_ready = broker.is_optional() || (!is_unfit && !node.outage.is_active());
        if is_ready || idempotency_key.first_record(&node.store).is_some() {
            return Ok(());
        }
        let key = &idempotency_key.key;
        if is_unfit || node.outage.silent_since(now).is_some() {
            self.release(key);
            return Err(RequestError::CutOff);
        }
        if !self.held.contains_key(key) {
            if Wait::Retry.is_claimed_by(claim) || self.held.len() >= WAITING_MAX {
                return Err(RequestError::CutOff);
            }
            self.held.insert(key.clone(), HeldWrite::new(node, now));
        }
        Err(RequestError::Pending(Wait::Retry))
    }

    /// Returns the error for a write that has an idempotency key and failed a check.
    ///
    /// The check may have failed only because another replica already applied the same request.
    /// That write may still be in the inbox, so the rejection is delayed until the backlog has been
    /// read. `claim` is the id that the host sends in `dayfly-lease` when it retries a delayed
    /// request.
    pub fn reject(
        &mut self,
        (node, fresh_reads): (&mut Node, &mut FreshReads),
        key: String,
        error: RequestError,
        claim: Option<u64>,
        turn: &mut Turn<'_>,
    ) -> RequestError {
        if !error.may_follow_from_earlier_attempt() {
            return error;
        }
        let waiting = self.held.remove(&key);
        let has_timed_out = waiting.is_none() && Wait::Retry.is_claimed_by(claim);
        if !node.can_decide() || node.outage.is_active() || has_timed_out || self.held.len() >= WAITING_MAX {
            return RequestError::NotYet;
        }
        let mut held = waiting.unwrap_or_else(|| HeldWrite::new(node, turn.now));
        let awaits_combiner = held.awaits_combiner(node, fresh_reads, turn.now);
        if !awaits_combiner && node.barrier.has_passed(held.inbox) && node.inbox_check.is_verified() {
            return error;
        }
        self.held.insert(key, held);
        RequestError::Pending(Wait::Retry)
    }

    /// Resolves requests that two replicas have both applied. Duplicate entries are removed at
    /// once, so that no read shows them. Cancelling a duplicate increment needs a write, which is
    /// only scheduled. Returns whether that write is urgent.
    pub fn merge_attempts(&mut self, node: &mut Node) -> bool {
        let (before, mut is_urgent) = (node.store.root(), false);
        for (key, retried) in Retried::take_due(&mut node.store) {
            let (cancellations, records) = (retried.cancellations(&node.store), retried.settled_records(&node.store));
            let mut writers = cancellations.iter().map(|it| it.writer()).chain(records.iter().map(|it| it.writer));
            if writers.any(|writer| node.writer.id == Some(writer)) || cancellations.iter().any(|it| it.is_urgent()) {
                is_urgent = true;
            }
            if !cancellations.is_empty() || !records.is_empty() {
                self.duplicated.insert(key);
            }
        }
        if node.store.root() != before {
            node.recent_roots.note(node.store.root());
        }
        is_urgent
    }

    /// Writes the entries that cancel increments applied twice, as scheduled by
    /// [`Self::merge_attempts`].
    pub fn cancel_planned(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        let keys = std::mem::take(&mut self.duplicated);
        keys.iter().for_each(|key| cancel_attempts(node, key, turn));
    }
}

/// Returns the key under which a write is recorded, given the subject of its access token.
pub fn scoped(node: &Node, key: IdempotencyKey, scope: Option<&str>) -> IdempotencyKey {
    match scope {
        Some(scope) => key.in_scope(scope, &node.store),
        None => key,
    }
}

/// Handles the retry of an attempt with the given record. Extends the record if it is about to
/// expire, and broadcasts the attempt again if the broker may lack it.
///
/// That is so if this replica may have the attempt only from a repair. It is also so if its frame
/// is unconfirmed: a peer that got only the extension would acknowledge a write that it lacks.
pub fn repeat_attempt(
    node: &mut Node,
    idempotency_key: &IdempotencyKey,
    record: Dot,
    operations: &[(String, DataType, Operation)],
    turn: &mut Turn<'_>,
) -> Result<(), RequestError> {
    let retention = node.writer.key_retention;
    let needs_extension = idempotency_key.needs_extension(&node.store, retention);
    let unconfirmed = needs_extension.then(|| node.outbox.sent_write(record)).flatten().map(|(_, write)| write);
    let is_fetched =
        node.fetched_at.is_some_and(|at| at.plus_ms(node.config.skew_ms) >= idempotency_key.recorded_at(&node.store));
    let is_repeated = is_fetched || unconfirmed.is_some();
    if is_repeated {
        let mut dots = retries::remains_of_attempt(&node.store, &idempotency_key.key, record);
        // Removals must not travel without the entries that replace them.
        let intact = unconfirmed.filter(|write| write.created().all(|dot| node.store.is_live(dot)));
        dots.extend(intact.iter().flat_map(|write| write.dots.dots()));
        dots.sort_unstable();
        dots.dedup();
        let found = found_values::find(&node.store, operations, |dot| dots.binary_search(&dot).is_ok());
        if !found.is_empty() && node.outbox.is_busy() {
            return Err(RequestError::Busy);
        }
        node.flush_all(turn);
        node.pass_on(&found, turn);
        node.pass_on_dots(&dots, turn);
    }
    if needs_extension {
        let stamp = node.writer.clock.tick(turn.now);
        node.correct(|write| idempotency_key.extend(write, stamp, retention), turn);
    }
    if is_repeated {
        node.flush_all(turn);
    }
    Ok(())
}

fn cancel_attempts(node: &mut Node, key: &str, turn: &mut Turn<'_>) {
    for retried in Retried::all(&node.store, key) {
        // Cancel each duplicate increment in a separate write, since together they may not fit in a
        // frame. Drop the idempotency records last, so that another replica can finish if this one
        // dies.
        let records = retried.settled_records(&node.store);
        for cancellation in retried.cancellations(&node.store) {
            node.correct(|write| cancellation.write(write), turn);
            // The delta names another writer's total. If that were replaced before the frame is
            // built, its writer would take the frame for a deletion.
            node.flush_all(turn);
        }
        if !records.is_empty() {
            let writer = node.own_writer(turn);
            node.drop_entries(writer, &records, turn);
        }
    }
}

/// Merges the attempts with idempotency key `key` without delay.
pub fn merge_at_once(node: &mut Node, key: &str, turn: &mut Turn<'_>) {
    Retried::all(&node.store, key).iter().for_each(|retried| retried.remove_stale(&mut node.store));
    cancel_attempts(node, key, turn);
}
