//! Requests for repair, own and received, and their responses.

use super::Replica;
use super::deadlines::{CLOSING_BEAT_MS, Deadline};
use super::incoming::{Root, Sender};
use super::spreading::Way;
use crate::effect::Route;
use crate::ids::intervals::DotSet;
use crate::member::News;
use crate::repair::holdback::Removals;
use crate::repair::requests::{Peers, Question};
use crate::repair::responses::Reply;
use crate::repair::serve::{Served, serve};
use crate::time::Turn;
use crate::wire::formats::Formats;
use crate::wire::frame::{Answer, Ask, Body, Want};
use crate::wire::writes::Writes;

/// How long the broker keeps a response: no session waits longer.
pub(super) const ANSWER_MS: u32 = 16_000;

impl Replica {
    /// Sends the requests that are due, and does what has to wait until this replica is complete.
    pub(super) fn tend_repair(&mut self, turn: &mut Turn<'_>) {
        if self.is_due(Deadline::Repair, turn.now) {
            self.ask(turn);
        }
        for name in self.repair.take_silent() {
            self.members.silence(&name);
            self.look_further(turn);
        }
        if self.repair.is_complete() {
            self.recall_asleep();
        }
        if self.repair.is_complete() && !self.repair.is_partial() {
            self.redo(turn);
            self.give_back_orphans(turn);
        }
    }

    fn ask(&mut self, turn: &mut Turn<'_>) {
        self.recognise_past();
        let peers = Peers {
            members: &self.members,
            own: &self.name,
            root: self.store.root(),
            of_all: !self.repair.is_complete(),
            now: turn.now,
            are_combining: self.way(turn.now) == Way::Combined,
        };
        for Question { route, ask, ttl_ms } in self.repair.tick(turn, &self.store, peers) {
            let frame = self.send(route, Body::Ask(ask), Some(ttl_ms), turn);
            self.repair.asked(frame, turn.now);
        }
        if self.repair.take_wants_telling() {
            // The present combiner sends its root, and replicas that differ send requests again.
            self.members.forget_roots();
            self.announce(Body::Beat, turn);
        }
    }

    /// Once repair is idle, announces the new state.
    pub(super) fn end_repair(&mut self, turn: &Turn<'_>) {
        if self.has_gained && self.repair.is_idle() {
            self.has_gained = false;
            self.read_again();
            if let Some(overlay) = &mut self.overlay {
                overlay.skip(turn.now);
            }
            if self.is_awake && self.overlay.is_none() {
                // No other replica had the previous root, so each would start a repair to find the difference. With a
                // combiner only that one receives roots.
                self.beat_at = Some(turn.now.plus_ms(CLOSING_BEAT_MS));
            }
        }
        if self.is_awake && self.repair.is_complete() && !self.has_told_complete {
            self.has_told_complete = true;
            self.beat_at = Some(turn.now);
            if !self.watches.is_empty() {
                // Each answer says that it is whole now.
                self.store.note_all_changed();
            }
        }
    }

    pub(super) fn take_ask(&mut self, from: Sender<'_>, ask: &Ask, turn: &mut Turn<'_>) {
        let (_, formats) = Formats::of_host(&from.record.host);
        let ahead_ms = ask.clock_ahead_ms(turn.now, formats);
        // While the broker blocks publishers a request waits, and its sender's clock seems to be behind.
        let behind_ms = ahead_ms.map_or(0, |ahead_ms| ahead_ms.min(0).unsigned_abs());
        let is_fresh = self.members.is_heard_steadily(from.name(), behind_ms, turn.now);
        if !self.hear(from, Root::Passing, turn) {
            return;
        }
        if let Some(ahead_ms) = ahead_ms.filter(|_| is_fresh) {
            self.note_clock(from.name(), ahead_ms, turn.now);
        }
        self.counts.asks_answered += 1;
        self.offer_writer(from, turn);
        // The answer may bring writes that replace entries of this replica which it has not told yet. A frame made
        // after that would tell that those are gone, and not what took their place.
        self.flush(turn);
        match ask.want {
            Want::All { members: true, .. } => self.send_members(from.name(), &News::OfAll, turn),
            Want::Missed(_) | Want::Near { .. } => return self.answer_near(from, ask, turn),
            Want::All { members: false, .. } | Want::Sketched { .. } | Want::Described { .. } => {}
        }
        let Served { answers, only, knows_more } = if from.root == self.store.root() {
            serve_equal(ask)
        } else {
            serve(&self.store, ask, self.config.frame_bytes as usize)
        };
        for answer in answers {
            let covers = answer.covers;
            let mut body = self.envelope(Body::Answer(answer), turn).begin(&self.config.cluster);
            self.store.write_chunk(covers, only.as_ref(), &mut body);
            self.send_encoded(Route::One(from.name().to_owned()), body.into_bytes(), Some(ANSWER_MS));
        }
        if knows_more {
            self.expect_news(from, turn);
        }
    }

    /// Joins a piece of a response.
    pub(super) fn take_answer(
        &mut self,
        from: Sender<'_>,
        answer: &Answer,
        mut writes: Writes<'_>,
        turn: &mut Turn<'_>,
    ) {
        // Whoever answers is awake. If that seems to be over, its clock is behind this one, by so much at least.
        let over_ms = turn.now.since_ms(from.record.awake_until);
        if over_ms > self.config.skew_ms && self.members.is_heard_steadily(from.name(), over_ms, turn.now) {
            self.note_clock(from.name(), -i64::try_from(over_ms).unwrap_or(i64::MAX), turn.now);
        }
        if !self.hear(from, Root::Passing, turn) {
            return;
        }
        let (mut changed, mut removals) = (false, Removals::default());
        while let Some(chunk) = writes.read_some() {
            self.observe_clocks(chunk, turn);
            let mut gone = DotSet::default();
            changed |= self.store.join_piece(chunk, &mut gone).changed();
            removals.add(&gone);
        }
        self.end_piece(from, answer, changed, removals, turn);
    }

    /// Applies the removals in a piece of a response, after its entries were joined. `changed`: whether these changed the state.
    pub(super) fn end_piece(
        &mut self,
        sender: Sender<'_>,
        answer: &Answer,
        mut changed: bool,
        removals: Removals,
        turn: &mut Turn<'_>,
    ) {
        let (from, Sender { record, complete, root, bytes }) = (sender.name(), sender);
        let released = self.repair.hold_back(answer, from, record.incarnation, root, removals);
        changed |= self.store.remove(released.removals.into_dots()).changed();
        changed |= self.store.see_gone(released.later.into_dots()).changed();
        self.recent_roots.note(self.store.root());
        self.has_gained |= changed;
        let equal = self.store.root() == root;
        let reply = Reply { from, complete, root, changed, equal, bytes };
        if let Some((peer, root)) = self.repair.answered(answer, reply, turn, &self.store) {
            self.include(&peer, root);
        }
        self.follow_ledger();
        if answer.last {
            self.request_member_list(from, turn);
        }
        // Only the last piece shows whether the states are equal.
        if answer.last && self.repair.is_idle() {
            self.compare(sender, turn);
            self.look_further(turn);
        }
    }
}

/// The response for an equal root: nothing is missing.
fn serve_equal(ask: &Ask) -> Served {
    Served { answers: vec![Answer::of_all(ask.session)], only: Some(DotSet::default()), knows_more: false }
}
