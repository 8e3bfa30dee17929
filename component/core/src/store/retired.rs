//! Retires writers, the last step of folding. The replicated folding state lists retired writers as
//! intervals of ranks. They are removed from the causal context, and joins ignore any late deltas
//! from them.

use std::collections::BTreeMap;

use super::writer::seen_digest;
use super::{EntryRef, Store};
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Rank, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::values::cell::Cell;
use crate::values::payload::Payload;
use crate::values::payload::fold::{self, CutoffProposal, Fold, GcProgress, Tails};
use crate::wire::chunk::{Chunk, ChunkEntry, ChunkPart};

/// The replicated state of folding, merged from all live entries that record its progress.
#[derive(Clone, Debug, Default)]
pub struct FoldState {
    /// The pending folding proposals, each with the dot of its entry.
    pub proposals: Vec<(Dot, CutoffProposal)>,
    /// How far folding has advanced. Among concurrent progress entries, the most advanced wins.
    pub progress: GcProgress,
    /// The last sequence numbers of the most recently folded writers.
    pub tails: Tails,
    /// The rank of the database's first writer, which identifies the database. `None` until a
    /// writer has been removed from the causal context.
    pub origin: Option<Rank>,
    /// The writers that have been removed from the causal context, by rank.
    pub retired: Intervals,
    /// Writers below this rank must stop writing, because their folding is done or proposed. 0
    /// before the first proposal.
    pub closed: Rank,
    /// The dots of the stored entries that were merged to compute `progress`, `tails` and
    /// `retired`.
    pub results: Vec<Dot>,
}

#[derive(Debug, Default)]
pub(super) struct Retired {
    fold_state: FoldState,
    /// Whether the entries that store the progress of folding have changed since `fold_state` was
    /// computed from them.
    pub is_outdated: bool,
}

/// Local writes that may reach peers only after their writer has been folded, and may have to be
/// reapplied. Not replicated.
#[derive(Debug, Default)]
pub struct LateWrites {
    /// The dots of the local writes that peers may ignore, because their writer may be folded
    /// before they arrive.
    pub dots: DotSet,
    /// The entries of the writes in `dots` that folding has removed from the local store, saved so
    /// that they can be reapplied.
    pub dropped: Vec<(Dot, Cell, Payload)>,
    /// The dots of the withheld writes whose removals the store has forgotten until they are sent.
    pub withheld: DotSet,
}

impl Store {
    /// Returns whether reads reflect `dot` and all earlier dots of its writer. A forgotten removal
    /// leaves a gap in the causal context, but hides no write.
    pub fn has_applied_up_to(&self, Dot { writer, seq }: Dot) -> bool {
        self.has_seen_up_to(writer, seq)
            || self
                .late_writes
                .withheld
                .of(writer)
                .zip(self.seen(writer))
                .is_some_and(|(withheld, seen)| Intervals::span(1, seq.0).subtract(&seen).subtract(withheld).is_empty())
    }

    /// Returns the state of folding as of the last call to [`Self::apply_fold_state`].
    pub fn fold_state(&self) -> &FoldState {
        &self.retired.fold_state
    }

    /// Returns whether `writer` has been folded and removed from the causal context.
    #[inline]
    pub fn is_retired(&self, writer: WriterId) -> bool {
        !self.fold_state().retired.is_empty() && self.fold_state().retired.contains(writer.rank())
    }

    /// Returns whether a join must skip `part` because its writer has been folded. The exception is
    /// a part that holds another database's list of folded writers, which can arrive when two
    /// databases are merged.
    #[inline]
    pub(super) fn ignores(&self, part: &ChunkPart) -> bool {
        let is_foreign = |entry: &ChunkEntry| matches!(Fold::parse(&entry.payload), Ok(Fold::Retired { origin, .. }) if Some(origin) != self.fold_state().origin);
        self.is_retired(part.writer) && !(part.writer.is_for_folding() && part.entries.iter().any(is_foreign))
    }

