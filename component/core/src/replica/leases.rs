//! Acquires leases: exclusive reservations of the amounts by which bounded counters are
//! decremented. `docs/guides/bounded-counters.md` describes the protocol and its assumptions.
//!
//! This is mutual exclusion of the form "write your flag, then read the others". A replica
//! broadcasts its lease, which is in every inbox once the broker confirms it. The replica then
//! reads its own inbox to the end to find competing leases. Conflicts are resolved as in Lamport's
//! one-bit algorithm: later leases back off, and earlier ones wait for them to be released.
//!
//! With a bucket, a function may freeze before it commits a release. Its leases are therefore
//! revocable, as `spends` explains.

mod spends;

use std::collections::BTreeMap;

use self::spends::{Spend, UnconfirmedSpends};
use super::corrections::Corrections;
use super::node::Node;
use super::node::barrier::BarrierMark;
use crate::dissemination::outbox::PendingWrite;
use crate::effect::{FrameId, PublishOutcome, Receipt, Route};
use crate::error::{BatchLimit, RequestError, Wait};
use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::store::Write;
use crate::time::{Timestamp, Turn};
use crate::types::rights;
use crate::types::rights::Need;
use crate::values::catalog::SystemCatalog;
use crate::wire::frame::FrameBody;

/// How long a bounded-counter decrement waits for its lease.
const TIMEOUT_MS: u64 = 5_000;
/// How long a request that waits for a bounded-counter reservation may go without a retry before it
/// counts as abandoned. Hosts normally retry at once. A new request for the same amounts may take
/// over an abandoned reservation.
const ABANDONED_MS: u64 = 900;
/// How long a waiting request relies on one read of a bucket, which sends no changes by itself.
const POLL_MS: u64 = 200;
const CLAIMS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub struct LeaseClaims {
    /// The requests that are waiting to reserve part of a bounded counter, by the id in their
    /// `dayfly-lease` header.
    open: BTreeMap<u64, LeaseClaim>,
    /// Dots that may belong to bounded-counter reservations from before this replica reset itself.
    /// Peers may still consider those reservations held.
    orphans: DotSet,
    /// Whether the current request takes revocable leases. Its response must wait for the bucket.
    pub is_revocable: bool,
    spends: UnconfirmedSpends,
}

