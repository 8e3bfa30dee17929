//! Folding: what is due, by the state and the time. `docs/internals/folding.md` has the protocol and its reasons.
//!
//! A replica *proposes* to fold the writers up to some age, with a digest of their causal context. Any replica that has seen other dots
//! of them withdraws the proposal. One that has stood for a retention, in which every member has been awake, is carried out: totals are
//! replaced by sums, and writers without live entries are retired.

use crate::config::Pace;
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Rank, WriterId, first_rank, time_of_rank};
use crate::ids::intervals::Intervals;
use crate::store::Store;
use crate::time::Timestamp;
use crate::values::payload::fold::{Fold, Progress, Proposal, Tails};

/// After a time in which the cluster may have been down, stored state has so many retentions to come back.
const RETURN_RETENTIONS: u64 = 12;

/// The most intervals of an entry, so that it fits the smallest frame.
const INTERVALS_MAX: usize = 200;

/// Of so many folded writers the last dots are kept, at some 7 bytes each.
const TAILS_MAX: usize = 256;

/// A replica's view of folding at one moment.
#[derive(Clone, Copy)]
pub struct Round<'s> {
    pub store: &'s Store,
    pub pace: Pace,
    /// Since when this replica has been a member.
    pub since: Timestamp,
    pub now: Timestamp,
}

