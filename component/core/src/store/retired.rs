//! Writers that are forgotten. The ledger names them by intervals of ranks, and joins ignore whatever still comes of them.

use std::collections::BTreeMap;

use super::writer::seen_digest;
use super::{EntryRef, Store};
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Rank, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::values::cell::Cell;
use crate::values::payload::Payload;
use crate::values::payload::fold::{self, Fold, Progress, Proposal, Tails};
use crate::wire::chunk::{ChunkEntry, ChunkPart};

/// The live entries of the ledger, merged.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// With the dots of their entries.
    pub proposals: Vec<(Dot, Proposal)>,
    /// The furthest of concurrent ones.
    pub progress: Progress,
    /// See the type.
    pub tails: Tails,
    /// `None`: no writer was retired yet.
    pub origin: Option<Rank>,
    /// The ranks of retired writers.
    pub retired: Intervals,
    /// Writers below this rank are folded or proposed, and must not write any more. 0: folding has not begun.
    pub closed: Rank,
    /// The entries that `progress`, `tails` and `retired` are made of.
    pub results: Vec<Dot>,
}

#[derive(Debug, Default)]
pub(super) struct Retired {
    ledger: Ledger,
    /// Whether its entries have changed since it was read.
    pub is_outdated: bool,
}

/// Own writes that may reach the others only after their writer was folded. No part of the replicated state.
#[derive(Debug, Default)]
pub struct Late {
    /// Their dots.
    pub dots: DotSet,
    /// Their entries that folding has removed here.
    pub dropped: Vec<(Dot, Cell, Payload)>,
}

impl Store {
    /// The ledger as of the last [`Self::apply_ledger`].
    pub fn ledger(&self) -> &Ledger {
        &self.retired.ledger
    }

    /// Whether this writer is forgotten.
    #[inline]
    pub fn is_retired(&self, writer: WriterId) -> bool {
        !self.ledger().retired.is_empty() && self.ledger().retired.contains(writer.rank())
    }

    /// Whether a join passes over this part. The ledger of another database has to get through, whoever wrote it.
    #[inline]
    pub(super) fn ignores(&self, part: &ChunkPart) -> bool {
        let is_foreign = |entry: &ChunkEntry| matches!(Fold::parse(&entry.payload), Ok(Fold::Retired { origin, .. }) if Some(origin) != self.ledger().origin);
        self.is_retired(part.writer) && !(part.writer.is_for_folding() && part.entries.iter().any(is_foreign))
    }

    /// Forgets the writers that the ledger has retired, with any entries that they still have here. Gives whether the ledger has changed.
    /// It is no part of a join, since these are removals, which wait until a repair has brought all replacements.
    pub fn apply_ledger(&mut self) -> bool {
        let has_changed = self.retired.is_outdated;
        // What is removed may be entries of an old ledger.
        while std::mem::take(&mut self.retired.is_outdated) {
            let ledger = self.read_ledger();
            let is_kept = |writer: WriterId| !ledger.retired.contains(writer.rank());
            let gone: Vec<WriterId> = self.writer_ids().filter(|writer| !is_kept(*writer)).collect();
            if !gone.is_empty() {
                let entries: Vec<_> =
                    gone.iter().flat_map(|writer| self.entries_within(*writer, 0, u64::MAX)).collect();
                // Else the removals would be ignored.
                self.retired.ledger = Ledger::default();
                self.drop_folded(&entries);
                self.root.subtract(self.seen_digest(|writer| !is_kept(writer)));
                let indices = self.writers.retain(is_kept);
                self.table.iter_mut().for_each(|entry| entry.writer = indices[entry.writer as usize]);
            }
            self.retired.ledger = ledger;
        }
        has_changed
    }

    fn read_ledger(&self) -> Ledger {
        let mut ledger = Ledger::default();
        let mut by_origin: BTreeMap<Rank, Intervals> = BTreeMap::new();
        for entry in self.find(&fold::ledger()).into_iter().flat_map(|found| self.entries(found)) {
            match Fold::parse(self.payload(entry)).expect("payloads are checked on decoding") {
                Fold::Sum(_) => {}
                Fold::Proposal(proposal) => ledger.proposals.push((self.dot(entry), proposal)),
                Fold::Progress(progress) => {
                    ledger.progress = std::cmp::max_by_key(ledger.progress, progress, |it| (it.until, it.retired));
                    ledger.results.push(self.dot(entry));
                }
                Fold::Tails(Tails { from, until, last }) => {
                    (ledger.tails.from, ledger.tails.until) =
                        (ledger.tails.from.max(from), ledger.tails.until.max(until));
                    last.into_iter().for_each(|(rank, seq)| ledger.tails.raise(rank, seq));
                    ledger.results.push(self.dot(entry));
                }
                Fold::Retired { origin, ranks } => {
                    by_origin.entry(origin).or_default().extend(&ranks);
                    ledger.results.push(self.dot(entry));
                }
            }
        }
        ledger.closed = ledger.proposals.iter().map(|(_, it)| it.until).fold(ledger.progress.until, Rank::max);
        ledger.origin = by_origin.keys().next().copied();
        // Where two databases meet, as when a node is given the wrong folder, neither may retire the writers of the other.
        ledger.retired = by_origin.into_values().reduce(|all, other| all.intersect(&other)).unwrap_or_default();
        ledger
    }

    /// Removes entries of folded writers, and gives how many.
    pub(super) fn drop_folded(&mut self, entries: &[EntryRef]) -> usize {
        if entries.is_empty() {
            return 0;
        }
        let mut dots = DotSet::default();
        for entry in entries {
            let dot = self.dot(*entry);
            if dots.insert(dot) && self.late.dots.contains(dot) {
                self.late.dropped.push((dot, self.cell_of(*entry).clone(), self.payload(*entry).into()));
            }
        }
        self.remove(dots).removed
    }

    /// The writers of the causal context.
    pub fn writer_ids(&self) -> impl Iterator<Item = WriterId> + '_ {
        self.writers.iter().map(|(_, writer)| writer.id())
    }

    /// The digest of the causal context of some writers.
    pub fn seen_digest(&self, is_meant: impl Fn(WriterId) -> bool) -> Digest {
        let mut all = Digest::default();
        for (writer, seen) in self.context().filter(|(writer, _)| is_meant(*writer)) {
            all.add(seen_digest(writer, seen.iter()));
        }
        all
    }
}