#[derive(Debug)]
struct LeaseClaim {
    needs: Vec<Need>,
    /// The dots of the entries that reserve the amounts in `needs`, one for each. Empty until those
    /// entries are written.
    leases: Vec<Dot>,
    /// When the leases expire, if they are revocable.
    revocable_at: Option<Timestamp>,
    stage: LeaseClaimStage,
    began: Timestamp,
    requested_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseClaimStage {
    /// The request has reserved nothing yet, and waits for other reservations on the counter to be
    /// released.
    Waiting,
    Publishing(FrameId),
    /// The broker has confirmed this request's reservation, and the request waits for the inbox
    /// backlog to be read. After that, any competing reservation has either arrived here, or its
    /// owner will find ours in its own inbox.
    Confirmed(BarrierMark),
}

impl LeaseClaimStage {
    fn awaits_broker(self, node: &Node) -> bool {
        match self {
            Self::Waiting => false,
            Self::Publishing(_) => true,
            Self::Confirmed(mark) => !node.barrier.has_passed(mark),
        }
    }
}

impl LeaseClaims {
    pub fn len(&self) -> usize {
        self.open.len()
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Drops all requests for bounded-counter reservations when the replica resets itself after a
    /// long freeze. The dots of their reservations and of the unconfirmed writes in `unsettled` are
    /// kept in `orphans`, so that the reservations can be released later.
    pub fn reset(&mut self, unsettled: &[PendingWrite]) {
        let leases = std::mem::take(&mut self.open).into_values().flat_map(|claim| claim.leases);
        self.orphans.extend(&leases.collect());
        unsettled.iter().for_each(|written| self.orphans.extend(&written.dots));
    }

    /// Returns when the oldest pending request for a bounded-counter reservation times out.
    pub fn due(&self) -> Option<Timestamp> {
        self.open.values().map(|claim| claim.began.plus_ms(TIMEOUT_MS)).min()
    }

    pub fn is_open(&self, number: u64) -> bool {
        self.open.contains_key(&number)
    }

    /// Returns whether the request `number` has no leases yet, and waits for others to release
    /// theirs or for the broker.
    pub fn is_blocked(&self, number: u64) -> bool {
        self.open.get(&number).is_some_and(|claim| claim.stage == LeaseClaimStage::Waiting)
    }

    /// Hosts repeat a waiting request after every event. While its leases wait for the broker, this
    /// fails with [`RequestError::Pending`], so that the request need not be parsed again.
    pub fn await_broker(&mut self, node: &Node, number: Option<u64>, now: Timestamp) -> Result<(), RequestError> {
        let Some((number, claim)) = number.and_then(|it| Some((it, self.open.get_mut(&it)?))) else { return Ok(()) };
        claim.requested_at = now;
        if claim.stage.awaits_broker(node) { Err(RequestError::Pending(Wait::Lease(number))) } else { Ok(()) }
    }

    /// Acquires a lease for each of `needs`, all in one frame.
    ///
    /// Returns [`RequestError::Pending`] while the leases are pending. After any other result,
    /// the caller must end the pending request that `number` identifies, which releases its leases.
    pub fn acquire(
        &mut self,
        node: &mut Node,
        corrections: &Corrections,
        needs: Vec<Need>,
        number: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Result<Vec<Dot>, RequestError> {
        if needs.is_empty() {
            return Ok(Vec::new());
        }
        // An increment that two replicas both applied counts twice until a corrective write cancels
        // one copy. Wait for such writes before trusting the counter's value.
        let can_decide = node.can_decide() && corrections.is_idle();
        if can_decide {
            self.revoke_expired(node, &needs, turn);
            let is_own = |lease| self.open.values().any(|claim| claim.leases.contains(&lease));
            rights::check(&node.store, &needs, turn.now, is_own)?;
        }
        let number = match number.filter(|number| *number != Wait::Retry.id()) {
            Some(number) => number,
            None => *number.insert(self.begin_claim(node, &needs, turn)?),
        };
        let claim = self.open.get_mut(&number).filter(|claim| claim.needs == needs).ok_or(RequestError::NoRights)?;
        claim.requested_at = turn.now;
        let (stage, leases, revocable_at) = (claim.stage, claim.leases.clone(), claim.revocable_at);
        match stage {
            LeaseClaimStage::Waiting
                if can_decide && !node.outage.is_active() && rights::are_free(&node.store, &needs) =>
            {
                self.take_leases(node, number, &needs, turn)?;
            }
            LeaseClaimStage::Confirmed(_)
                if !stage.awaits_broker(node) && can_decide && node.inbox_check.is_verified() =>
            {
                if rights::are_covered(&node.store, &needs) {
                    node.counts.leases_granted += 1;
                    revocable_at
                        .into_iter()
                        .for_each(|until| self.spends.add(Spend { needs: needs.clone(), lease: leases[0], until }));
                    return Ok(leases);
                }
                if rights::must_release(&node.store, &needs, &leases, turn.now) {
                    self.release(node, number, turn);
                }
                node.refresh_from_bucket(POLL_MS, turn.now);
            }
            LeaseClaimStage::Waiting => node.refresh_from_bucket(POLL_MS, turn.now),
            LeaseClaimStage::Publishing(_) | LeaseClaimStage::Confirmed(_) => {}
        }
        Err(RequestError::Pending(Wait::Lease(number)))
    }

    /// Removes the expired leases of other requests, if `needs` cannot be met otherwise.
    fn revoke_expired(&self, node: &mut Node, needs: &[Need], turn: &mut Turn<'_>) {
        if let Some(time) = spends::revocation_time(node).filter(|_| !rights::are_free(&node.store, needs)) {
            let mut leases = rights::revocable(&node.store, needs, time);
            leases.retain(|lease| !self.open.values().any(|claim| claim.leases.contains(lease)));
            drop_leases(node, &leases, turn);
        }
    }

    /// Returns whether an unconfirmed decrement must not be stored, because another replica may
    /// have revoked its lease and used the amount.
    pub fn has_revoked_spend(&mut self, node: &Node, now: Timestamp) -> bool {
        self.spends.has_revoked(node, now)
    }

    pub fn forget_spends(&mut self) {
        self.spends = UnconfirmedSpends::default();
    }

    fn begin_claim(&mut self, node: &Node, needs: &[Need], turn: &mut Turn<'_>) -> Result<u64, RequestError> {
        let is_abandoned =
            |claim: &LeaseClaim| turn.now.since_ms(claim.requested_at) >= ABANDONED_MS && claim.needs == needs;
        if let Some((number, _)) = self.open.iter().find(|(_, claim)| is_abandoned(claim)) {
            return Ok(*number);
        }
        if !node.is_awake || self.len() >= CLAIMS_MAX {
            return Err(RequestError::NoRights);
        }
        let (number, now) = ((turn.chance)(), turn.now);
        self.open.insert(
            number,
            LeaseClaim {
                needs: needs.to_vec(),
                leases: Vec::new(),
                revocable_at: None,
                stage: LeaseClaimStage::Waiting,
                began: now,
                requested_at: now,
            },
        );
        Ok(number)
    }

    /// Writes the bounded-counter reservations and broadcasts them directly, without relaying by
    /// other replicas. Only for a direct broadcast does the broker's confirmation prove that they
    /// are in every inbox.
    fn take_leases(
        &mut self,
        node: &mut Node,
        number: u64,
        needs: &[Need],
        turn: &mut Turn<'_>,
    ) -> Result<(), RequestError> {
        node.flush_all(turn);
        let until = node.awake_until.min(turn.now.plus_ms(TIMEOUT_MS)).plus_ms(node.config.skew_ms);
        let (writer, bound) = (node.own_writer(turn), node.frame_max_bytes());
        let lease_all = |write: &mut Write<'_>, _| {
            let leases: Vec<Dot> = needs
                .iter()
                .map(|need| rights::lease(write, need, until, self.is_revocable))
                .collect::<Result<_, _>>()?;
            if write.wire_bytes() > bound {
                Err(RequestError::BatchTooLarge(BatchLimit::Frame(bound)))
            } else {
                Ok(leases)
            }
        };
        let (made, leases) = node.transact(writer, None, lease_all, turn)?;
        node.outbox.add(made.expect("there is a need"));
        let dots = node.outbox.batch_dots().expect("they were just added");
        let body = node.encode(FrameBody::Lease(node.store.extract(&dots)), turn);
        let frame = node.outbox.send_batch(Route::Everyone, body, turn.now);
        let stage = LeaseClaimStage::Publishing(node.publish(frame));
        let revocable_at = self.is_revocable.then_some(until);
        self.open
            .entry(number)
            .and_modify(|claim| (claim.leases, claim.stage, claim.revocable_at) = (leases, stage, revocable_at));
        Ok(())
    }

    /// Handles the publish outcome of a frame with bounded-counter reservations. Outcomes of other
    /// frames are ignored.
    pub fn settle(&mut self, node: &mut Node, Receipt { id, verdict: outcome }: Receipt, turn: &mut Turn<'_>) {
        let Some((number, claim)) =
            self.open.iter_mut().find(|(_, claim)| claim.stage == LeaseClaimStage::Publishing(id))
        else {
            return;
        };
        if outcome == PublishOutcome::Confirmed {
            claim.stage = LeaseClaimStage::Confirmed(node.barrier.mark());
        } else {
            let number = *number;
            self.release(node, number, turn);
        }
    }

    /// Releases the bounded-counter reservations that request `number` still holds, and returns the
    /// request to the waiting stage.
    fn release(&mut self, node: &mut Node, number: u64, turn: &mut Turn<'_>) {
        let Some(claim) = self.open.get_mut(&number) else { return };
        claim.stage = LeaseClaimStage::Waiting;
        let mut leases = std::mem::take(&mut claim.leases);
        leases.retain(|lease| node.store.is_live(*lease));
        drop_leases(node, &leases, turn);
    }

    /// Releases the bounded-counter reservations from before this replica reset itself. Called
    /// after the unconfirmed decrements from that time have been reapplied.
    pub fn release_orphans(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        if self.orphans.is_empty() {
            return;
        }
        let is_lease = |Dot { writer, seq }: &Dot| {
            let mut cells = node.store.entries_within(*writer, seq.0, seq.0).map(|entry| node.store.cell_of(entry));
            cells.any(|cell| matches!(SystemCatalog::of(cell), Some((SystemCatalog::Rights, _))))
        };
        let leases: Vec<Dot> = std::mem::take(&mut self.orphans).dots().filter(is_lease).collect();
        drop_leases(node, &leases, turn);
    }

    pub fn end(&mut self, node: &mut Node, number: u64, turn: &mut Turn<'_>) {
        self.release(node, number, turn);
        self.open.remove(&number);
    }

    /// Ends the pending reservation requests that have timed out, or all of them if `all` is set.
    pub fn end_claims(&mut self, node: &mut Node, all: bool, turn: &mut Turn<'_>) {
        let over = self.open.iter().filter(|(_, claim)| all || turn.now.0.abs_diff(claim.began.0) >= TIMEOUT_MS);
        over.map(|(number, _)| *number).collect::<Vec<_>>().into_iter().for_each(|number| self.end(node, number, turn));
    }
}

fn drop_leases(node: &mut Node, leases: &[Dot], turn: &mut Turn<'_>) {
    if !leases.is_empty() {
        let writer = node.own_writer(turn);
        node.drop_entries(writer, leases, turn);
        // Send the removal immediately, since other replicas may be waiting to reserve the same
        // amount.
        node.flush(turn);
    }
}
