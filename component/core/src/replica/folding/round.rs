//! Computes the next folding step from the store and the time. `docs/internals/folding.md` explains
//! the protocol.
//!
//! A replica *proposes* to collect all writers above some age, with a digest of their causal
//! context. Any replica that has seen different dots from those writers withdraws the proposal. A
//! proposal is executed once it has stood for `retention_ms`, within which every member must have
//! run. Per-writer counter totals are then replaced by sums, and writers without live entries are
//! forgotten.

use crate::config::FoldTiming;
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Rank, WriterId, first_rank, time_of_rank};
use crate::ids::intervals::Intervals;
use crate::store::Store;
use crate::time::Timestamp;
use crate::values::payload::fold::{CutoffProposal, Fold, GcProgress, Tails};

/// How long folding waits after the whole cluster may have been down, in multiples of
/// `FoldTiming::wait_ms`. A replica with a newer checkpoint may still start in that time.
const RETURN_RETENTIONS: u64 = 12;

/// The maximum number of intervals of writers in one folding record, so that the record fits in the
/// smallest frame.
const INTERVALS_MAX: usize = 200;

/// The number of folded writers whose last dot is remembered, at about 7 bytes each. That dot shows
/// a returning replica which of its writes had arrived.
const TAILS_MAX: usize = 256;

/// The inputs for deciding on the next folding step.
#[derive(Clone, Copy)]
pub struct FoldRound<'s> {
    pub store: &'s Store,
    pub timing: FoldTiming,
    /// When this replica last started, reset itself or returned from a long outage.
    pub since: Timestamp,
    pub now: Timestamp,
}

