//! Holds a fresh read until this replica has every write that was acknowledged before it.
//!
//! Such a write is in this replica's inbox, or in the combiner's queue. A probe through each of
//! them shows that they have been read, and the inbox check shows that no frame was missed. The
//! reads that wait for the same probes form a *round*. The host repeats them with the round's id.
//!
//! A write may also exist only in the store of a replica that is not running. No round finishes
//! while there is evidence of such a write.

use std::collections::BTreeMap;

use super::node::Node;
use super::node::barrier::{Barrier, BarrierMark, PROBE_MS};
use super::node::inbox_check::{combiner_probe, combiner_response};
use crate::api::{BrokerNeed, Freshness};
use crate::effect::Route;
use crate::error::{RequestError, Wait};
use crate::time::{Timestamp, Turn};
use crate::wire::frame::FrameBody;

/// How long a round may take. It allows for one lost probe.
const TIMEOUT_MS: u64 = 2 * PROBE_MS as u64;
/// The same with a bucket. It allows for one lost request, which is repeated only after 4 s.
const BUCKET_TIMEOUT_MS: u64 = 3 * PROBE_MS as u64;
/// How long best-effort reads wait for peers, or for a broker whose state the host does not report.
pub const BEST_EFFORT_MS: u64 = 750;
const ROUNDS_MAX: usize = 1_024;

struct Round {
    began: Timestamp,
    timeout_ms: u64,
    inbox: BarrierMark,
    /// How long the probe of the inbox took, once it has returned.
    inbox_ms: Option<u64>,
    /// Set once the inbox has been read, if a peer may have used the combiner.
    combiner: Option<BarrierMark>,
}

impl Round {
    /// Returns whether the round is late for another reason than a slow broker.
    fn is_stuck(&self, now: Timestamp) -> bool {
        // The later steps take up to three more trips through the broker.
        self.inbox_ms.is_some_and(|ms| now.since_ms(self.began) >= BEST_EFFORT_MS + 4 * ms)
    }
}

#[derive(Default)]
pub struct FreshReads {
    /// The unfinished rounds, by id.
    rounds: BTreeMap<u64, Round>,
    last_id: u64,
    /// The id of the latest finished round, which finishes the earlier ones too.
    finished: u64,
    /// The id of the latest round that failed because writes are missing.
    abandoned: u64,
    combiner: Barrier,
    /// When a share or a frame of the combiner last arrived.
    combined_at: Option<Timestamp>,
}

