//! Repairs early between replicas that have never compared their states.
//!
//! Repair normally waits, to let writes in flight arrive. But a write from a checkpoint, or from
//! before the peer had an inbox, is not in flight, and a short-lived replica may hold its only
//! copy. That replica sends a repair request, which shows the peer what it lacks, and keeps running
//! while the peer fetches it. Each step happens at most once per incarnation of a peer.

use crate::member::MemberPresence;
use crate::repair::sharing::PlannedRequest;
use crate::replica::node::Node;
use crate::replica::node::members::FrameSender;
use crate::store::WriterTail;
use crate::time::Timestamp;

/// The delay of the first request at a replica with gaps in its causal context, at the replica with
/// the smaller name, and at the other. One request suffices, so the later ones are usually dropped.
const REQUEST_DELAYS_MS: [u64; 3] = [20, 150, 300];

/// Handles a peer's digest.
pub fn note_digest(node: &mut Node, from: FrameSender<'_>, now: Timestamp) {
    if !from.complete || !is_running(node, from, now) {
        return;
    }
    let contact = node.members.contact(from.name());
    node.members.update_contact(from.name(), |it| (it.is_compared, it.is_fetch_due) = (true, false));
    if from.root == node.store.root() {
        node.sharing.end();
    } else if contact.is_fetch_due && node.lacks_writes(now) {
        request(node, from.name());
    } else if !contact.is_compared && node.repair.is_complete() && !node.members.has_matched_peer(from.name(), now) {
        // No running peer is known to have this replica's data, and so to pass it on.
        let rank = if node.store.gaps().is_empty() { 1 + usize::from(*node.name > *from.name()) } else { 0 };
        let at = now.plus_ms(REQUEST_DELAYS_MS[rank]);
        node.sharing.request.get_or_insert_with(|| PlannedRequest { peer: from.name().to_owned(), at });
        node.sharing.begin(now);
    }
}

/// Starts the planned request if it is due.
pub fn tick(node: &mut Node, now: Timestamp) {
    if let Some(peer) = node.sharing.take_due(now) {
        request(node, &peer);
    }
}

/// Notes that a peer's repair request is being served.
pub fn note_request(node: &mut Node, from: FrameSender<'_>, now: Timestamp) {
    node.members.update_contact(from.name(), |it| it.is_compared = true);
    node.sharing.request.take_if(|planned| planned.peer == from.name());
    node.sharing.extend(now);
}

/// Handles a request that shows that the peer has more data, such as the writes up to `tails`.
pub fn note_more(node: &mut Node, from: FrameSender<'_>, tails: Vec<WriterTail>, now: Timestamp) {
    let has_matched = node.members.contact(from.name()).has_shown_more || node.members.included(from.name()).is_some();
    if node.overlay.is_some() || (from.complete && has_matched) {
        return;
    }
    node.missing.prune(&node.store, node.evidence_since(now));
    node.missing.note(from.name(), tails, now);
    // A bootstrapping peer has yet to check its checkpoint against the cluster's folds.
    node.members.update_contact(from.name(), |it| (it.has_shown_more, it.is_fetch_due) = (true, !from.complete));
    if from.complete {
        request(node, from.name());
    }
}

/// Handles a piece of a repair response, once it has been joined.
pub fn note_response(node: &mut Node, is_equal: bool, now: Timestamp) {
    if is_equal {
        node.sharing.end();
    } else if node.loading.checkpoint.is_some() && node.repair.is_complete() {
        // The bootstrap has just finished, and the checkpoint may be the reason for the difference.
        node.sharing.begin(now);
    } else {
        node.sharing.extend(now);
    }
}

fn request(node: &mut Node, peer: &str) {
    // The peer would apply the removals that the request shows.
    if !node.has_old_checkpoint() {
        node.repair.compare_now(peer);
    }
}

fn is_running(node: &Node, from: FrameSender<'_>, now: Timestamp) -> bool {
    let member = node.members.get(from.name()).filter(|_| node.overlay.is_none() && from.name() != node.name);
    member.is_some_and(|member| node.members.presence(member, now) == MemberPresence::Awake)
}
