//! The writer id of this replica: a fresh one, or one that a replica has handed on when it left.
//!
//! Two replicas must never use one id. So an id is only ever moved: its sender forgets it, sends it once to one incarnation, and that
//! accepts it once. A lost frame costs a fresh id. The successor may not exist yet, so any peer keeps the id for the next newcomer.

use std::collections::BTreeMap;

use super::Node;
use super::members::Sender;
use crate::config::WRITER_MAX_MS;
use crate::effect::Route;
use crate::ids::dot::{Dot, Seq, WriterId, time_of_rank};
use crate::store::RemovedTotals;
use crate::time::{Timestamp, Turn};
use crate::wire::frame::{Body, Handover};

/// The most ids kept for successors, and the most handovers remembered.
const SPARES_MAX: usize = 16;
const ACCEPTED_MAX: usize = 1_024;

/// An id that has counted in more counters is not handed on: their list would not fit the smallest frame.
const COUNTERS_MAX: usize = 2_000;

/// An offline id is used at least so long, so that a connection that comes and goes makes few of them.
const OFFLINE_MIN_MS: u64 = 10_000;

/// Writer ids that this replica may use or hand on.
#[derive(Debug, Default)]
pub struct Spares {
    ids: Vec<Handover>,
    /// The numbers of the handovers so far, each with the time when its id was made.
    accepted: BTreeMap<u64, Timestamp>,
    /// Ids that were made until then are refused: their handovers may be missing in `accepted`.
    pub forgotten_until: Timestamp,
    /// The last newcomer that got one. It sends several frames.
    last_heir: String,
    /// Whether this replica got one as a newcomer, which it keeps for its first write.
    is_heir: bool,
}

impl Node {
    /// The present writer id, which is taken with the first write.
    pub fn own_writer(&mut self, turn: &mut Turn<'_>) -> WriterId {
        let is_offline = self.outage.is_on() && self.is_folding_understood(turn.now);
        let has_generations = !self.has_older_members(turn.now);
        let fits = |id: &WriterId| match id.is_offline() {
            _ if id.has_generations() != has_generations => false,
            true => is_offline || turn.now.since_ms(id.made()) < OFFLINE_MIN_MS,
            false => !is_offline,
        };
        if let Some(id) = self.writer.id.filter(fits)
            && self.may_use(id, turn.now)
            && !self.store.removed_totals.is_full()
        {
            return id;
        }
        let is_ready = |Handover { last, .. }: &Handover| {
            last.writer.has_generations() == has_generations
                && self.may_use(last.writer, turn.now)
                && self.store.has_seen_up_to(last.writer, last.seq)
        };
        let (id, cells) = match self.writer.spares.ids.iter().position(is_ready).filter(|_| !self.repair.is_partial()) {
            _ if is_offline => (self.fresh_writer(turn).offline(), Default::default()),
            Some(at) => {
                self.counts.inherited += 1;
                let Handover { last, counters, .. } = self.writer.spares.ids.swap_remove(at);
                (last.writer, counters)
            }
            None => (self.fresh_writer(turn), Default::default()),
        };
        self.store.removed_totals = RemovedTotals { writer: Some(id), cells };
        *self.writer.id.insert(id)
    }

    /// Younger than all that are being folded, even if this clock is behind.
    pub fn fresh_writer(&self, turn: &mut Turn<'_>) -> WriterId {
        let id = WriterId::fresh(turn.now.max(time_of_rank(self.store.ledger().closed)), turn.chance);
        if self.has_older_members(turn.now) { id } else { id.with_generations() }
    }

    fn may_use(&self, id: WriterId, now: Timestamp) -> bool {
        let lasts_ms = if self.holds_folding { WRITER_MAX_MS } else { self.pace().writer_ms };
        now.since_ms(id.made()) < lasts_ms && id.rank() >= self.store.ledger().closed
    }

    fn may_hand_over(&self, now: Timestamp) -> bool {
        self.overlay.is_none() && self.is_folding_understood(now)
    }

    /// At a farewell, hands all ids to the youngest peer. Without one they are kept, in case this replica is woken again.
    pub fn hand_over_writers(&mut self, turn: &mut Turn<'_>) {
        let own = self.writer.id.take();
        if !self.may_hand_over(turn.now) {
            return;
        }
        let own = own.filter(|id| !id.is_offline()).and_then(|writer| self.handover_of(writer));
        self.writer.spares.ids.extend(own);
        self.drop_old_spares(turn.now);
        let peer = self.members.awake_peers(&self.name, turn.now).max_by_key(|(_, member)| member.incarnation);
        if let Some((name, incarnation)) = peer.map(|(name, member)| (name.to_owned(), member.incarnation)) {
            while self.send_spare(&name, incarnation, turn) {}
        }
    }

    fn handover_of(&self, writer: WriterId) -> Option<Handover> {
        let last = Dot { writer, seq: Seq(self.store.seen(writer)?.max()) };
        let cells = self.store.entries_within(writer, 1, last.seq.0).map(|entry| self.store.cell_of(entry));
        let mut counters = self.store.removed_totals.cells.clone();
        for cell in cells.filter(|cell| cell.leaf.is_counter()) {
            if counters.insert(cell.hash()) && counters.len() > COUNTERS_MAX {
                break;
            }
        }
        (counters.len() <= COUNTERS_MAX).then_some(Handover { to: 0, number: 0, last, counters })
    }

    /// Hands an id to the sender, if that is a newcomer.
    pub fn offer_writer(&mut self, to: Sender<'_>, turn: &mut Turn<'_>) {
        self.drop_old_spares(turn.now);
        let is_new = !to.complete && self.writer.spares.last_heir != to.name();
        let kept = usize::from(self.writer.spares.is_heir && self.writer.id.is_none());
        if is_new
            && self.writer.spares.ids.len() > kept
            && self.may_hand_over(turn.now)
            && self.send_spare(to.name(), to.record.incarnation, turn)
        {
            self.writer.spares.last_heir = to.name().to_owned();
        }
    }

    fn send_spare(&mut self, name: &str, to: u64, turn: &mut Turn<'_>) -> bool {
        let Some(spare) = self.writer.spares.ids.pop() else { return false };
        let handover = Handover { to, number: (turn.chance)(), ..spare };
        self.send(Route::One(name.to_owned()), Body::Handover(handover), Some(60_000), turn);
        true
    }

    pub fn take_handover(&mut self, handover: Handover, now: Timestamp) {
        self.drop_old_spares(now);
        let (Spares { ids, accepted, forgotten_until, .. }, made) =
            (&mut self.writer.spares, handover.last.writer.made());
        *forgotten_until = Timestamp(now.0.saturating_sub(WRITER_MAX_MS)).max(*forgotten_until);
        accepted.retain(|_, made| made > forgotten_until);
        let has_room = ids.len() < SPARES_MAX && accepted.len() < ACCEPTED_MAX;
        let is_meant = handover.to == self.incarnation && made > *forgotten_until;
        if has_room && is_meant && accepted.insert(handover.number, made).is_none() {
            ids.push(handover);
            self.writer.spares.is_heir |= !self.repair.is_complete();
        }
    }

    fn drop_old_spares(&mut self, now: Timestamp) {
        let mut ids = std::mem::take(&mut self.writer.spares.ids);
        ids.retain(|spare| self.may_use(spare.last.writer, now));
        self.writer.spares.ids = ids;
    }
}
