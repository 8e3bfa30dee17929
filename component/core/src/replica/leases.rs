//! Getting the rights for decrements of bounded counters. `docs/guides/bounded-counters.md` has the protocol and what it rests on.
//!
//! It is mutual exclusion by "write your flag, then read the others": a confirmed lease is in every inbox, and the probe behind it reads
//! the own inbox to its end. Conflicts are settled as in Lamport's one-bit algorithm: later leases give way, and earlier ones wait for that.

use std::collections::BTreeMap;

use super::corrections::Corrections;
use super::idempotency::HELD;
use super::node::Node;
use super::node::barrier::Mark;
use crate::effect::{FrameId, Receipt, Route, Verdict};
use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::refusal::Refusal;
use crate::spread::outbox::Written;
use crate::store::Write;
use crate::time::{Timestamp, Turn};
use crate::types::operation::Operation;
use crate::types::rights;
use crate::types::rights::Need;
use crate::values::catalog::Catalog;
use crate::values::cell::DataType;
use crate::wire::frame::Body;

/// How long a request waits for its rights.
const PATIENCE_MS: u64 = 5_000;
/// A host asks again at once. After this time it seems not to, and an equal request of a client takes the claim over.
const ABANDONED_MS: u64 = 900;
const CLAIMS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub struct Claims {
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

    /// Gives the decrements of bounded counters among these operations their leases. [`Refusal::Leasing`]: not yet. After any other outcome
    /// the caller ends the claim, whose number is in `number` then.
    pub fn cover(
        &mut self,
        node: &mut Node,
        corrections: &Corrections,
        operations: &mut [(String, DataType, Operation)],
        number: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        let needs = rights::needed_by(operations);
        if needs.is_empty() {
            return Ok(());
        }
        // A repeated increment counts twice until it is corrected.
        let can_judge = node.can_decide() && corrections.is_idle();
        if can_judge {
            let is_own = |lease| self.open.values().any(|claim| claim.leases.contains(&lease));
            rights::check(&node.store, &needs, turn.now, is_own)?;
        }
        let number = match number.filter(|number| *number != HELD) {
            Some(number) => number,
            None => *number.insert(self.begin_claim(node, &needs, turn)?),
        };
        let claim = self.open.get_mut(&number).filter(|claim| claim.needs == needs).ok_or(Refusal::NoRights)?;
        claim.asked_at = turn.now;
        let (stage, leases) = (claim.stage, claim.leases.clone());
        match stage {
            Stage::Waiting if can_judge && !node.outage.is_on() && rights::are_free(&node.store, &needs) => {
                self.take_leases(node, number, &needs, turn)?;
            }
            Stage::Confirmed(mark) if node.barrier.has_passed(mark) && can_judge && node.inbox_check.is_whole() => {
                if rights::are_covered(&node.store, &needs) {
                    rights::attach(operations, &leases);
                    node.counts.leases_granted += 1;
                    return Ok(());
                }
                if rights::must_give_way(&node.store, &needs, &leases, turn.now) {
                    self.give_back(node, number, turn);
                }
            }
            Stage::Waiting | Stage::Publishing(_) | Stage::Confirmed(_) => {}
        }
        Err(Refusal::Leasing(number))
    }

    fn begin_claim(&mut self, node: &Node, needs: &[Need], turn: &mut Turn<'_>) -> Result<u64, Refusal> {
        let is_abandoned = |claim: &Claim| turn.now.since_ms(claim.asked_at) >= ABANDONED_MS && claim.needs == needs;
        if let Some((number, _)) = self.open.iter().find(|(_, claim)| is_abandoned(claim)) {
            return Ok(*number);
        }
        if !node.is_awake || self.len() >= CLAIMS_MAX {
            return Err(Refusal::NoRights);
        }
        let (number, now) = ((turn.chance)(), turn.now);
        self.open.insert(
            number,
            Claim { needs: needs.to_vec(), leases: Vec::new(), stage: Stage::Waiting, began: now, asked_at: now },
        );
        Ok(number)
    }

    /// Publishes them to every inbox, whichever way other writes take: only then does the confirmation say that all have them.
    fn take_leases(
        &mut self,
        node: &mut Node,
        number: u64,
        needs: &[Need],
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        node.flush_all(turn);
        let until = node.awake_until.min(turn.now.plus_ms(PATIENCE_MS)).plus_ms(node.config.skew_ms);
        let (writer, bound) = (node.own_writer(turn), node.frame_max_bytes());
        let lease_all = |write: &mut Write<'_>, _| {
            let leases: Vec<Dot> =
                needs.iter().map(|need| rights::lease(write, need, until)).collect::<Result<_, _>>()?;
            if write.wire_bytes() > bound { Err(Refusal::BatchTooLarge) } else { Ok(leases) }
        };
        let (made, leases) = node.transact(writer, None, lease_all, turn)?;
        node.outbox.add(made.expect("there is a need"));
        let dots = node.outbox.burst_dots().expect("they were just added");
        let body = node.encode(Body::Lease(node.store.extract(&dots)), turn);
        let frame = node.outbox.send_burst(Route::Everyone, body, turn.now);
        let stage = Stage::Publishing(node.publish(frame));
        self.open.entry(number).and_modify(|claim| (claim.leases, claim.stage) = (leases, stage));
        Ok(())
    }

    /// Notes the outcome of a publish, which may be that of leases.
    pub fn settle(&mut self, node: &mut Node, Receipt { id, verdict }: Receipt, turn: &mut Turn<'_>) {
        let Some((number, claim)) = self.open.iter_mut().find(|(_, claim)| claim.stage == Stage::Publishing(id)) else {
            return;
        };
        if verdict == Verdict::Confirmed {
            claim.stage = Stage::Confirmed(node.barrier.mark());
        } else {
            let number = *number;
            self.give_back(node, number, turn);
        }
    }

    /// Removes what is left of the leases of a claim.
    fn give_back(&mut self, node: &mut Node, number: u64, turn: &mut Turn<'_>) {
        let Some(claim) = self.open.get_mut(&number) else { return };
        claim.stage = Stage::Waiting;
        let mut leases = std::mem::take(&mut claim.leases);
        leases.retain(|lease| node.store.is_live(*lease));
        drop_leases(node, &leases, turn);
    }

    /// Removes the leases of an earlier incarnation, once its decrements were made again.
    pub fn give_back_orphans(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        if self.orphans.is_empty() {
            return;
        }
        let is_lease = |Dot { writer, seq }: &Dot| {
            let mut cells = node.store.entries_within(*writer, seq.0, seq.0).map(|entry| node.store.cell_of(entry));
            cells.any(|cell| matches!(Catalog::of(cell), Some((Catalog::Rights, _))))
        };
        let leases: Vec<Dot> = std::mem::take(&mut self.orphans).dots().filter(is_lease).collect();
        drop_leases(node, &leases, turn);
    }

    pub fn end(&mut self, node: &mut Node, number: u64, turn: &mut Turn<'_>) {
        self.give_back(node, number, turn);
        self.open.remove(&number);
    }

    /// Ends the claims whose time is over, or all.
    pub fn end_claims(&mut self, node: &mut Node, all: bool, turn: &mut Turn<'_>) {
        let over = self.open.iter().filter(|(_, claim)| all || turn.now.0.abs_diff(claim.began.0) >= PATIENCE_MS);
        over.map(|(number, _)| *number).collect::<Vec<_>>().into_iter().for_each(|number| self.end(node, number, turn));
    }
}

fn drop_leases(node: &mut Node, leases: &[Dot], turn: &mut Turn<'_>) {
    if !leases.is_empty() {
        let writer = node.own_writer(turn);
        node.drop_entries(writer, leases, turn);
        // Others may wait for these rights.
        node.flush(turn);
    }
}
