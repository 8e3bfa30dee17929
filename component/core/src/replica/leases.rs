//! Getting the rights for decrements of bounded counters. `docs/bounded-counters.md` has the protocol and what it rests on.
//!
//! It is mutual exclusion by "write your flag, then read the others": a confirmed lease is in every inbox, and the probe behind it reads
//! the own inbox to its end. Conflicts are settled as in Lamport's one-bit algorithm: later leases give way, and earlier ones wait for that.

use std::collections::BTreeMap;

use super::Replica;
use super::barrier::Mark;
use super::rejections::HELD;
use crate::effect::{FrameId, Receipt, Route, Verdict};
use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::refusal::Refusal;
use crate::spread::outbox::Written;
use crate::store::Write;
use crate::time::{Timestamp, Turn};
use crate::types::operation::Operation;
use crate::types::rights::{self, Need};
use crate::values::catalog::Catalog;
use crate::values::cell::DataType;
use crate::wire::frame::Body;

/// How long a request waits for its rights.
const PATIENCE_MS: u64 = 5_000;
/// A host asks again at once. After this time it seems not to, and an equal request of a client takes the claim over.
const ABANDONED_MS: u64 = 900;
const CLAIMS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The requests that wait for rights, by the number in their header `dayfly-lease`.
    open: BTreeMap<u64, Claim>,
    /// Among these are the leases of an earlier incarnation that others may not know to be gone.
    orphans: DotSet,
}

#[derive(Debug)]
struct Claim {
    needs: Vec<Need>,
    /// One for each need, or none.
    leases: Vec<Dot>,
    stage: Stage,
    began: Timestamp,
    asked_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It has no leases, and waits until the rights are free.
    Waiting,
    Publishing(FrameId),
    /// Behind this probe, whoever has a lease that is unknown here knows these.
    Confirmed(Mark),
}

impl Claims {
    pub fn len(&self) -> usize {
        self.open.len()
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Ends all claims after a freeze beyond the retention, in which these writes were not confirmed.
    pub fn start_anew(&mut self, unsettled: &[Written]) {
        let leases = std::mem::take(&mut self.open).into_values().flat_map(|claim| claim.leases);
        self.orphans.extend(&leases.collect());
        unsettled.iter().for_each(|written| self.orphans.extend(&written.dots));
    }

    /// When the first runs out of time.
    pub fn due(&self) -> Option<Timestamp> {
        self.open.values().map(|claim| claim.began.plus_ms(PATIENCE_MS)).min()
    }
}

impl Replica {
    /// Gives the decrements of bounded counters among these operations their leases. [`Refusal::Leasing`]: not yet. After any other outcome
    /// the caller ends the claim, whose number is in `number` then.
    pub(super) fn cover(
        &mut self,
        operations: &mut [(String, DataType, Operation)],
        number: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        let needs = rights::needed_by(operations);
        if needs.is_empty() {
            return Ok(());
        }
        if self.can_judge_rights() {
            let is_own = |lease| self.claims.open.values().any(|claim| claim.leases.contains(&lease));
            rights::check(&self.store, &needs, turn.now, is_own)?;
        }
        let number = match number.filter(|number| *number != HELD) {
            Some(number) => number,
            None => *number.insert(self.begin_claim(&needs, turn)?),
        };
        let claim = self.claims.open.get_mut(&number).filter(|claim| claim.needs == needs).ok_or(Refusal::NoRights)?;
        claim.asked_at = turn.now;
        let (stage, leases) = (claim.stage, claim.leases.clone());
        match stage {
            Stage::Waiting
                if self.can_judge_rights() && !self.outage.is_on() && rights::are_free(&self.store, &needs) =>
            {
                self.take_leases(number, &needs, turn)?;
            }
            Stage::Confirmed(mark)
                if self.barrier.has_passed(mark) && self.can_judge_rights() && self.inbox_check.is_whole() =>
            {
                if rights::are_covered(&self.store, &needs) {
                    rights::attach(operations, &leases);
                    self.counts.leases_granted += 1;
                    return Ok(());
                }
                if rights::must_give_way(&self.store, &needs, &leases, turn.now) {
                    self.give_back(number, turn);
                }
            }
            Stage::Waiting | Stage::Publishing(_) | Stage::Confirmed(_) => {}
        }
        Err(Refusal::Leasing(number))
    }

    /// A repeated increment counts twice until it is corrected.
    fn can_judge_rights(&self) -> bool {
        self.can_decide() && self.corrections.due.is_none()
    }