impl FreshReads {
    pub fn is_waiting(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// Returns when a round times out or the probe through the combiner has to be repeated.
    pub fn due(&self) -> Option<Timestamp> {
        let oldest = self.rounds.values().next()?;
        let timeout = oldest.began.plus_ms(oldest.timeout_ms);
        Some(self.combiner.due().map_or(timeout, |at| at.min(timeout)))
    }

    /// Fails the waiting reads, because the replica has discarded its state.
    pub fn restart(&mut self) {
        *self = Self { last_id: self.last_id, combined_at: self.combined_at, ..Self::default() };
    }

    pub fn note_combining(&mut self, now: Timestamp) {
        self.combined_at = Some(now);
    }

    /// Returns whether `number` is that of this replica's probe to the combiner.
    pub fn has_sent(&self, number: u64) -> bool {
        self.combiner.awaits(combiner_response(number))
    }

    /// Handles a probe, and returns whether it is the combiner's response.
    pub fn take_response(&mut self, number: u64, now: Timestamp) -> bool {
        self.combiner.receive(number, now)
    }

    /// Returns whether a read that is served now is fresh, or an error if it must not be served.
    /// `round` is the id with which the host repeats the read.
    pub fn admit(
        &mut self,
        node: &mut Node,
        (freshness, broker): (Freshness, BrokerNeed),
        round: Option<u64>,
        now: Timestamp,
    ) -> Result<bool, RequestError> {
        // In an overlay, an acknowledged write may still be several hops away.
        if node.overlay.is_some() {
            return if freshness == Freshness::BestEffort { Ok(false) } else { Err(RequestError::NotFresh) };
        }
        let id = round.unwrap_or_else(|| self.join_round(node, now));
        if id <= self.finished {
            return Ok(true);
        }
        let oldest = self.rounds.values().next();
        let is_outage = match broker {
            BrokerNeed::Up => id <= self.abandoned || oldest.is_some_and(|it| it.is_stuck(now)),
            BrokerNeed::Down => true,
            BrokerNeed::Required | BrokerNeed::Optional | BrokerNeed::Preferred => {
                let is_slow = oldest.is_some_and(|it| now.since_ms(it.began) >= BEST_EFFORT_MS);
                node.outage.is_active() || is_slow || !self.rounds.contains_key(&id)
            }
        };
        match (freshness, self.rounds.contains_key(&id)) {
            (Freshness::BestEffort, _) if is_outage => Ok(false),
            (_, true) => Err(RequestError::Pending(Wait::FreshRead(id))),
            (Freshness::BestEffort, false) => Err(RequestError::SlowBroker),
            (Freshness::Required, false) => Err(RequestError::NotFresh),
        }
    }

    fn join_round(&mut self, node: &mut Node, now: Timestamp) -> u64 {
        self.expire(now);
        let inbox = node.barrier.mark();
        if self.rounds.get(&self.last_id).is_none_or(|last| last.inbox != inbox) {
            self.last_id += 1;
            if self.rounds.len() < ROUNDS_MAX {
                let timeout_ms = if node.bucket.is_some() { BUCKET_TIMEOUT_MS } else { TIMEOUT_MS };
                let round = Round { began: now, timeout_ms, inbox, inbox_ms: None, combiner: None };
                self.rounds.insert(self.last_id, round);
            }
        }
        self.last_id
    }

    fn expire(&mut self, now: Timestamp) {
        self.rounds.retain(|_, round| now.0.abs_diff(round.began.0) < round.timeout_ms);
    }

    /// Finishes the rounds whose probes have returned, and sends the probe through the combiner.
    pub fn advance(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        self.expire(turn.now);
        // A client must not take a write that has failed for done. A broker returns a probe after
        // the resent frames, but a read of a bucket overtakes them.
        if node.bucket.is_some() && node.outbox.has_overdue_writes() {
            return;
        }
        // A peer uses the combiner while it sees many awake members. They may have frozen or left
        // since then, so every member counts.
        let may_combine = node.members.len() > node.config.combine_above as usize
            || node.lacks_member_list(turn.now)
            || self.combined_at.is_some_and(|at| turn.now.since_ms(at) < node.config.retention_ms);
        let has_missed_nothing = node.can_decide() && node.inbox_check.is_verified();
        let mut passed = None;
        for (id, round) in self.rounds.iter_mut().take_while(|(_, it)| node.barrier.has_passed(it.inbox)) {
            round.inbox_ms.get_or_insert(turn.now.since_ms(round.began));
            if may_combine && node.bucket.is_none() && round.combiner.is_none() {
                round.combiner = Some(self.combiner.mark());
            }
            if has_missed_nothing && round.combiner.is_none_or(|mark| self.combiner.has_passed(mark)) {
                passed = Some(*id);
            }
        }
        if let Some(id) = passed {
            self.end_rounds(node, id, turn.now);
        }
        if self.is_waiting() && self.combiner.is_due(turn.now) {
            let number = combiner_probe((turn.chance)());
            node.send(Route::Combiner, FrameBody::Probe(number), Some(PROBE_MS), turn);
            self.combiner.note_sent(combiner_response(number), turn.now);
        }
    }

    /// Finishes the rounds up to `id`, whose probes have returned. If writes are known to be
    /// missing, the rounds wait for repair, or fail if no peer is left to ask.
    fn end_rounds(&mut self, node: &mut Node, id: u64, now: Timestamp) {
        if !node.lacks_writes(now) {
            self.finished = id;
        } else if node.repair.has_divergent_peer() || !node.repair.is_idle() {
            return node.repair.expedite(now);
        } else {
            self.abandoned = id;
        }
        self.rounds.retain(|other, _| *other > id);
    }
}
