//! Keeps an old checkpoint from removing data that the cluster has folded since it was saved.
//!
//! A checkpoint can hold a write that never reached the broker. If its writer has been retired,
//! only the write's removals would take effect. If it deleted the anchor of a later sum, the whole
//! sum would stop counting. A replica that finds either forgets those removals and bootstraps
//! again.

use super::Node;
use crate::ids::dot::{Dot, Rank, Seq};
use crate::ids::intervals::DotSet;
use crate::repair::Repair;
use crate::repair::recent_roots::RecentRoots;
use crate::time::Turn;

/// The state of folding in a checkpoint, which is kept until the bootstrap has finished.
pub struct LoadedCheckpoint {
    /// The rank below which writers had been summed.
    until: Rank,
    /// The last dot of each newer writer.
    last_dots: Vec<Dot>,
    /// Whether it has more than the writes of replicas that were cut off.
    is_from_cluster: bool,
}

impl Node {
    /// Records what has been loaded, before the first repair request of a bootstrap.
    pub fn note_checkpoint(&mut self) {
        if !std::mem::take(&mut self.loading.has_loaded) || self.repair.is_complete() {
            return;
        }
        self.apply_folds();
        let until = self.store.fold_state().progress.until;
        let newer = self.store.context().filter(|(writer, _)| writer.rank() >= until && !writer.is_for_folding());
        let last_dots = newer.map(|(writer, seen)| Dot { writer, seq: Seq(seen.max()) }).collect();
        let is_from_cluster = self.store.context().any(|(writer, _)| !writer.is_offline());
        self.loading.checkpoint = Some(LoadedCheckpoint { until, last_dots, is_from_cluster });
    }

    /// Returns whether clients may take the state for the database. In an outage, a checkpoint is
    /// as good as the state of a replica that was cut off when it saved.
    pub fn can_serve(&self) -> bool {
        let has_checkpoint = || self.loading.checkpoint.as_ref().is_some_and(|it| it.is_from_cluster);
        self.repair.is_complete() || (self.outage.is_active() && has_checkpoint())
    }

    /// Returns whether the cluster has folded since the checkpoint, whose removals are unchecked.
    pub fn has_old_checkpoint(&self) -> bool {
        self.loading.checkpoint.as_ref().is_some_and(|it| it.until < self.store.fold_state().progress.until)
    }

    /// Checks the checkpoint against the cluster's state. The bootstrap must have just finished.
    pub fn check_checkpoint(&mut self, turn: &mut Turn<'_>) {
        let is_old = self.has_old_checkpoint();
        let Some(checkpoint) = self.loading.checkpoint.take().filter(|_| is_old) else { return };
        let until = self.store.fold_state().progress.until;
        let is_lost = |dot: &Dot| self.store.is_retired(dot.writer) && self.was_folded_without(*dot) != Some(false);
        if !checkpoint.last_dots.iter().any(is_lost) && self.store.orphaned_metadata(until).next().is_none() {
            return;
        }
        // A frame shows a write's removals only while the store has them.
        self.flush_all(turn);
        // The cluster has agreed on the dots of summed writers, so repair restores all of them.
        let mut summed = DotSet::default();
        for (writer, seen) in self.store.context().filter(|(writer, _)| writer.rank() < until) {
            summed.extend_writer(writer, &seen);
        }
        self.store.forget_removals(&summed);
        self.recent_roots = RecentRoots::default();
        self.members.forget_roots();
        self.repair = Repair::joiner(Self::bounds(&self.config));
        self.repair.wake(turn, &self.store);
    }
}
