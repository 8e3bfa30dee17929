//! Repair: connects the sessions of [`crate::repair`] to the store and the broker.
//!
//! `compare` finds peers whose state digest differs. This module sends and serves the resulting
//! requests, `fast_path` handles states that are nearly equal, `first_contact` new peers, and
//! `clock_echo` peers whose clock is fast.

pub mod clock_echo;
pub mod compare;
mod fast_path;
mod first_contact;

use super::node::Node;
use super::node::broadcast::{BroadcastMode, CLOSING_HEARTBEAT_MS};
use super::node::members::{DigestFreshness, FrameSender};
use crate::effect::Route;
use crate::ids::intervals::DotSet;
use crate::ids::ranges::DotRanges;
use crate::member::MemberUpdates;
use crate::repair::holdback::Removals;
use crate::repair::requests::{OutgoingRepairRequest, RepairPeers};
use crate::repair::responses::RepairPieceInfo;
use crate::repair::serve::{ServedRepair, serve};
use crate::time::Turn;
use crate::wire::frame::{FrameBody, REQUEST_AHEAD_MS, RepairQuery, RepairRequest, RepairResponse};
use crate::wire::packed::PackedCounters;
use crate::wire::writes::EncodedWrites;

/// How long the broker keeps an undelivered repair response. No requester waits longer than this.
const RESPONSE_TTL_MS: u32 = 16_000;

const MAX_LIST_REQUESTS: u8 = 3;

/// The maximum number of buffered counter totals from unknown writers. Repair fetches any further
/// ones.
const UNRESOLVED_MAX: usize = 65_536;

pub struct AntiEntropy {
    /// Whether repair has changed the state since it was last idle.
    has_changed_state: bool,
    /// Whether the replica has announced that it finished bootstrapping. Until then peers ignore
    /// its digest.
    has_announced_complete: bool,
    /// Counter updates whose abbreviated writer ids could not be matched to known writers. They are
    /// kept until repair has fetched those writers.
    unresolved: Vec<PackedCounters>,
}

impl AntiEntropy {
    pub fn new(is_complete: bool) -> Self {
        Self { has_changed_state: false, has_announced_complete: is_complete, unresolved: Vec::new() }
    }

    /// Prepares for another bootstrap.
    pub fn restart(&mut self) {
        self.has_announced_complete = false;
        self.unresolved.clear();
    }

    pub fn has_unresolved(&self) -> bool {
        !self.unresolved.is_empty()
    }

    /// Schedules an announcement to peers once a repair has changed the state, or once bootstrap
    /// has finished. Returns whether bootstrap has just finished.
    pub fn announce(&mut self, node: &mut Node, turn: &Turn<'_>) -> bool {
        if self.has_changed_state && node.repair.is_idle() {
            self.has_changed_state = false;
            self.retry_unresolved(node);
            if let Some(overlay) = &mut node.overlay {
                overlay.skip(turn.now);
            }
            if node.is_awake && node.overlay.is_none() {
                // Repair has changed the digest. Announce the new one, or peers that remember the
                // old one would start needless repairs.
                node.broadcast.heartbeat_at = Some(turn.now.plus_ms(CLOSING_HEARTBEAT_MS));
            }
        }
        if node.repair.is_complete() {
            // A bootstrap from a peer can overtake a replay, whose last batch then never arrives.
            node.loading.announce_at = None;
        }
        let has_completed = node.is_awake && node.repair.is_complete() && !self.has_announced_complete;
        if has_completed {
            self.has_announced_complete = true;
            node.broadcast.heartbeat_at = Some(turn.now);
        }
        has_completed
    }

