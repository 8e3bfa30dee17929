//! Compares the state digests of peers with the local digest, and schedules a repair if they
//! differ.

use super::first_contact;
use crate::ids::digest::Digest;
use crate::replica::node::Node;
use crate::replica::node::members::FrameSender;
use crate::store::WriterTail;
use crate::time::{Timestamp, Turn};

/// The time allowed for a write to be relayed by the combiner, in addition to its batching
/// interval.
const SHARE_MS: u32 = 5_000;
/// The time allowed for a new peer to turn out to be a sibling.
const SIBLING_MS: u32 = 2_000;

pub fn with_peer(node: &mut Node, sender: FrameSender<'_>, turn: &mut Turn<'_>) {
    let (from, FrameSender { complete, root, .. }) = (sender.name(), sender);
    if root == Digest::STILL_LOADING {
        return;
    }
    let are_siblings_busy = turn.now < node.siblings_busy_until;
    if !are_siblings_busy {
        first_contact::note_digest(node, sender, turn.now);
    }
    if root == node.store.root() {
        node.include(from, root);
        node.repair.agree(from, complete, turn.now);
    } else if node.recent_roots.has(root) && node.members.get(from).is_some() && !node.members.is_combiner(from) {
        // The peer's digest equals a recent local one, so the peer is merely behind. The newer
        // writes will reach it without a repair.
        node.include(from, root);
        node.repair.dismiss(from);
    } else if node.members.included(from) == Some(root) {
        node.include(from, root);
    } else if node.overlay.is_none() && (complete || !node.repair.is_complete()) {
        node.repair.suspect_after(from, if are_siblings_busy { SIBLING_MS } else { 0 }, turn);
    }
}

pub fn with_combiner(node: &mut Node, sender: FrameSender<'_>, turn: &mut Turn<'_>) {
    let (from, FrameSender { complete, root, .. }) = (sender.name(), sender);
    if root == node.store.root() {
        first_contact::note_digest(node, sender, turn.now);
        node.include(from, root);
        return node.repair.agree(from, complete, turn.now);
    }
    // The sender is the combiner, which merges and relays all deltas but never compares digests. It
    // learns that it is missing writes only from a repair request, so mark it to receive one.
    node.members.mark_combiner(from);
    let round_trip_ms = node.config.combine_ms + SHARE_MS;
    if node.recent_roots.matches_without_own_writes(root, Timestamp(turn.now.0.saturating_sub(round_trip_ms.into()))) {
        // The combiner lacks only this replica's recent writes, which may still be in flight.
        // Postpone the repair by one round trip.
        node.repair.dismiss(from);
        node.repair.suspect_after(from, round_trip_ms, turn);
    } else if node.overlay.is_none() && (complete || !node.repair.is_complete()) {
        // The combiner's digest may include writes of its own that it has not broadcast yet. Delay
        // the repair by one batching interval, so that its next frame can deliver them.
        node.repair.suspect_after(from, node.config.combine_ms, turn);
    }
}

/// Returns whether the local state is known to include the state that member `name` last reported
/// by digest. Returns `None` if the member has sent no digest or is unresponsive.
pub fn agrees_with(node: &Node, name: &str) -> Option<bool> {
    let root = if name == node.name { node.store.root() } else { node.members.reported_root(name)? };
    Some(root == node.store.root() || node.recent_roots.has(root) || node.members.included(name) == Some(root))
}

/// Schedules a repair with a peer whose request showed that it has writes that are missing here.
pub fn schedule_repair_with(node: &mut Node, sender: FrameSender<'_>, tails: Vec<WriterTail>, turn: &mut Turn<'_>) {
    first_contact::note_more(node, sender, tails, turn.now);
    let (from, FrameSender { complete, root, .. }) = (sender.name(), sender);
    // An overlay neighbour will send the writes on its link, so no repair is needed.
    if !node.overlay.as_ref().is_some_and(|overlay| overlay.has(from)) {
        node.members.record_frame(from, complete, Some(root), turn.now);
        node.repair.suspect(from, turn);
    }
}

/// Schedules a repair with the next divergent peer after a repair has finished.
pub fn schedule_next_repair(node: &mut Node, turn: &mut Turn<'_>) {
    if node.overlay.is_some() {
        // In an overlay, each link compares digests itself once writes have stopped.
        return node.members.forget_roots();
    }
    dismiss_included_peers(node);
    let include_incomplete = !node.repair.is_complete();
    let mut divergent = node.members.divergent_peers(&node.name, node.store.root(), include_incomplete, turn.now);
    let next = divergent.next().map(|(name, _)| name.to_owned());
    drop(divergent);
    if let Some(next) = next {
        node.repair.suspect(&next, turn);
    }
}

/// Cancels the pending repairs with peers whose latest digest equals a recent local digest. The
/// digests differed only because the peer's digest arrived before the writes that it reflects.
pub fn dismiss_included_peers(node: &mut Node) {
    let Node { members, recent_roots, repair, .. } = node;
    members.include_where(|root| recent_roots.has(root), |name| repair.dismiss(name));
}
