//! Fast-path repair between replicas with nearly equal states, which costs a few bytes per
//! difference.
//!
//! The responder sends the difference only if the requester's digest proves it complete. Otherwise
//! the requester falls back to the full request, which [`crate::repair::serve`] handles.

use super::{ANSWER_MS, AntiEntropy, compare};
use crate::effect::Route;
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Era, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::repair::holdback::Removals;
use crate::replica::node::Node;
use crate::replica::node::members::{Root, Sender};
use crate::store::Difference;
use crate::time::Turn;
use crate::wire::brief::{Brief, Head, Name};
use crate::wire::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart};
use crate::wire::frame::{Answer, Ask, Body, Near, Said, Want};
use crate::wire::words::Words;

impl AntiEntropy {
    pub fn answer_near(&mut self, node: &mut Node, from: Sender<'_>, ask: &Ask, turn: &mut Turn<'_>) {
        node.repair.hear_briefly(from.name());
        let said = match find_near(node, &ask.want, from.root, turn) {
            Some((said, difference)) => {
                self.learn(node, difference, from, turn);
                said
            }
            None => Said::Unclear,
        };
        let body = node.encode(Body::Near(Near { session: ask.session, said }), turn);
        let body = if body.len() > node.frame_max_bytes() {
            node.encode(Body::Near(Near { session: ask.session, said: Said::Unclear }), turn)
        } else {
            body
        };
        node.send_encoded(Route::One(from.name().to_owned()), body, Some(ANSWER_MS));
    }

    /// Applies the information that a fast-path request reveals about the requester's state.
    fn learn(&mut self, node: &mut Node, difference: Difference, from: Sender<'_>, turn: &mut Turn<'_>) {
        if difference.knows_more {
            return compare::expect_news(node, from, turn);
        }
        if !difference.gone_there.is_empty() {
            // The requester has no unknown writes, so all replacements for its removals are already
            // here.
            node.store.remove(difference.gone_there);
            node.recent_roots.note(node.store.root());
            self.has_gained = true;
        }
        node.members.include(from.name(), from.root);
        node.repair.dismiss(from.name());
    }

    pub fn take_near(&mut self, node: &mut Node, from: Sender<'_>, near: Near, turn: &mut Turn<'_>) {
        if !node.hear(from, Root::Passing, turn) {
            return;
        }
        node.repair.hear_briefly(from.name());
        let Some(asked) = node.repair.asked_briefly(near.session) else { return };
        let told = match near.said {
            Said::Unclear => None,
            Said::Missed(chunk) => told_by_dot(chunk, &asked).map(|chunk| (chunk, Vec::new())),
            Said::Lacking { gone, chunk } => {
                let gone = gone.resolve(node.store.writer_of_tag(gone.layout()));
                node.resolve(chunk).zip(gone)
            }
        };
        let Some((chunk, gone)) = told else {
            return node.repair.ask_at_length(near.session, turn.now);
        };
        let mut removals: DotSet = gone.into_iter().collect();
        node.observe_clocks(&chunk, turn);
        let changed = node.store.join_piece(&chunk, &mut removals).changed();
        let mut gone = Removals::default();
        gone.add(&removals);
        self.end_piece(node, from, &Answer::of_all(near.session), changed, gone, turn);
    }
}

/// Computes the fast-path response and the difference between the states. Returns `None` if the
/// requester's digest does not confirm the difference.
fn find_near(node: &Node, want: &Want, root: Digest, turn: &Turn<'_>) -> Option<(Said, Difference)> {
    if root == node.store.root() {
        return Some((Said::Missed(Brief::default()), Difference::default()));
    }
    match want {
        Want::Missed(words) => {
            let dots = words.resolve(node.store.writer_of_tag(words.layout()))?;
            if !dots.is_sorted_by(|one, next| one < next) {
                return None;
            }
            let difference = node.store.differ_by_gaps(&dots.iter().copied().collect(), root)?;
            let chunk = told_by_place(node.store.extract(&difference.unseen_there), &dots, Era::at(turn.now));
            Some((Said::Missed(chunk), difference))
        }
        Want::Near { layout, sketch } => {
            let difference = node.store.differ_by_sketch(*layout, sketch, root)?;
            let chunk = node.store.extract(&difference.unseen_there);
            let knows = |writer| {
                let seen = node.store.seen(writer).unwrap_or_default();
                difference.unseen_there.of(writer).is_none_or(|unseen| unseen.len() < seen.len())
            };
            let gone: Vec<Dot> = difference.gone_here.dots().collect();
            let gone = Words::of(*layout, &gone);
            Some((Said::Lacking { gone, chunk: Brief::of(chunk, knows) }, difference))
        }
        Want::All { .. } | Want::Sketched { .. } | Want::Described { .. } => None,
    }
}

/// Replaces each dot by its 1-based index in the request, as if a single writer had created them
/// all.
fn told_by_place(chunk: Chunk, asked: &[Dot], era: Era) -> Brief {
    if chunk.is_empty() {
        return Brief::default();
    }
    let place = |writer, seq| {
        let place = asked.binary_search(&Dot { writer, seq: Seq(seq) });
        place.expect("the chunk holds only requested dots") as u64 + 1
    };
    let (mut context, mut entries) = (Intervals::default(), ChunkEntries::new());
    for ChunkPart { writer, context: told, entries: live } in chunk.parts {
        for seq in told.iter().flat_map(|(low, high)| low..=high) {
            context.insert(place(writer, seq));
        }
        entries.extend(live.into_iter().map(|entry| ChunkEntry { seq: place(writer, entry.seq), ..entry }));
    }
    let one = Name::Head(Head::of(WriterId(u128::from(era.0) << 96)));
    Brief { cells: chunk.cells, parts: vec![(one, context, entries)], check: 0 }
}

/// Reverses [`told_by_place`]. Returns `None` if the response has more dots than were requested.
fn told_by_dot(brief: Brief, asked: &[Dot]) -> Option<Chunk> {
    let mut chunk = Chunk { cells: brief.cells, parts: Vec::new() };
    for (_, context, entries) in brief.parts {
        if context.max() > asked.len() as u64 || !chunk.is_empty() {
            return None;
        }
        let mut entries = entries.into_iter().peekable();
        for place in context.iter().flat_map(|(low, high)| low..=high) {
            let Dot { writer, seq: Seq(seq) } = asked[place as usize - 1];
            if chunk.parts.last().is_none_or(|part| part.writer != writer) {
                chunk.parts.push(ChunkPart { writer, context: Intervals::default(), entries: ChunkEntries::new() });
            }
            let part = chunk.parts.last_mut().expect("a part exists for this writer");
            part.context.insert(seq);
            part.entries.extend(entries.next_if(|entry| entry.seq == place).map(|entry| ChunkEntry { seq, ..entry }));
        }
    }
    Some(chunk)
}