    fn begin_claim(&mut self, needs: &[Need], turn: &mut Turn<'_>) -> Result<u64, Refusal> {
        let is_abandoned = |claim: &Claim| turn.now.since_ms(claim.asked_at) >= ABANDONED_MS && claim.needs == needs;
        if let Some((number, _)) = self.claims.open.iter().find(|(_, claim)| is_abandoned(claim)) {
            return Ok(*number);
        }
        if !self.is_awake || self.claims.len() >= CLAIMS_MAX {
            return Err(Refusal::NoRights);
        }
        let (number, now) = ((turn.chance)(), turn.now);
        self.claims.open.insert(
            number,
            Claim { needs: needs.to_vec(), leases: Vec::new(), stage: Stage::Waiting, began: now, asked_at: now },
        );
        Ok(number)
    }

    /// Publishes them to every inbox, whichever way other writes take: only then does the confirmation say that all have them.
    fn take_leases(&mut self, number: u64, needs: &[Need], turn: &mut Turn<'_>) -> Result<(), Refusal> {
        self.flush_all(turn);
        let until = self.awake_until.min(turn.now.plus_ms(PATIENCE_MS)).plus_ms(self.config.skew_ms);
        let (writer, bound) = (self.own_writer(turn), self.frame_max_bytes());
        let lease_all = |write: &mut Write<'_>, _| {
            let leases: Vec<Dot> =
                needs.iter().map(|need| rights::lease(write, need, until)).collect::<Result<_, _>>()?;
            if write.wire_bytes() > bound { Err(Refusal::BatchTooLarge) } else { Ok(leases) }
        };
        let (made, leases) = self.transact(writer, None, lease_all, turn)?;
        self.outbox.add(made.expect("there is a need"));
        let dots = self.outbox.burst_dots().expect("they were just added");
        let body = self.encode(Body::Lease(self.store.extract(&dots)), turn);
        let frame = self.outbox.send_burst(Route::Everyone, body, turn.now);
        let stage = Stage::Publishing(self.publish(frame));
        self.claims.open.entry(number).and_modify(|claim| (claim.leases, claim.stage) = (leases, stage));
        Ok(())
    }

    /// Notes the outcome of a publish, which may be that of leases.
    pub(super) fn settle_leases(&mut self, Receipt { id, verdict }: Receipt, turn: &mut Turn<'_>) {
        let Some((number, claim)) = self.claims.open.iter_mut().find(|(_, claim)| claim.stage == Stage::Publishing(id))
        else {
            return;
        };
        if verdict == Verdict::Confirmed {
            claim.stage = Stage::Confirmed(self.barrier.mark());
        } else {
            let number = *number;
            self.give_back(number, turn);
        }
    }

    /// Removes what is left of the leases of a claim.
    fn give_back(&mut self, number: u64, turn: &mut Turn<'_>) {
        let Some(claim) = self.claims.open.get_mut(&number) else { return };
        claim.stage = Stage::Waiting;
        let mut leases = std::mem::take(&mut claim.leases);
        leases.retain(|lease| self.store.is_live(*lease));
        self.drop_leases(&leases, turn);
    }

    /// Removes the leases of an earlier incarnation, once its decrements were made again.
    pub(super) fn give_back_orphans(&mut self, turn: &mut Turn<'_>) {
        if self.claims.orphans.is_empty() {
            return;
        }
        let is_lease = |Dot { writer, seq }: &Dot| {
            let mut cells = self.store.entries_within(*writer, seq.0, seq.0).map(|entry| self.store.cell_of(entry));
            cells.any(|cell| matches!(Catalog::of(cell), Some((Catalog::Rights, _))))
        };
        let leases: Vec<Dot> = std::mem::take(&mut self.claims.orphans).dots().filter(is_lease).collect();
        self.drop_leases(&leases, turn);
    }

    fn drop_leases(&mut self, leases: &[Dot], turn: &mut Turn<'_>) {
        if !leases.is_empty() {
            let writer = self.own_writer(turn);
            self.drop_entries(writer, leases, turn);
            // Others may wait for these rights.
            self.flush(turn);
        }
    }

    pub(super) fn end_claim(&mut self, number: u64, turn: &mut Turn<'_>) {
        self.give_back(number, turn);
        self.claims.open.remove(&number);
    }

    /// Ends the claims whose time is over, or all.
    pub(super) fn end_claims(&mut self, all: bool, turn: &mut Turn<'_>) {
        let over =
            self.claims.open.iter().filter(|(_, claim)| all || turn.now.0.abs_diff(claim.began.0) >= PATIENCE_MS);
        over.map(|(number, _)| *number).collect::<Vec<_>>().into_iter().for_each(|number| self.end_claim(number, turn));
    }
}
