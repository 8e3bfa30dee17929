//! Models when each value expires: rules 4, 6, 7 and 8 of the "TTLs" section of
//! `docs/internals/storage.md`. It builds on `generations`, and names events in the same way.
//!
//! The model starts with every TTL that may be in a value's generations, and strikes out those that
//! another has certainly overruled. The value may have expired once one of the rest has passed, and
//! must have once all have.

use dayfly_core::cell::DataType;

use super::item::{ItemChecker, NEVER};
use super::key::is_counter;
use super::knowledge::{EventBounds, EventSet};

/// How long after a deadline the replicas keep the expired entries.
pub const GRACE_MS: u64 = 15_000;

#[derive(Clone, Copy, Debug, Default)]
struct Fate {
    /// The TTLs that the value may follow.
    ttls: EventSet,
    /// Those, and the TTLs that were overruled so late that the value may have been collected.
    threats: EventSet,
}

/// The TTLs of an item's values at one replica, indexed by event.
pub struct Fates(Vec<Fate>);

impl Fates {
    /// Returns the TTLs that `write` may follow.
    pub fn ttls(&self, write: usize) -> EventSet {
        self.0[write].ttls
    }
}

impl ItemChecker<'_> {
    /// Returns the writes that must have expired, and those that may have.
    pub fn expired(&self) -> EventBounds {
        if !self.item.ttls.intersects(self.known.may) {
            return EventBounds::default();
        }
        let (fates, writes) = (self.fates(), self.writes());
        // A replica whose clock is ahead may already have expired the value and written again.
        let latest_clock = self.known.may.iter().map(|event| self.event(event).clock).fold(self.clock, u64::max);
        let passed = |write: usize| fates.0[write].threats.filter(|ttl| self.item.deadline(ttl) <= latest_clock);
        let may = writes.filter(|write| !passed(write).is_empty());
        let must = writes.filter(|write| fates.ttls(write).all(|ttl| self.item.deadline(ttl) <= self.clock));
        let may_lose = writes.filter(|write| may.any(|winner| self.may_end_with(write, winner, passed(winner))));
        // A winner that has itself lost may be collected before its own deadline.
        let must_lose =
            may_lose.filter(|write| (must - may_lose).any(|winner| self.must_end_with(write, winner, &fates)));
        let must = must | must_lose | self.agreed_expired();
        EventBounds { must, may: must | may | may_lose }
    }

    /// Returns the writes that all replicas have agreed to be expired, if this one is among them.
    pub fn agreed_expired(&self) -> EventSet {
        if self.known.must.contains(self.item.settled) { self.item.agreed_expired } else { EventSet::EMPTY }
    }

    pub fn fates(&self) -> Fates {
        let mut fates = vec![Fate::default(); self.item.events.len()];
        self.writes().iter().for_each(|write| fates[write] = self.fate(write));
        // An increment stays for as long as a running total that includes it. One with a TTL is
        // only in the totals of its generation, so it cannot become free.
        for write in self.writes().iter().filter(|_| is_counter(self.item.address.leaf)) {
            let has_ttl = self.has_own_deadline(write);
            let inherited = if has_ttl { self.item.ttls } else { self.known.may };
            for total in self.later_totals(write).filter(|it| !has_ttl || self.may_share(write, it)).iter() {
                let Fate { ttls, threats } = fates[total];
                fates[write].ttls |= ttls & inherited;
                fates[write].threats |= threats & inherited;
            }
        }
        Fates(fates)
    }

    /// Returns whether `write` was certainly made under a TTL (rule 2).
    fn has_own_deadline(&self, write: usize) -> bool {
        self.item.ttls.contains(self.placement(write).own)
    }

    fn later_totals(&self, write: usize) -> EventSet {
        let has_same_node = |other| self.event(other).node == self.event(write).node;
        self.writes().filter(|it| it > write && has_same_node(it) && self.event(it).unexpired.may.has(write))
    }

    fn may_share(&self, event: usize, other: usize) -> bool {
        self.placement(event).generations.intersects(self.placement(other).generations)
    }

    /// Returns the TTLs that may have been set last in the generations of `write` (rule 4).
    fn fate(&self, write: usize) -> Fate {
        let (event, own) = (self.event(write), self.placement(write).own);
        let generations = self.generations_over(write);
        let members = self.known.may.filter(|it| self.placement(it).generations.intersects(generations));
        // A free value records no time, so a replica with a slower clock can still capture it.
        let written_at = if self.has_own_deadline(write) { event.clock } else { event.at };
        let mut ttls = own | (members & self.ttls()).filter(|ttl| written_at < self.item.deadline(ttl));
        if self.has_own_deadline(write) {
            ttls = ttls - self.overruled(ttls, own, members);
        } else if self.ttls().any(|first| self.must_capture(first, write)) {
            ttls = ttls & self.item.ttls;
        }
        ttls = ttls.filter(|ttl| !self.is_void(ttl, members));
        let mut fate = Fate { ttls, threats: ttls };
        for later in (members & self.ttls() & self.known.must).iter() {
            let attempts = self.attempts(later);
            if attempts.all(|attempt| self.must_apply(attempt, write)) {
                let reached = fate.threats.filter(|ttl| attempts.all(|it| self.can_take_over(it, ttl)));
                let overruled = self.overruled(reached, attempts, members);
                let is_in_time = |ttl| attempts.all(|it| event.seen.must.has(it) || self.is_delivered_for(it, ttl));
                fate = Fate { ttls: fate.ttls - overruled, threats: fate.threats - overruled.filter(is_in_time) };
            }
        }
        fate
    }

    /// Returns the generations that `write` may have been written in, listed in or captured by.
    fn generations_over(&self, write: usize) -> EventSet {
        let mut generations = self.placement(write).generations;
        if !self.has_own_deadline(write) {
            generations |= self.generations_of(self.ttls()).filter(|first| self.may_capture(first, write));
        }
        loop {
            let covers = self.ttls().filter(|ttl| {
                let cover = self.placement(ttl);
                cover.listed_values.may.has(write) || cover.listed_generations.may.intersects(generations)
            });
            if generations.contains(self.generations_of(covers)) {
                return generations;
            }
            generations |= self.generations_of(covers);
        }
    }

    /// Returns whether `ttl` is certainly in a generation of `write`. A value needs a TTL that
    /// lists it, so nothing may remove that one. A cover omits its own generation, whose values can
    /// therefore outlast a deletion of the TTL (rule 7).
    fn must_apply(&self, ttl: usize, write: usize) -> bool {
        let cover = self.placement(ttl);
        let is_listed = |own| cover.listed_generations.must.has(self.placement(own).root);
        let is_continued = |next| self.placement(next).root == cover.root && self.attempts(next).len() == 1;
        self.known.must.has(ttl)
            && cover.own == EventSet::of(ttl)
            && !(self.may_share(ttl, write) && self.may_be_removed(ttl))
            && (cover.listed_values.must.has(write)
                || (self.placement(write).own.all(is_listed)
                    && self.unaware_successors(ttl, write).all(is_continued)
                    && self.with_replacements(EventSet::of(ttl)).all(|it| self.is_delivered_for(write, it))))
    }

    /// Returns whether `ttl` takes the values of `other`. One of another generation does not revive
    /// values that had expired when it was set (rule 4).
    fn can_take_over(&self, ttl: usize, other: usize) -> bool {
        self.placement(ttl).root == self.placement(other).root || self.latest_time(ttl) < self.item.deadline(other)
    }

    /// Returns the events that may have seen `event` but not `write`. They cannot know that `write`
    /// needs the entries of `event`, and may remove them (rule 7).
    fn unaware_successors(&self, event: usize, write: usize) -> EventSet {
        (self.known.may - EventSet::of(write)).filter(|next| {
            let seen = self.event(next).seen;
            seen.may.has(event) && !seen.must.has(write)
        })
    }

    /// Returns `ttls`, and the TTLs that may have taken their place.
    fn with_replacements(&self, ttls: EventSet) -> EventSet {
        ttls | self.ttls().filter(|next| self.event(next).seen.may.intersects(ttls))
    }

    /// Returns those of `ttls` that certainly lose, given that one of `winners` applies. A deadline
    /// does not count if it had passed at a write among the generations' `members`. Anything from
    /// that write's own TTL upwards may then apply (rule 4).
    fn overruled(&self, ttls: EventSet, winners: EventSet, members: EventSet) -> EventSet {
        let rivals = winners | (self.with_replacements(winners) & members);
        let earliest = rivals.iter().map(|ttl| self.item.deadline(ttl)).fold(NEVER, u64::min);
        let late = members.filter(|event| earliest <= self.latest_time(event));
        let winners = winners | (late.flat_map(|event| self.placement(event).own) & self.item.ttls);
        (ttls - winners).filter(|ttl| winners.all(|winner| self.outranks(winner, ttl)))
    }

    /// Returns whether the deadline of `ttl` had passed at a write among the `members` of its
    /// generation, which arrived before anything could be collected (rule 4).
    fn is_void(&self, ttl: usize, members: EventSet) -> bool {
        !self.item.removals.intersects(self.known.may)
            && (members & self.item.writes & self.known.must).any(|write| {
                let event = self.event(write);
                self.item.deadline(ttl) <= event.clock
                    && event.placement.root == self.placement(ttl).root
                    && !event.may_be_redundant
                    && self.attempts(write).len() == 1
                    && self.is_delivered_for(write, ttl)
            })
    }

    /// Returns whether `ttl` certainly counts as set after `other`. `ttl_if_none` loses to any
    /// other TTL, and the first of its kind wins, unless it follows the removal of a TTL.
    fn outranks(&self, ttl: usize, other: usize) -> bool {
        let yields = |it: usize| {
            let event = self.event(it);
            event.is_if_none && (event.seen.may & self.item.ttls).all(|seen| self.item.deadline(seen) != NEVER)
        };
        if !self.item.ttls.has(other) {
            true
        } else if self.event(ttl).is_if_none {
            yields(other) && self.precedes(ttl, other)
        } else {
            yields(other) || self.precedes(other, ttl)
        }
    }

    /// Returns whether `event` arrived before any replica could collect what expires with `ttl`.
    pub fn is_delivered_for(&self, event: usize, ttl: usize) -> bool {
        let delivered_at = self.event(event).delivered_at.min(self.clock);
        delivered_at + self.limits.skew_ms <= self.item.deadline(ttl).saturating_add(GRACE_MS)
    }

    /// Returns whether `write` may have raced with the generation that `first` started. It has not
    /// if `first` saw it, or if its replica knew that the generation's values were gone (rule 8).
    fn may_capture(&self, first: usize, write: usize) -> bool {
        let event = self.event(write);
        let members = self.known.may.filter(|it| it != write && self.placement(it).generations.has(first));
        let values = (members & self.item.writes) | members.flat_map(|it| self.placement(it).listed_values.may);
        let deleted = (self.item.removals & event.seen.must).flat_map(|removal| self.event(removal).unexpired.must);
        let is_running = values.intersects(event.placement.shown.may)
            || (!deleted.contains(values) && !event.seen.must.contains(members));
        is_running && !self.event(first).seen.must.has(write)
    }

    /// Returns whether a replica had `write` while the generation that `first` started was running,
    /// and nothing can have removed the entry of `first`, or the values that it was set on (rule
    /// 8).
    fn must_capture(&self, first: usize, write: usize) -> bool {
        let (start, both) = (self.placement(first), EventSet::of(first) | EventSet::of(write));
        let values = start.listed_values.must | (self.item.writes & EventSet::of(first));
        // If `first` had not seen a TTL that had passed, its values may have expired under that.
        let has_followed =
            |ttl| self.item.deadline(ttl) <= self.event(first).at && self.event(first).seen.must.has(ttl);
        let ttls = self.ttls().filter(|ttl| !has_followed(ttl));
        let is_running = |ttl| self.item.deadline(ttl) != NEVER && self.event(ttl).merged_with.has(write);
        start.generations == EventSet::of(first)
            && (self.item.settled & self.known.must).contains(both)
            && ttls.all(|ttl| is_running(ttl) && self.attempts(ttl).len() == 1)
            && !self.item.removals.intersects(self.known.may)
            && values.any(|it| !self.event(it).may_be_redundant && self.with_successors(it).len() == 1)
            && self.unaware_successors(first, write).is_empty()
    }

    /// Returns whether `write` may have lost to `winner`, and expired with one of `ttls` (rule 6).
    fn may_end_with(&self, write: usize, winner: usize, ttls: EventSet) -> bool {
        let is_lww = self.item.address.leaf == DataType::LwwRegister;
        write != winner
            && self.may_win(winner, write)
            && !self.event(write).unexpired.must.has(winner)
            && ttls.any(|ttl| is_lww || self.event(write).at < self.item.deadline(ttl))
    }

    /// Returns whether `write` has lost to the expired `winner` while that was stored (rule 6).
    fn must_end_with(&self, write: usize, winner: usize, fates: &Fates) -> bool {
        let is_lww = self.item.address.leaf == DataType::LwwRegister;
        // A free value records no time, so it may count as written after any deadline.
        let has_time = self.has_own_deadline(write);
        let is_early = |ttl| is_lww || (has_time && self.latest_time(write) < self.item.deadline(ttl));
        self.must_win(winner, write)
            && self.known.must.has(winner)
            && self.attempts(winner).len() == 1
            && !self.event(winner).may_be_redundant
            && !self.may_erase(write, winner)
            && self.unaware_successors(winner, write).is_empty()
            && fates.0[winner].threats.all(|ttl| is_early(ttl) && self.is_delivered_for(write, ttl))
    }

    pub fn writes(&self) -> EventSet {
        self.item.writes & self.known.may
    }

    /// Returns the events that may have set a TTL. One with `ttl_if_none` has not if it found one.
    fn ttls(&self) -> EventSet {
        (self.item.ttls & self.known.may).filter(|ttl| self.placement(ttl).own.has(ttl))
    }
}
