//! Comparing the roots of others with that of this replica.

use crate::ids::digest::Digest;
use crate::replica::node::Node;
use crate::replica::node::members::Sender;
use crate::time::{Timestamp, Turn};

/// How long a write may take to the combiner and from there to everyone, besides the interval of the combiner.
const SHARE_MS: u32 = 5_000;

pub fn with_peer(node: &mut Node, sender: Sender<'_>, turn: &mut Turn<'_>) {
    let (from, Sender { complete, root, .. }) = (sender.name(), sender);
    if root == Digest::STILL_LOADING {
        return;
    }
    if root == node.store.root() {
        node.include(from, root);
        node.repair.agree(from, complete, turn.now);
    } else if node.recent_roots.has(root) && node.members.get(from).is_some() && !node.members.is_combiner(from) {
        // The peer will receive the newer writes anyway.
        node.include(from, root);
        node.repair.dismiss(from);
    } else if node.members.included(from) == Some(root) {
        node.include(from, root);
    } else if node.overlay.is_none() && (complete || !node.repair.is_complete()) {
        node.repair.suspect(from, turn);
    }
}

pub fn with_combiner(node: &mut Node, sender: Sender<'_>, turn: &mut Turn<'_>) {
    let (from, Sender { complete, root, .. }) = (sender.name(), sender);
    if root == node.store.root() {
        node.include(from, root);
        return node.repair.agree(from, complete, turn.now);
    }
    // A combiner receives no roots, so only a request shows it what it lacks.
    node.members.heard_combiner(from);
    let way_ms = node.config.combine_ms + SHARE_MS;
    if node.recent_roots.would_have(root, Timestamp(turn.now.0.saturating_sub(way_ms.into()))) {
        // It lacks only own writes that are on their way to it.
        node.repair.dismiss(from);
        node.repair.suspect_after(from, way_ms, turn);
    } else if node.overlay.is_none() && (complete || !node.repair.is_complete()) {
        // The root may include writes of the combiner itself that its next frame will bring.
        node.repair.suspect_after(from, node.config.combine_ms, turn);
    }
}

/// Whether this replica has all that a member had when it last sent its root. `None`: it has sent none, or does not answer.
pub fn agrees_with(node: &Node, name: &str) -> Option<bool> {
    let root = if name == node.name { node.store.root() } else { node.members.told_by(name)? };
    Some(root == node.store.root() || node.recent_roots.has(root) || node.members.included(name) == Some(root))
}

/// A request has shown that its sender has writes that are missing here.
pub fn expect_news(node: &mut Node, sender: Sender<'_>, turn: &mut Turn<'_>) {
    let (from, Sender { complete, root, .. }) = (sender.name(), sender);
    // A neighbour sends them on its link.
    if !node.overlay.as_ref().is_some_and(|overlay| overlay.has(from)) {
        node.members.heard(from, complete, Some(root), turn.now);
        node.repair.suspect(from, turn);
    }
}

/// After a repair, looks for further peers that differ.
pub fn look_further(node: &mut Node, turn: &mut Turn<'_>) {
    if node.overlay.is_some() {
        // In an overlay roots are compared once there are no writes.
        return node.members.forget_roots();
    }
    recognise_past(node);
    let of_all = !node.repair.is_complete();
    let mut news = node.members.with_news(&node.name, node.store.root(), of_all, turn.now);
    let next = news.next().map(|(name, _)| name.to_owned());
    drop(news);
    if let Some(next) = next {
        node.repair.suspect(&next, turn);
    }
}

/// Clears the suspicion of peers whose latest root was a recent root of this replica: the root came before the
/// frames with the same writes.
pub fn recognise_past(node: &mut Node) {
    let Node { members, recent_roots, repair, .. } = node;
    members.include_where(|root| recent_roots.has(root), |name| repair.dismiss(name));
}