    pub fn handle_request(
        &mut self,
        node: &mut Node,
        from: FrameSender<'_>,
        request: &RepairRequest,
        turn: &mut Turn<'_>,
    ) {
        let ahead_ms = request.clock_ahead_ms(turn.now);
        if clock_echo::is_echo(node, request, turn.now) {
            return clock_echo::receive(node, from.name(), ahead_ms, turn);
        }
        // The request's timestamp estimates the sender's clock offset, but a delay in the broker
        // also makes that clock seem behind. Trust the estimate only if the sender's frames have
        // been arriving steadily.
        let behind_ms = ahead_ms.min(0).unsigned_abs();
        let is_fresh = node.members.is_heard_steadily(from.name(), behind_ms, turn.now);
        let is_valid = node.observe_sender(from, DigestFreshness::Transient, turn);
        if !is_valid || node.has_stale_writes(turn.now) || node.has_old_checkpoint() {
            return;
        }
        if is_fresh {
            node.note_clock(from.name(), ahead_ms, turn.now);
        }
        node.counts.repair_requests_served += 1;
        node.offer_writer(from, turn);
        first_contact::note_request(node, from, turn.now);
        // Flush local writes first, because frames are built from the store. If repair replaced an
        // unsent local entry, our frame would show that entry as removed but lack its replacement.
        node.flush(turn);
        if matches!(request.query, RepairQuery::All { members: true, .. }) {
            node.send_members(from.name(), &MemberUpdates::All, turn);
        }
        clock_echo::respond(node, from.name(), request, ahead_ms, turn);
        if matches!(request.query, RepairQuery::Missed(_) | RepairQuery::FastRepair { .. }) {
            return self.serve_fast_path(node, from, request, turn);
        }
        let ServedRepair { responses, only, requester_has_more, requester_tails } = if from.root == node.store.root() {
            serve_equal(request)
        } else {
            serve(&node.store, request, node.config.frame_bytes as usize)
        };
        for response in responses {
            let covers = response.covers;
            let mut body = node.envelope(FrameBody::RepairResponse(response), turn).begin(&node.config.cluster);
            node.store.write_chunk(covers, only.as_ref(), &mut body);
            node.send_encoded(Route::One(from.name().to_owned()), body.into_bytes(), Some(RESPONSE_TTL_MS));
        }
        if requester_has_more {
            compare::schedule_repair_with(node, from, requester_tails, turn);
        }
    }

    /// Joins one piece of a repair response.
    pub fn handle_response(
        &mut self,
        node: &mut Node,
        from: FrameSender<'_>,
        response: &RepairResponse,
        mut writes: EncodedWrites<'_>,
        turn: &mut Turn<'_>,
    ) {
        if !node.observe_sender(from, DigestFreshness::Transient, turn) {
            return;
        }
        let (mut changed, mut removals) = (false, Removals::default());
        while let Some(chunk) = writes.read_some() {
            node.observe_clocks(chunk, turn);
            let mut gone = DotSet::default();
            changed |= node.store.join_piece(chunk, &mut gone).changed();
            removals.add(&gone);
        }
        self.end_piece(node, from, response, changed, removals, turn);
    }

    /// Finishes one piece of a repair response after its entries have been joined. Applies the
    /// deferred removals whose replacement entries have now arrived, and records the repair's
    /// progress. `changed` is true if the entries changed the state.
    pub fn end_piece(
        &mut self,
        node: &mut Node,
        sender: FrameSender<'_>,
        response: &RepairResponse,
        mut changed: bool,
        removals: Removals,
        turn: &mut Turn<'_>,
    ) {
        let (from, FrameSender { record, complete, root, bytes }) = (sender.name(), sender);
        let released = node.repair.hold_back(response, from, record.incarnation, root, removals);
        changed |= node.store.remove(released.removals.into_dots()).changed();
        changed |= node.store.mark_seen(released.later.into_dots()).changed();
        node.recent_roots.note(node.store.root());
        self.has_changed_state |= changed;
        node.fetched_at = changed.then_some(turn.now).or(node.fetched_at);
        let equal = node.store.root() == root;
        let reply = RepairPieceInfo { from, complete, root, changed, equal, bytes };
        if let Some((peer, root)) = node.repair.handle_response(response, reply, turn, &node.store) {
            node.include(&peer, root);
        }
        first_contact::note_response(node, equal, turn.now);
        node.apply_folds();
        if response.last {
            request_member_list(node, from, turn);
        }
        // Compare digests only after the last piece of the response, since the local state is
        // incomplete until it has been joined.
        if response.last && node.repair.is_idle() {
            compare::with_peer(node, sender, turn);
            compare::schedule_next_repair(node, turn);
        }
    }

    /// Joins a delta of counter totals with abbreviated writer ids. If an id cannot be matched to a
    /// known writer, the delta is buffered until repair has fetched that writer.
    pub fn join_packed(&mut self, node: &mut Node, packed: PackedCounters) {
        if node.store.join_packed(&packed).is_some() {
            return node.recent_roots.note(node.store.root());
        }
        // The unapplied delta may decrement a bounded counter, whose local value would then be too
        // high. Treat the delta as a missed frame, so that no decrement is granted from that stale
        // value.
        node.inbox_check.invalidate();
        if packed.entry_count() + self.unresolved.iter().map(PackedCounters::entry_count).sum::<usize>()
            <= UNRESOLVED_MAX
        {
            self.unresolved.push(packed);
        }
    }

    /// After a repair, joins the counter deltas that were buffered because of unknown writers.
    /// Drops those whose writers are still unknown.
    fn retry_unresolved(&mut self, node: &mut Node) {
        for packed in std::mem::take(&mut self.unresolved) {
            node.store.join_packed(&packed);
            node.recent_roots.note(node.store.root());
        }
    }
}

