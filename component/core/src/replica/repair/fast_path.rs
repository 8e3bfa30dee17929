//! Fast-path repair between replicas with nearly equal states, which costs a few bytes per
//! difference.
//!
//! The responder sends the difference only if the requester's digest proves it complete. Otherwise
//! the requester falls back to the full request, which [`crate::repair::serve`] handles.

use super::{AntiEntropy, RESPONSE_TTL_MS, compare};
use crate::effect::Route;
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Era, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::repair::holdback::Removals;
use crate::replica::node::Node;
use crate::replica::node::members::{DigestFreshness, FrameSender};
use crate::store::StateDifference;
use crate::time::Turn;
use crate::wire::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart};
use crate::wire::compact::{CompactDelta, WriterPrefix, WriterRef};
use crate::wire::frame::{FastRepair, FastRepairResult, FrameBody, RepairQuery, RepairRequest, RepairResponse};
use crate::wire::short_dots::ShortDots;

impl AntiEntropy {
    pub fn serve_fast_path(
        &mut self,
        node: &mut Node,
        from: FrameSender<'_>,
        request: &RepairRequest,
        turn: &mut Turn<'_>,
    ) {
        let result = match compute_fast_path_response(node, &request.query, from.root, turn) {
            Some((result, difference)) => {
                self.apply_difference(node, difference, from, turn);
                result
            }
            None => FastRepairResult::Inconclusive,
        };
        let body = node.encode(FrameBody::FastRepair(FastRepair { session: request.session, result }), turn);
        let body = if body.len() > node.frame_max_bytes() {
            node.encode(
                FrameBody::FastRepair(FastRepair { session: request.session, result: FastRepairResult::Inconclusive }),
                turn,
            )
        } else {
            body
        };
        node.send_encoded(Route::One(from.name().to_owned()), body, Some(RESPONSE_TTL_MS));
    }

    /// Acts on the difference computed from a peer's repair request. Schedules a repair if the peer
    /// has writes that are missing here, and otherwise applies the peer's removals.
    fn apply_difference(
        &mut self,
        node: &mut Node,
        difference: StateDifference,
        from: FrameSender<'_>,
        turn: &mut Turn<'_>,
    ) {
        if difference.peer_has_more {
            return compare::schedule_repair_with(node, from, Vec::new(), turn);
        }
        if !difference.removed_there.is_empty() {
            // Applying the requester's removals is safe. It has no writes that are missing here, so
            // any entries that replaced the removed ones are already in the local store.
            node.store.remove(difference.removed_there);
            node.recent_roots.note(node.store.root());
            self.has_changed_state = true;
        }
        node.members.include(from.name(), from.root);
        node.repair.dismiss(from.name());
    }

    pub fn handle_fast_path_response(
        &mut self,
        node: &mut Node,
        from: FrameSender<'_>,
        response: FastRepair,
        turn: &mut Turn<'_>,
    ) {
        if !node.observe_sender(from, DigestFreshness::Transient, turn) {
            return;
        }
        let Some(requested) = node.repair.fast_path_dots(response.session) else { return };
        let decoded = match response.result {
            FastRepairResult::Inconclusive => None,
            FastRepairResult::Missed(chunk) => indices_to_dots(chunk, &requested).map(|chunk| (chunk, Vec::new())),
            FastRepairResult::Lacking { gone, chunk } => {
                let gone = gone.resolve(node.store.writer_of_tag(gone.layout()));
                node.resolve(chunk).zip(gone)
            }
        };
        let Some((chunk, gone)) = decoded else {
            return node.repair.fall_back_to_full_request(response.session, turn.now);
        };
        let mut removals: DotSet = gone.into_iter().collect();
        node.observe_clocks(&chunk, turn);
        let changed = node.store.join_piece(&chunk, &mut removals).changed();
        let mut gone = Removals::default();
        gone.add(&removals);
        self.end_piece(node, from, &RepairResponse::of_all(response.session), changed, gone, turn);
    }
}

