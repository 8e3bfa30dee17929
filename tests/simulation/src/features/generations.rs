//! Models what a request does to the generations of an item: rules 1, 2, 3 and 5 of the "TTLs"
//! section of `docs/internals/storage.md`. `expiry` derives from that when each value expires.
//!
//! Parameters such as `ttl` and `write` are indexes into the item's events. A TTL is identified by
//! the event that set it, and a generation by the event that started it. In a set of TTLs, a write
//! that sets none stands for being free, and so has the deadline `NEVER`.

use dayfly_core::cell::DataType;

use super::expiry::Fates;
use super::item::{ItemChecker, ItemEvent, NEVER, WriteStates};
use super::key::is_counter;
use super::knowledge::{EventBounds, EventSet};

/// Where an event stands among the generations, as far as the model knows what its replica showed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Placement {
    /// The values that its replica showed.
    pub shown: EventBounds,
    /// The TTLs of which its own deadline may be a copy (rule 2).
    pub own: EventSet,
    /// The generations that it may be in (rule 1).
    pub generations: EventSet,
    /// The earliest event that is certainly in the same generation.
    pub root: usize,
    /// The values that its cover lists, if it sets a TTL (rule 3).
    pub listed_values: EventBounds,
    /// The generations that its TTL applies to. Those in `must` are given by their `root`.
    pub listed_generations: EventBounds,
}