/// Sends the repair requests that are due, and marks peers that timed out as unresponsive.
pub fn tick(node: &mut Node, turn: &mut Turn<'_>) {
    first_contact::tick(node, turn.now);
    if node.repair.due().is_some_and(|at| at <= turn.now) {
        send_due_requests(node, turn);
    }
    for name in node.repair.take_unresponsive() {
        node.members.mark_unresponsive(&name);
        compare::schedule_next_repair(node, turn);
    }
}

fn send_due_requests(node: &mut Node, turn: &mut Turn<'_>) {
    compare::dismiss_included_peers(node);
    let peers = RepairPeers {
        members: &node.members,
        own: &node.name,
        root: node.store.root(),
        include_incomplete: !node.repair.is_complete(),
        now: turn.now,
        are_combining: node.broadcast_mode(turn.now) == BroadcastMode::Combined,
    };
    for OutgoingRepairRequest { route, request, ttl_ms } in node.repair.tick(turn, &node.store, peers) {
        let frame = node.send(route, FrameBody::RepairRequest(request), Some(ttl_ms), turn);
        node.repair.note_request_sent(frame, turn.now);
    }
    if node.repair.take_wants_probe() {
        node.send_probe(Route::One(node.name.clone()), turn);
        node.repair.note_request_sent(node.outbox.last_id(), turn.now);
    }
    if node.repair.take_wants_combiner_root() {
        // Compare with the combiner instead of with each peer: forget the peers' digests, and send
        // a heartbeat so that the combiner sends its digest. A peer whose state differs will still
        // be noticed when it sends a repair request.
        node.members.forget_roots();
        node.announce(FrameBody::Heartbeat, turn);
    }
}

/// Requests the member list from `peer` if none has arrived. The list normally accompanies a
/// transfer of the whole state, but it can be lost, and a replica that loaded a checkpoint skips
/// that transfer.
fn request_member_list(node: &mut Node, peer: &str, turn: &Turn<'_>) {
    if !node.lacks_member_list(turn.now) || node.members.list_requests >= MAX_LIST_REQUESTS {
        return;
    }
    request_members(node, Route::One(peer.to_owned()), turn);
}

pub fn request_members(node: &mut Node, route: Route, turn: &Turn<'_>) {
    node.members.list_requests += 1;
    send_request(node, route, 0, RepairQuery::All { ranges: DotRanges::default(), members: true }, turn);
}

/// Sends a request that belongs to no repair session, and is therefore not repeated.
fn send_request(node: &mut Node, route: Route, session: u64, query: RepairQuery, turn: &Turn<'_>) {
    let until_ms = turn.now.plus_ms(REQUEST_AHEAD_MS).0;
    let request = RepairRequest { session, budget_bytes: node.config.repair_bytes, until_ms, query };
    node.send(route, FrameBody::RepairRequest(request), Some(RESPONSE_TTL_MS), turn);
}

/// Returns the empty response for a requester whose digest equals ours.
fn serve_equal(request: &RepairRequest) -> ServedRepair {
    ServedRepair::new(vec![RepairResponse::of_all(request.session)], Some(DotSet::default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::ids::clock::Stamp;
    use crate::ids::dot::WriterId;
    use crate::store::{Store, Write};
    use crate::time::Timestamp;
    use crate::types::operation::Operation;
    use crate::values::cell::DataType;
    use crate::wire::chunk::Chunk;

    /// Increments a counter once for each of many writers, and returns the delta. There are enough
    /// writers for the delta to use abbreviated writer ids.
    fn increment(store: &mut Store) -> Chunk {
        let mut dots = DotSet::default();
        for head in 1..=16 {
            let mut write = Write::begin(store, WriterId(7 << 96 | head << 88), usize::MAX);
            crate::types::apply(&mut write, "visits", DataType::GCounter, &Operation::Increment(1), Stamp::default())
                .expect("the store has room");
            dots.extend(&write.commit());
        }
        store.extract(&dots)
    }

    #[test]
    fn counter_delta_of_unknown_writer_is_applied_after_repair() {
        let mut sender = Store::new();
        let first = increment(&mut sender);
        let mut second = increment(&mut sender);
        let packed = PackedCounters::take(&mut second, |writer| Some(sender.head_bits(writer)));
        let mut turn = Turn { now: Timestamp(1_000), chance: &mut || 1 };
        let mut node = Node::new(Config::with_defaults("test"), &mut turn);
        let mut anti_entropy = AntiEntropy::new(true);

        anti_entropy.join_packed(&mut node, packed);
        assert!(anti_entropy.has_unresolved());

        // The repair response was built before the second increment.
        node.store.join(&first);
        anti_entropy.has_changed_state = true;
        assert_ne!(node.store.root(), sender.root());
        anti_entropy.announce(&mut node, &turn);
        assert_eq!(node.store.root(), sender.root());
    }
}