impl Round<'_> {
    /// Whether there is anything to write.
    pub fn is_due(self) -> bool {
        self.disagrees() || self.proposed_for(self.pace.wait_ms).next().is_some() || self.is_proposal_due()
    }

    /// Whether some proposal would lose what this replica knows, or keep what it lacks, or is from a clock far ahead.
    pub fn disagrees(self) -> bool {
        let ledger = self.store.ledger();
        // Others were carried out by a replica that had not received them.
        let mut open = ledger.proposals.iter().filter(|(_, it)| it.until >= ledger.progress.until);
        open.any(|(_, it)| it.seen != self.seen_below(it.until))
            || ledger.proposals.iter().any(|(_, it)| {
                let mut said_empty = self.store.writer_ids().filter(|writer| it.empty.contains(writer.rank()));
                said_empty.any(|writer| !self.is_empty(writer)) || it.at.since_ms(self.now) > self.pace.wait_ms / 2
            })
    }

    /// Retired writers are included, so that retiring them changes nothing.
    fn seen_below(self, until: Rank) -> Digest {
        let mut seen = self.store.seen_digest(|writer| writer.rank() < until);
        seen.add(self.store.ledger().progress.seen);
        seen
    }

    fn is_empty(self, writer: WriterId) -> bool {
        self.store.live(writer).next().is_none()
    }

    /// The proposals that have stood for so long.
    pub fn proposed_for(self, ms: u64) -> impl Iterator<Item = (Dot, Proposal)> {
        self.store.ledger().proposals.iter().filter(move |(_, it)| self.now.since_ms(it.at) >= ms).cloned()
    }

    /// The rank up to which totals are summed once these proposals are carried out.
    pub fn until(self, ms: u64) -> Rank {
        self.proposed_for(ms).map(|(_, it)| it.until).fold(self.store.ledger().progress.until, Rank::max)
    }

    /// Whether writers of clients are left to fold, and the last proposal is a round ago.
    pub fn is_proposal_due(self) -> bool {
        let (ledger, Pace { round_ms, age_ms, .. }) = (self.store.ledger(), self.pace);
        let mut writers =
            self.store.writer_ids().filter(|it| !it.is_for_folding() && time_of_rank(it.rank()) <= self.now);
        if ledger.closed > 0 {
            let is_time = ledger.proposals.iter().all(|(_, it)| self.now.since_ms(it.at) >= round_ms);
            return is_time && writers.any(|writer| writer.rank() >= ledger.progress.until || self.is_empty(writer));
        }
        // Earlier versions cannot read the ledger, so it begins only when this one has run for a while.
        let is_old = |at| self.now.since_ms(at) >= age_ms;
        let has_run = is_old(self.since) || self.store.writer_ids().any(|it| it.is_dated() && is_old(it.made()));
        has_run && writers.map(WriterId::rank).min().is_some_and(|oldest| oldest < self.horizon())
    }

    /// The last sign of life before a recent time without any. The cluster was idle then, or it was down, or this state is an old
    /// checkpoint and a later one may still come back.
    pub fn recent_break(self) -> Option<Timestamp> {
        let until = self.store.ledger().progress.until;
        let open = self.store.writer_ids().map(WriterId::rank).filter(|rank| *rank >= until).map(time_of_rank);
        let mut signs: Vec<Timestamp> = open.filter(|at| *at < self.since).chain([self.since]).collect();
        signs.sort_unstable();
        let is_recent = |at| self.now.since_ms(at) < RETURN_RETENTIONS * self.pace.wait_ms;
        let mut pairs = signs.windows(2);
        pairs.find(|pair| pair[1].since_ms(pair[0]) > self.pace.wait_ms && is_recent(pair[1])).map(|pair| pair[0])
    }

    /// The rank below which writers may be proposed.
    fn horizon(self) -> Rank {
        let known_until = self.recent_break().unwrap_or(self.now);
        first_rank(Timestamp(known_until.0.saturating_sub(self.pace.age_ms))).max(self.store.ledger().closed)
    }

    /// The entries of a new proposal.
    pub fn proposal(self) -> Vec<Fold> {
        let ledger = self.store.ledger();
        let summed = || self.store.writer_ids().filter(|writer| writer.rank() < ledger.progress.until);
        let mut kept: Vec<Rank> = summed().filter(|writer| !self.is_empty(*writer)).map(WriterId::rank).collect();
        kept.sort_unstable();
        let oldest = summed().map(WriterId::rank).chain(ledger.origin).min().filter(|it| *it < ledger.progress.until);
        let all = oldest.map(|oldest| Intervals::span(oldest.max(1), ledger.progress.until - 1)).unwrap_or_default();
        let empty = all.subtract(&kept.into_iter().map(|rank| (rank, rank)).collect()).subtract(&ledger.retired);
        let empty = ledger.proposals.iter().fold(empty, |empty, (_, earlier)| empty.subtract(&earlier.empty));
        let (at, until) = (self.now, self.horizon());
        let seen = self.seen_below(until);
        split(&empty).map(|empty| Fold::Proposal(Proposal { at, until, seen, empty })).collect()
    }

    /// What the ledger says once the proposals that have stood long enough are carried out.
    pub fn results(self) -> Vec<Fold> {
        let ledger = self.store.ledger();
        let mut ranks = ledger.retired.clone();
        self.proposed_for(self.pace.wait_ms).for_each(|(_, it)| ranks.extend(&it.empty));
        let goes = |writer: WriterId| ranks.contains(writer.rank());
        let Progress { retired, mut seen, until: _ } = ledger.progress;
        seen.add(self.store.seen_digest(goes));
        let retired = retired.saturating_add(self.store.writer_ids().filter(|it| goes(*it)).count() as u64);
        let progress = Progress { until: self.until(self.pace.wait_ms), retired, seen };
        let origin = ledger.origin.or_else(|| self.store.writer_ids().map(WriterId::rank).min()).unwrap_or(1);
        let retired = split(&ranks).map(|ranks| Fold::Retired { origin, ranks });
        [Fold::Tails(self.tails(progress.until))].into_iter().chain(retired).chain([Fold::Progress(progress)]).collect()
    }

    fn tails(self, until: Rank) -> Tails {
        let mut tails = Tails { until, ..self.store.ledger().tails.clone() };
        let folded = self.store.context().filter(|(writer, _)| !writer.is_for_folding() && writer.rank() < until);
        folded.for_each(|(writer, seen)| tails.raise(writer.rank(), seen.max()));
        tails.from = tails.last.keys().nth_back(TAILS_MAX).map_or(0, |rank| rank + 1).max(tails.from);
        tails.last = tails.last.split_off(&tails.from);
        tails
    }
}

/// At least one piece.
fn split(ranks: &Intervals) -> impl Iterator<Item = Intervals> {
    let pieces = ranks.spans().chunks(INTERVALS_MAX).map(|piece| piece.iter().copied().collect());
    pieces.chain(ranks.is_empty().then(Intervals::default))
}