impl ItemChecker<'_> {
    pub fn placement(&self, event: usize) -> &Placement {
        &self.event(event).placement
    }

    /// Returns the generations that any of `events` may be in.
    pub fn generations_of(&self, events: EventSet) -> EventSet {
        events.flat_map(|event| self.placement(event).generations)
    }

    /// Places `event`, which is about to be added to the history, from its replica's viewpoint.
    pub fn place(&self, event: &ItemEvent, states: &WriteStates) -> Placement {
        let (index, leaf) = (self.item.events.len(), self.item.address.leaf);
        if event.value.is_none() && event.deadline.is_none() {
            return Placement { root: index, ..Placement::default() };
        }
        // An `ivar` accepts a write only while it shows no value.
        let states = if leaf == DataType::IVar { &WriteStates::default() } else { states };
        let (this, fates, shown) = (EventSet::of(index), self.fates(), self.shown(states));
        let current = match event.value {
            Some(amount) if leaf == DataType::BCounter && amount < 0 => self.longest_ttls(&fates, shown),
            _ => self.current_ttls(&fates, shown),
        };
        let continued = current & self.item.ttls;
        let has_value = states.required.any(|write| !self.with_successors(write).intersects(states.at_risk));
        let may_start = current != continued || !has_value;
        let running = continued.filter(|ttl| self.item.deadline(ttl) != NEVER);
        let own = match event.deadline {
            Some(_) if !event.is_if_none => this,
            Some(_) => running | this.filter(|_| may_start || running != continued),
            None => continued | this.filter(|_| may_start),
        };
        // A write without a TTL to an expired item starts a generation that never ends.
        let records_start = event.deadline.is_some() || self.item.ttls.intersects(self.known.may);
        // A new TTL also starts one if the current generation lists an expired value (rule 3).
        let may_restart = event.deadline.is_some() && states.may_be_expired.intersects(self.item.writes);
        let started = (self.same_starts(event) | this).filter(|_| (may_start && records_start) || may_restart);
        let roots = continued.flat_map(|ttl| EventSet::of(self.placement(ttl).root));
        let may_leave = may_start || (may_restart && self.values_in(continued).intersects(states.may_be_expired));
        let root = roots.only().filter(|_| !may_leave).unwrap_or(index);
        let generations = self.generations_of(if event.deadline.is_some() { continued } else { current }) | started;
        let mut placement = Placement { shown, own, generations, root, ..Placement::default() };
        if event.deadline.is_some() && own.has(index) {
            self.add_cover(event, &fates, &mut placement);
        }
        placement
    }

    /// Returns the values that the covers in the generations of `ttls` may list.
    fn values_in(&self, ttls: EventSet) -> EventSet {
        let generations = self.generations_of(ttls);
        let members = self.known.may.filter(|it| self.placement(it).generations.intersects(generations));
        members.flat_map(|it| self.placement(it).listed_values.may)
    }

    /// Returns the generations that may record the same start as one that `event` starts (rule 1).
    fn same_starts(&self, event: &ItemEvent) -> EventSet {
        let starts = self.generations_of(self.item.all());
        starts.filter(|start| event.at <= self.latest_time(start))
    }

    /// Lists the values and generations that the replica shows after `event`. With `ttl_if_none`,
    /// those are only the values without a TTL (rule 3).
    fn add_cover(&self, event: &ItemEvent, fates: &Fates, placement: &mut Placement) {
        let is_listed = |ttl| !event.is_if_none || self.item.deadline(ttl) == NEVER;
        let may = placement.shown.may.filter(|write| fates.ttls(write).any(is_listed));
        let must = (event.unexpired.must & may).filter(|write| fates.ttls(write).all(is_listed));
        let kept = (must & placement.shown.must).filter(|_| event.value.is_none() || !self.overwrites());
        let roots = kept.flat_map(|write| EventSet::of(self.placement(write).root));
        placement.listed_values = EventBounds { must, may };
        placement.listed_generations = EventBounds {
            must: roots | EventSet::of(placement.root),
            may: self.generations_of(may | self.running_ttls(fates, may)) | placement.generations,
        };
    }

    /// Returns the values that the replica stores and that have not expired.
    pub fn shown(&self, states: &WriteStates) -> EventBounds {
        let writes = self.writes();
        let is_stored = |write| {
            self.attempts(write).len() == 1 && !writes.any(|other| other != write && self.may_erase(other, write))
        };
        // The total of a retried increment stays in a counter after its amount was cancelled.
        let cancelled = writes.filter(|it| is_counter(self.item.address.leaf) && self.attempts(it).len() > 1);
        EventBounds { must: states.required.filter(is_stored), may: states.possible | cancelled }
    }

    /// Returns the TTLs that the current value may have, which reads report and writes continue:
    /// that of the winner, else of a free value, else of the newest generation (rule 5).
    pub fn current_ttls(&self, fates: &Fates, shown: EventBounds) -> EventSet {
        self.ttls_of_first(fates, shown, |one, other| {
            let is_preferred = |ttl| !self.item.ttls.has(ttl) || fates.ttls(other).all(|it| self.is_newer(ttl, it));
            let has_deadline = fates.ttls(other).all(|ttl| self.item.deadline(ttl) != NEVER);
            self.must_win(one, other)
                || (!self.may_win(other, one) && has_deadline && fates.ttls(one).all(is_preferred))
        })
    }

    /// Returns the TTLs that may end last, in whose generation a `bcounter` spends (rule 5).
    fn longest_ttls(&self, fates: &Fates, shown: EventBounds) -> EventSet {
        let outlasts = |ttl, other| fates.ttls(other).all(|it| self.item.deadline(it) < self.item.deadline(ttl));
        self.ttls_of_first(fates, shown, |one, other| fates.ttls(one).all(|ttl| outlasts(ttl, other)))
    }

    /// Returns the unexpired TTLs of those shown values that no other is certainly `ahead` of.
    fn ttls_of_first(&self, fates: &Fates, shown: EventBounds, ahead: impl Fn(usize, usize) -> bool) -> EventSet {
        let first = shown.may.filter(|write| !shown.must.any(|other| other != write && ahead(other, write)));
        self.running_ttls(fates, first)
    }

    fn running_ttls(&self, fates: &Fates, writes: EventSet) -> EventSet {
        writes.flat_map(|write| fates.ttls(write)).filter(|ttl| self.clock < self.item.deadline(ttl))
    }

    /// Returns whether the generation of `ttl` certainly started after that of `other`.
    fn is_newer(&self, ttl: usize, other: usize) -> bool {
        let [starts, other_starts] = [ttl, other].map(|it| self.placement(it).generations);
        starts.all(|start| other_starts.all(|it| self.latest_time(it) < self.event(start).at))
    }

    /// Returns whether the type picks a winner, and certainly prefers `write` to `other`.
    pub fn must_win(&self, write: usize, other: usize) -> bool {
        use DataType::{DwFlag, EwFlag, IVar, LwwRegister, RwSet, TwoPSet};
        match self.item.address.leaf {
            LwwRegister => self.precedes(other, write),
            IVar => self.precedes(write, other),
            EwFlag => self.value(write) > self.value(other),
            DwFlag | RwSet | TwoPSet => self.value(write) < self.value(other),
            _ => false,
        }
    }

    /// Returns whether the type picks a winner, and may prefer `write` to `other`.
    pub fn may_win(&self, write: usize, other: usize) -> bool {
        let is_by_time = matches!(self.item.address.leaf, DataType::LwwRegister | DataType::IVar);
        if is_by_time { !self.must_win(other, write) } else { self.must_win(write, other) }
    }
}