    /// Recomputes the state of folding, and removes the writers that it lists as retired, with
    /// their remaining entries. Returns whether that state changed.
    ///
    /// This is separate from the join because it removes entries, which must wait until a running
    /// repair has delivered all replacements.
    pub fn apply_fold_state(&mut self) -> bool {
        let has_changed = self.retired.is_outdated;
        // The folding state is itself stored in entries, and removing a writer may remove some of
        // those. Repeat until the state is stable.
        while std::mem::take(&mut self.retired.is_outdated) {
            let fold_state = self.read_fold_state();
            let is_kept = |writer: WriterId| !fold_state.retired.contains(writer.rank());
            let removed: Vec<WriterId> = self.writer_ids().filter(|writer| !is_kept(*writer)).collect();
            if !removed.is_empty() {
                let entries: Vec<_> =
                    removed.iter().flat_map(|writer| self.entries_within(*writer, 0, u64::MAX)).collect();
                // `Store::remove` ignores writers that are listed as retired, so clear the list
                // while their entries are removed.
                self.retired.fold_state = FoldState::default();
                self.drop_folded(&entries);
                self.root.subtract(self.seen_digest(|writer| !is_kept(writer)));
                self.retain_writers(is_kept);
            }
            self.retired.fold_state = fold_state;
        }
        has_changed
    }

    fn read_fold_state(&self) -> FoldState {
        let mut fold_state = FoldState::default();
        let mut by_origin: BTreeMap<Rank, Intervals> = BTreeMap::new();
        for entry in self.find(&fold::state_cell()).into_iter().flat_map(|found| self.entries(found)) {
            match Fold::parse(self.payload(entry)).expect("payloads are checked on decoding") {
                Fold::CounterSum(_) => {}
                Fold::CutoffProposal(proposal) => fold_state.proposals.push((self.dot(entry), proposal)),
                Fold::GcProgress(progress) => {
                    fold_state.progress =
                        std::cmp::max_by_key(fold_state.progress, progress, |it| (it.until, it.retired));
                    fold_state.results.push(self.dot(entry));
                }
                Fold::Tails(Tails { from, until, last }) => {
                    (fold_state.tails.from, fold_state.tails.until) =
                        (fold_state.tails.from.max(from), fold_state.tails.until.max(until));
                    last.into_iter().for_each(|(rank, seq)| fold_state.tails.raise(rank, seq));
                    fold_state.results.push(self.dot(entry));
                }
                Fold::Retired { origin, ranks } => {
                    by_origin.entry(origin).or_default().extend(&ranks);
                    fold_state.results.push(self.dot(entry));
                }
            }
        }
        fold_state.closed =
            fold_state.proposals.iter().map(|(_, it)| it.until).fold(fold_state.progress.until, Rank::max);
        fold_state.origin = by_origin.keys().next().copied();
        // Two databases may have been merged, for example because a node loaded the wrong
        // directory. One must not fold the other's writers, so a writer counts as folded only if
        // every database's list includes it.
        fold_state.retired = by_origin.into_values().reduce(|all, other| all.intersect(&other)).unwrap_or_default();
        fold_state
    }

    /// Removes entries of folded writers and returns how many were removed. Local writes that may
    /// need to be reapplied are saved in `late_writes`.
    pub(super) fn drop_folded(&mut self, entries: &[EntryRef]) -> usize {
        if entries.is_empty() {
            return 0;
        }
        let mut dots = DotSet::default();
        for entry in entries {
            let dot = self.dot(*entry);
            if dots.insert(dot) && self.late_writes.dots.contains(dot) {
                self.late_writes.dropped.push((dot, self.cell_of(*entry).clone(), self.payload(*entry).into()));
            }
        }
        self.remove(dots).removed
    }

    /// Saves the entries of a local write's `delta` that a join would ignore in `late_writes`.
    pub fn keep_late_entries(&mut self, delta: &Chunk) {
        for part in delta.parts.iter().filter(|part| self.retired.fold_state.retired.contains(part.writer.rank())) {
            for entry in part.entries.iter() {
                let (dot, cell) = (Dot { writer: part.writer, seq: Seq(entry.seq) }, &delta.cells[entry.cell as usize]);
                if self.late_writes.dots.contains(dot) {
                    self.late_writes.dropped.push((dot, cell.clone(), entry.payload.clone()));
                }
            }
        }
    }

    /// Iterates over the ids of all writers in the causal context.
    pub fn writer_ids(&self) -> impl Iterator<Item = WriterId> + '_ {
        self.writers.iter().map(|(_, writer)| writer.id())
    }

    /// Returns the digest of the causal context, restricted to the selected writers.
    pub fn seen_digest(&self, is_selected: impl Fn(WriterId) -> bool) -> Digest {
        let mut all = Digest::default();
        for (writer, seen) in self.context().filter(|(writer, _)| is_selected(*writer)) {
            all.add(seen_digest(writer, seen.iter()));
        }
        all
    }
}
