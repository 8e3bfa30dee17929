//! Rewrites what peers have folded away while this replica could not reach the broker.
//!
//! What it accepts meanwhile is written under an *offline* id, which is folded a week later than others. Writes that were under way when
//! the outage began have an ordinary id. If folding removes them, the ledger tells which had arrived, and the others are written again.

use std::collections::BTreeMap;

use crate::ids::dot::Dot;
use crate::replica::node::Node;
use crate::store::Late;
use crate::time::Turn;
use crate::types::counter;
use crate::types::once::Once;
use crate::values::catalog::Catalog;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::{request, total};

/// The writes that were unconfirmed when an outage began.
#[derive(Debug, Default)]
pub struct Rescue {
    /// The increments that were under way, by counter and first dot, each with the total before it.
    /// `None`: it began a total.
    increments: BTreeMap<Cell, BTreeMap<Dot, Option<i128>>>,
    /// The writes that were under way, by first dot, with their idempotency keys.
    keys: BTreeMap<Dot, Option<Once>>,
}

impl Rescue {
    /// Records the writes that are unconfirmed as an outage begins.
    pub fn track_unconfirmed(&mut self, node: &mut Node) {
        for written in node.outbox.unconfirmed() {
            let Dot { writer, seq } = written.first;
            node.store.late.dots.insert_span(writer, seq.0, written.dots.of(writer).map_or(seq.0, |own| own.max()));
            self.keys.insert(written.first, written.once.clone());
            for count in &written.counts {
                let former = count.former.map(|(_, total)| total);
                self.increments.entry(count.cell.clone()).or_default().insert(written.first, former);
            }
        }
    }

    /// Stops tracking, once any later fold will include the late writes.
    pub fn forget_unconfirmed(&mut self, node: &mut Node) {
        (*self, node.store.late) = (Self::default(), Late::default());
    }

    /// Writes again what folding has removed. In doubt values are written, since their late frames remove what they had replaced,
    /// and increments are not.
    pub fn rewrite(&self, node: &mut Node, turn: &mut Turn<'_>) {
        let is_ready = !node.store.late.dropped.is_empty() && node.can_decide() && node.repair.is_idle();
        if !is_ready || node.caught_up_at().is_none_or(|at| turn.now < at) {
            return;
        }
        let until = node.store.ledger().tails.until;
        let dropped: Vec<_> = node.store.late.dropped.extract_if(.., |(dot, ..)| dot.writer.rank() < until).collect();
        for (dot, cell, payload) in dropped {
            let is_value = cell.has_value()
                || Catalog::of(&cell).is_some_and(|(catalog, _)| catalog != Catalog::Rights)
                || (cell.leaf == DataType::Expiry && !request::is_cell(&cell));
            if cell.leaf.is_counter() {
                let amount = self.missing_amount(node, dot, &cell, total::amount(cell.leaf, &payload));
                let [up, down] = [amount, -amount].map(|side| u64::try_from(side).unwrap_or(0));
                node.correct(|write| counter::add(write, &cell, up, down), turn);
                node.counts.rescued += u64::from(amount != 0);
            } else if is_value && node.was_folded_without(dot) != Some(false) && !self.was_retried_elsewhere(node, dot)
            {
                // With its clock, and in place of nothing: it stays concurrent with what others wrote meanwhile.
                node.correct(|write| Ok(write.put(&cell, &payload)?), turn);
                node.counts.rescued += 1;
            }
        }
    }

    /// Whether the write that made this dot, while it was under way, was applied by another replica.
    fn was_retried_elsewhere(&self, node: &Node, dot: Dot) -> bool {
        let write = self.keys.range(..=dot).next_back().filter(|(first, _)| first.writer == dot.writer);
        write.and_then(|(_, once)| once.as_ref()).is_some_and(|once| once.is_made_by_another(&node.store, dot.writer))
    }

    /// How much of a total is neither in a sum nor was repeated elsewhere.
    fn missing_amount(&self, node: &Node, last: Dot, counter: &Cell, mut total: i128) -> i128 {
        let newest_first = self.increments.get(counter).into_iter().flat_map(|all| all.range(..=last).rev());
        let is_missing = |dot: Dot| dot.writer == last.writer && node.was_folded_without(dot) == Some(true);
        let mut missing = 0;
        for (dot, former) in newest_first.take_while(|(dot, _)| is_missing(**dot)) {
            if !self.was_retried_elsewhere(node, *dot) {
                missing += total - former.unwrap_or(0);
            }
            let Some(former) = former else { break };
            total = *former;
        }
        missing
    }
}