impl FoldRound<'_> {
    /// Returns whether a folding proposal must be withdrawn, executed or made.
    pub fn is_due(self) -> bool {
        self.disagrees() || self.proposed_for(self.timing.wait_ms).next().is_some() || self.is_proposal_due()
    }

    /// Returns whether a proposal must be withdrawn, because it disagrees with the local state or
    /// comes from a clock that is far ahead.
    pub fn disagrees(self) -> bool {
        let fold_state = self.store.fold_state();
        // Skip the digest check for proposals whose cutoff (`until`) has already been passed. A
        // proposal is left over like this if a replica executed a later one without having seen it.
        let mut open = fold_state.proposals.iter().filter(|(_, it)| it.until >= fold_state.progress.until);
        open.any(|(_, it)| it.seen != self.seen_below(it.until))
            || fold_state.proposals.iter().any(|(_, it)| {
                let mut listed_empty = self.store.writer_ids().filter(|writer| it.empty.contains(writer.rank()));
                listed_empty.any(|writer| !self.is_empty(writer)) || it.at.since_ms(self.now) > self.timing.wait_ms / 2
            })
    }

    /// Returns the digest of the causal context of all writers ranked below `until`. Writers
    /// already folded are included, so folding more does not change the digest.
    fn seen_below(self, until: Rank) -> Digest {
        let mut seen = self.store.seen_digest(|writer| writer.rank() < until);
        seen.add(self.store.fold_state().progress.seen);
        seen
    }

    fn is_empty(self, writer: WriterId) -> bool {
        self.store.live(writer).next().is_none()
    }

    /// Returns the folding proposals that are at least `ms` old.
    pub fn proposed_for(self, ms: u64) -> impl Iterator<Item = (Dot, CutoffProposal)> {
        self.store.fold_state().proposals.iter().filter(move |(_, it)| self.now.since_ms(it.at) >= ms).cloned()
    }

    /// Returns the folding cutoff that results from executing all proposals at least `ms` old. The
    /// counter totals of writers older than the cutoff are merged into one sum.
    pub fn until(self, ms: u64) -> Rank {
        self.proposed_for(ms).map(|(_, it)| it.until).fold(self.store.fold_state().progress.until, Rank::max)
    }

    /// Returns whether to propose folding: some writers that made client writes are not folded yet,
    /// and the last proposal is at least `round_ms` old.
    pub fn is_proposal_due(self) -> bool {
        let (fold_state, FoldTiming { round_ms, age_ms, .. }) = (self.store.fold_state(), self.timing);
        let mut writers =
            self.store.writer_ids().filter(|it| !it.is_for_folding() && time_of_rank(it.rank()) <= self.now);
        if fold_state.closed > 0 {
            let is_time = fold_state.proposals.iter().all(|(_, it)| self.now.since_ms(it.at) >= round_ms);
            return is_time
                && writers.any(|writer| writer.rank() >= fold_state.progress.until || self.is_empty(writer));
        }
        // An undated id in stored data counts from the start of its hour, so it may be younger than
        // it looks. Wait until it has certainly reached `age_ms`.
        let is_old = |at| self.now.since_ms(at) >= age_ms;
        let has_run = is_old(self.since) || self.store.writer_ids().any(|it| it.is_dated() && is_old(it.created_at()));
        has_run && writers.map(WriterId::rank).min().is_some_and(|oldest| oldest < self.horizon())
    }

    /// Returns the start of a recent period in which no writer id was created, if there is one.
    /// Either the cluster was idle or down, or the local state comes from an old checkpoint and
    /// lacks the writers of that period.
    pub fn recent_idle_period(self) -> Option<Timestamp> {
        let until = self.store.fold_state().progress.until;
        let open = self.store.writer_ids().map(WriterId::rank).filter(|rank| *rank >= until).map(time_of_rank);
        let mut activity: Vec<Timestamp> = open.filter(|at| *at < self.since).chain([self.since]).collect();
        activity.sort_unstable();
        let is_recent = |at| self.now.since_ms(at) < RETURN_RETENTIONS * self.timing.wait_ms;
        let mut pairs = activity.windows(2);
        pairs.find(|pair| pair[1].since_ms(pair[0]) > self.timing.idle_ms && is_recent(pair[1])).map(|pair| pair[0])
    }

    /// Returns the rank below which writers are old enough to be proposed for folding.
    fn horizon(self) -> Rank {
        let known_until = self.recent_idle_period().unwrap_or(self.now);
        first_rank(Timestamp(known_until.0.saturating_sub(self.timing.age_ms))).max(self.store.fold_state().closed)
    }

    /// Builds the records of a new folding proposal.
    pub fn proposal(self) -> Vec<Fold> {
        let fold_state = self.store.fold_state();
        let summed = || self.store.writer_ids().filter(|writer| writer.rank() < fold_state.progress.until);
        let mut kept: Vec<Rank> = summed().filter(|writer| !self.is_empty(*writer)).map(WriterId::rank).collect();
        kept.sort_unstable();
        let oldest =
            summed().map(WriterId::rank).chain(fold_state.origin).min().filter(|it| *it < fold_state.progress.until);
        let all =
            oldest.map(|oldest| Intervals::span(oldest.max(1), fold_state.progress.until - 1)).unwrap_or_default();
        let empty = all.subtract(&kept.into_iter().map(|rank| (rank, rank)).collect()).subtract(&fold_state.retired);
        let empty = fold_state.proposals.iter().fold(empty, |empty, (_, earlier)| empty.subtract(&earlier.empty));
        let (at, until) = (self.now, self.horizon());
        let seen = self.seen_below(until);
        split(&empty).map(|empty| Fold::CutoffProposal(CutoffProposal { at, until, seen, empty })).collect()
    }

    /// Returns the ranks of the writers that are retired once the due proposals are executed.
    pub fn retired(self) -> Intervals {
        let mut ranks = self.store.fold_state().retired.clone();
        self.proposed_for(self.timing.wait_ms).for_each(|(_, it)| ranks.extend(&it.empty));
        ranks
    }

    /// Builds the records that execute all folding proposals that have gone unopposed for long
    /// enough.
    pub fn results(self) -> Vec<Fold> {
        let (fold_state, ranks) = (self.store.fold_state(), self.retired());
        let is_retiring = |writer: WriterId| ranks.contains(writer.rank());
        let GcProgress { retired, mut seen, until: _ } = fold_state.progress;
        seen.add(self.store.seen_digest(is_retiring));
        let retired = retired.saturating_add(self.store.writer_ids().filter(|it| is_retiring(*it)).count() as u64);
        let progress = GcProgress { until: self.until(self.timing.wait_ms), retired, seen };
        let origin = fold_state.origin.or_else(|| self.store.writer_ids().map(WriterId::rank).min()).unwrap_or(1);
        let retired = split(&ranks).map(|ranks| Fold::Retired { origin, ranks });
        [Fold::Tails(self.tails(progress.until))]
            .into_iter()
            .chain(retired)
            .chain([Fold::GcProgress(progress)])
            .collect()
    }

    fn tails(self, until: Rank) -> Tails {
        let mut tails = Tails { until, ..self.store.fold_state().tails.clone() };
        let folded = self.store.context().filter(|(writer, _)| !writer.is_for_folding() && writer.rank() < until);
        folded.for_each(|(writer, seen)| tails.raise(writer.rank(), seen.max()));
        tails.from = tails.last.keys().nth_back(TAILS_MAX).map_or(0, |rank| rank + 1).max(tails.from);
        tails.last = tails.last.split_off(&tails.from);
        tails
    }
}

/// Splits a set of writer ranks into subsets that each fit in one store entry. Always yields at
/// least one subset.
fn split(ranks: &Intervals) -> impl Iterator<Item = Intervals> {
    let pieces = ranks.spans().chunks(INTERVALS_MAX).map(|piece| piece.iter().copied().collect());
    pieces.chain(ranks.is_empty().then(Intervals::default))
}
