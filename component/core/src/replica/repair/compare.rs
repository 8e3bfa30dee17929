//! Comparing the roots of others with that of this replica.

use super::Replica;
use super::incoming::Sender;
use crate::ids::digest::Digest;
use crate::time::{Timestamp, Turn};

/// How long a write may take to the combiner and from there to everyone, besides the interval of the combiner.
const SHARE_MS: u32 = 5_000;

impl Replica {
    pub(super) fn compare(&mut self, sender: Sender<'_>, turn: &mut Turn<'_>) {
        let (from, Sender { complete, root, .. }) = (sender.name(), sender);
        if root == Digest::STILL_LOADING {
            return;
        }
        if root == self.store.root() {
            self.include(from, root);
            self.repair.agree(from, complete, turn.now);
        } else if self.recent_roots.has(root) && self.members.get(from).is_some() && !self.members.is_combiner(from) {
            // The peer will receive the newer writes anyway.
            self.include(from, root);
            self.repair.dismiss(from);
        } else if self.members.included(from) == Some(root) {
            self.include(from, root);
        } else if self.overlay.is_none() && (complete || !self.repair.is_complete()) {
            self.repair.suspect(from, turn);
        }
    }

    pub(super) fn compare_with_combiner(&mut self, sender: Sender<'_>, turn: &mut Turn<'_>) {
        let (from, Sender { complete, root, .. }) = (sender.name(), sender);
        if root == self.store.root() {
            self.include(from, root);
            return self.repair.agree(from, complete, turn.now);
        }
        // A combiner receives no roots, so only a request shows it what it lacks.
        self.members.heard_combiner(from);
        let way_ms = self.config.combine_ms + SHARE_MS;
        if self.recent_roots.would_have(root, Timestamp(turn.now.0.saturating_sub(way_ms.into()))) {
            // It lacks only own writes that are on their way to it.
            self.repair.dismiss(from);
            self.repair.suspect_after(from, way_ms, turn);
        } else if self.overlay.is_none() && (complete || !self.repair.is_complete()) {
            // The root may include writes of the combiner itself that its next frame will bring.
            self.repair.suspect_after(from, self.config.combine_ms, turn);
        }
    }

    /// Whether this replica has all that a member had when it last sent its root. `None`: it has sent none, or does not answer.
    pub(super) fn agrees_with(&self, name: &str) -> Option<bool> {
        let root = if name == self.name { self.store.root() } else { self.members.told_by(name)? };
        Some(root == self.store.root() || self.recent_roots.has(root) || self.members.included(name) == Some(root))
    }

    /// A request has shown that its sender has writes that are missing here.
    pub(super) fn expect_news(&mut self, sender: Sender<'_>, turn: &mut Turn<'_>) {
        let (from, Sender { complete, root, .. }) = (sender.name(), sender);
        // A neighbour sends them on its link.
        if !self.overlay.as_ref().is_some_and(|overlay| overlay.has(from)) {
            self.members.heard(from, complete, Some(root), turn.now);
            self.repair.suspect(from, turn);
        }
    }

    /// After a repair, looks for further peers that differ.
    pub(super) fn look_further(&mut self, turn: &mut Turn<'_>) {
        if self.overlay.is_some() {
            // In an overlay roots are compared once there are no writes.
            return self.members.forget_roots();
        }
        self.recognise_past();
        let of_all = !self.repair.is_complete();
        let mut news = self.members.with_news(&self.name, self.store.root(), of_all, turn.now);
        let next = news.next().map(|(name, _)| name.to_owned());
        drop(news);
        if let Some(next) = next {
            self.repair.suspect(&next, turn);
        }
    }

    /// Clears the suspicion of peers whose latest root was a recent root of this replica: the root came before the
    /// frames with the same writes.
    pub(super) fn recognise_past(&mut self) {
        let Self { members, recent_roots, repair, .. } = self;
        members.include_where(|root| recent_roots.has(root), |name| repair.dismiss(name));
    }

    /// Suspects a neighbour whose frame may have been lost, unless its root shows that nothing is missing.
    pub(super) fn suspect_neighbour(&mut self, name: &str, turn: &mut Turn<'_>) {
        let told = self.overlay.as_ref().and_then(|overlay| overlay.told_by(name));
        let Some((complete, root)) = told else { return };
        let is_worth_asking = complete || !self.repair.is_complete();
        if is_worth_asking && root != self.store.root() && !self.recent_roots.has(root) {
            self.members.heard(name, complete, Some(root), turn.now);
            self.repair.suspect(name, turn);
        }
    }
}