/// Computes the response for a requester with a nearly equal state, and the difference between the
/// two states. Returns `None` if that difference cannot be verified against the requester's digest
/// `root`.
fn compute_fast_path_response(
    node: &Node,
    query: &RepairQuery,
    root: Digest,
    turn: &Turn<'_>,
) -> Option<(FastRepairResult, StateDifference)> {
    if root == node.store.root() {
        return Some((FastRepairResult::Missed(CompactDelta::default()), StateDifference::default()));
    }
    match query {
        RepairQuery::Missed(short_dots) => {
            let dots = short_dots.resolve(node.store.writer_of_tag(short_dots.layout()))?;
            if !dots.is_sorted_by(|one, next| one < next) {
                return None;
            }
            let difference = node.store.differ_by_gaps(&dots.iter().copied().collect(), root)?;
            let chunk = dots_to_indices(node.store.extract(&difference.unseen_there), &dots, Era::at(turn.now));
            Some((FastRepairResult::Missed(chunk), difference))
        }
        RepairQuery::FastRepair { layout, sketch } => {
            let difference = node.store.differ_by_sketch(*layout, sketch, root)?;
            let chunk = node.store.extract(&difference.unseen_there);
            let knows = |writer| {
                let seen = node.store.seen(writer).unwrap_or_default();
                difference.unseen_there.of(writer).is_none_or(|unseen| unseen.len() < seen.len())
            };
            let gone: Vec<Dot> = difference.removed_here.dots().collect();
            let gone = ShortDots::of(*layout, &gone);
            Some((FastRepairResult::Lacking { gone, chunk: CompactDelta::of(chunk, knows) }, difference))
        }
        RepairQuery::All { .. } | RepairQuery::Sketched { .. } | RepairQuery::Described { .. } => None,
    }
}

/// Shortens a response by replacing each dot with its 1-based position in `requested`. The result
/// looks like a delta from a single writer.
fn dots_to_indices(chunk: Chunk, requested: &[Dot], era: Era) -> CompactDelta {
    if chunk.is_empty() {
        return CompactDelta::default();
    }
    let index = |writer, seq| {
        let index = requested.binary_search(&Dot { writer, seq: Seq(seq) });
        index.expect("the chunk holds only requested dots") as u64 + 1
    };
    let (mut context, mut entries) = (Intervals::default(), ChunkEntries::new());
    for ChunkPart { writer, context: part_context, entries: live } in chunk.parts {
        for seq in part_context.iter().flat_map(|(low, high)| low..=high) {
            context.insert(index(writer, seq));
        }
        entries.extend(live.into_iter().map(|entry| ChunkEntry { seq: index(writer, entry.seq), ..entry }));
    }
    let one = WriterRef::WriterPrefix(WriterPrefix::of(WriterId(u128::from(era.0) << 96)));
    CompactDelta { cells: chunk.cells, parts: vec![(one, context, entries)], check: 0 }
}

/// Reverses [`dots_to_indices`]. Returns `None` if the response has more dots than were requested.
fn indices_to_dots(delta: CompactDelta, requested: &[Dot]) -> Option<Chunk> {
    let mut chunk = Chunk { cells: delta.cells, parts: Vec::new() };
    for (_, context, entries) in delta.parts {
        if context.max() > requested.len() as u64 || !chunk.is_empty() {
            return None;
        }
        let mut entries = entries.into_iter().peekable();
        for index in context.iter().flat_map(|(low, high)| low..=high) {
            let Dot { writer, seq: Seq(seq) } = requested[index as usize - 1];
            if chunk.parts.last().is_none_or(|part| part.writer != writer) {
                chunk.parts.push(ChunkPart { writer, context: Intervals::default(), entries: ChunkEntries::new() });
            }
            let part = chunk.parts.last_mut().expect("a part exists for this writer");
            part.context.insert(seq);
            part.entries.extend(entries.next_if(|entry| entry.seq == index).map(|entry| ChunkEntry { seq, ..entry }));
        }
    }
    Some(chunk)
}
