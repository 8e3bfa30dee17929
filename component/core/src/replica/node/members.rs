//! The record of this replica, and those of other members.

use super::Replica;
use super::repairing::ANSWER_MS;
use crate::effect::Route;
use crate::ids::ranges::Ranges;
use crate::member::{Member, News, Record, Roster};
use crate::time::{Timestamp, Turn};
use crate::wire::formats::Formats;
use crate::wire::frame::{ASK_AHEAD_MS, Ask, Body, Want};

/// The size of frames with members: a component never gives back the memory for encoding or decoding one.
const MEMBERS_BYTES: usize = 16 * 1024;
/// After this time a replica has heard of the awake members, even if their list was lost.
const MEMBERS_HEARD_MS: u64 = 60_000;
const MAX_LIST_REQUESTS: u8 = 3;

impl Replica {
    pub(super) fn note_clock(&mut self, name: &str, ahead_ms: i64, now: Timestamp) {
        let Self { clocks, members, .. } = self;
        // One whose clock is far behind is no member: its lease seems to be over.
        clocks.retain(now, |name| members.get(name).is_none_or(|member| !member.left));
        clocks.note(name, ahead_ms, now);
    }

    /// How far this replica's clock is ahead of that of most, or 0 within the allowed skew. Only
    /// the offsets of the peers that `is_trusted` accepts count. With one clock against one,
    /// either may be right, and expiring late does less harm.
    pub(super) fn clock_ahead_ms(&self, now: Timestamp, is_trusted: impl Fn(&str) -> bool) -> u64 {
        let off = self.clocks.off_by_more_than(self.config.skew_ms);
        let mut off: Vec<(&str, i64)> = off.filter(|(name, _)| is_trusted(name)).collect();
        if off.is_empty() {
            return 0;
        }
        off.sort_unstable_by_key(|(_, ahead_ms)| *ahead_ms);
        let is_off = |name: &str| off.iter().any(|(known, _)| *known == name);
        // Measured clocks count too, or a replica that is cut off would believe a single bad
        // sample.
        let awake = self.members.awake_peers(&self.name, now).filter(|(name, _)| !is_off(name)).count();
        let agree = 1 + awake.max(self.clocks.len() - off.len());
        let behind = off.iter().take_while(|(_, ahead_ms)| *ahead_ms < 0).count();
        let middle = (off.len() + agree - 1) / 2;
        if middle < behind { off[middle].1.unsigned_abs() } else { 0 }
    }

    pub(super) fn record(&self) -> Record {
        Record {
            name: self.name.clone(),
            incarnation: self.incarnation,
            left: self.has_left,
            awake_until: self.awake_until,
            host: Formats::OWN.told_with(&self.config.host, self.folding.is_held).into(),
            region: (*self.config.region).into(),
            zone: (*self.config.zone).into(),
        }
    }

    /// Whether this replica may not know all members, since no peer has listed them yet.
    pub(super) fn lacks_member_list(&self, now: Timestamp) -> bool {
        let has_founded = self.config.bootstrap_ms == 0 || self.repair.found_nobody() || self.members.len() <= 1;
        let has_heard_all = now.since_ms(Timestamp(self.incarnation)) > MEMBERS_HEARD_MS;
        !(self.members.has_list || has_founded || has_heard_all)
    }

    /// Asks a peer for its list of members if that is missing. The list precedes only the response
    /// to a full fetch, which a replica with stored state does not need, and it can be lost.
    pub(super) fn request_member_list(&mut self, peer: &str, turn: &Turn<'_>) {
        if !self.lacks_member_list(turn.now) || self.members.list_requests >= MAX_LIST_REQUESTS {
            return;
        }
        self.members.list_requests += 1;
        let want = Want::All { ranges: Ranges::default(), members: true };
        let until_ms = turn.now.plus_ms(ASK_AHEAD_MS).0;
        let ask = Ask { session: 0, budget_bytes: self.config.repair_bytes, until_ms, want };
        self.send(Route::One(peer.to_owned()), Body::Ask(ask), Some(ANSWER_MS), turn);
    }

    /// `from`: the sender of the list.
    pub(super) fn take_members(&mut self, members: &Roster, from: Option<&str>, turn: &Turn<'_>) {
        // The own record is known best here.
        for (name, member) in members.iter() {
            if *name != self.name && self.members.observe_told(name, member, turn.now) {
                self.pass_on_member(name, from, turn);
            }
        }
    }

    pub(super) fn send_members(&mut self, to: &str, news: &News, turn: &Turn<'_>) {
        let bodies = match news {
            News::Of(names) => {
                let known = names.iter().filter_map(|name| Some((&**name, self.members.get(name)?)));
                self.encode_members(known, turn)
            }
            News::OfAll => self.encode_members(self.members.current(turn.now), turn),
        };
        for body in bodies {
            self.send_encoded(Route::One(to.to_owned()), body, Some(60_000));
        }
    }

    /// Encoded one by one, since there may be very many.
    fn encode_members<'a>(
        &self,
        members: impl Iterator<Item = (&'a str, Member<'a>)>,
        turn: &Turn<'_>,
    ) -> Vec<Vec<u8>> {
        let own_complete = self.repair.is_complete();
        let mut rest = members.map(|(name, member)| {
            let complete = if *name == self.name { own_complete } else { member.complete };
            (name, Member { complete, ..member })
        });
        let fill_bytes = MEMBERS_BYTES.min(self.config.frame_bytes as usize);
        let bodies = std::iter::from_fn(|| {
            let members = Roster::fill(&mut rest, fill_bytes);
            (!members.is_empty()).then(|| self.encode(Body::Members(members), turn))
        });
        bodies.collect()
    }

    /// Forwards a new record in the overlay.
    pub(super) fn pass_on_member(&mut self, name: &str, from: Option<&str>, turn: &Turn<'_>) {
        if let Some(overlay) = &mut self.overlay {
            overlay.tell(name, from, turn.now);
        }
    }

    /// The inbox of a member is gone. Own writes that were sent to it alone are sent to the inbox of this replica
    /// instead, so that the broker keeps them.
    pub(super) fn lose(&mut self, name: &str, turn: &Turn<'_>) {
        if name == self.name {
            return;
        }
        self.members.forget(name);
        self.repair.lose_peer(name, turn.now);
        // Other neighbours have received the same writes, or will request them. A frame has the number of its link, so
        // it is of no use to them. One may be left of an overlay that this replica has left.
        self.outbox.redirect(name, &self.name, turn.now);
        if let Some(overlay) = &mut self.overlay {
            overlay.lose(name);
        }
    }
}
