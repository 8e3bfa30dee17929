//! Finds the generation of one value, and the TTL that applies to it.

use super::Ttls;
use super::entries::{CoverEntry, Deadline, Reach};
use crate::ids::dot::Dot;
use crate::time::Timestamp;
use crate::values::payload::listed::Listed;

/// One value of an item. In a whole key, the consecutive values of a writer that expire together.
#[derive(Clone, Copy, Debug)]
pub struct TimedValue {
    /// The dot of the newest value.
    pub dot: Dot,
    /// The generation of the counter cell that holds it, or 0.
    pub cell_generation: u64,
    /// The deadline that its writer gave it.
    pub own: Option<Deadline>,
    /// The TTL that applies, with the span of its generation.
    pub ttl: Option<Deadline>,
    /// When it expires.
    pub ends_at: Option<Timestamp>,
    /// Whether reads show it.
    pub is_visible: bool,
    /// Whether only a capture has added it to its generation, and no request.
    pub is_captured: bool,
    /// The start of the generation that it was written in or added to.
    pub(super) home: Option<Timestamp>,
    /// In a type that picks a winner, the value with the highest rank wins.
    pub(super) rank: u64,
}

/// A generation that contains a value.
#[derive(Clone, Copy)]
struct Membership {
    generation: Deadline,
    is_captured: bool,
}

impl Membership {
    /// A replica may capture a value whose cover has not arrived, so a request takes precedence.
    fn rank(&self) -> impl Ord + use<> {
        (!self.is_captured, self.generation.rank())
    }
}

impl TimedValue {
    /// Returns whether no TTL applies to the value, nor the removal of one.
    pub fn is_free(&self) -> bool {
        self.ttl.is_none() && self.ends_at.is_none()
    }

    /// Returns the start of the generation whose counter cell holds the value.
    pub(super) fn cell_start(&self) -> Option<Timestamp> {
        (self.cell_generation > 0).then_some(Timestamp(self.cell_generation))
    }
}

impl Ttls {
    /// Evaluates the value `dot`, which need not be live.
    pub fn value(&self, dot: Dot, cell_generation: u64, now: Timestamp) -> TimedValue {
        // The totals from before a counter's first TTL are listed by a cover, and have no deadline.
        let is_unbound = self.leaf.is_counter() && !self.is_key && cell_generation == 0;
        let own = self.own_deadline(dot).filter(|own| !is_unbound || own.reach == Reach::AllEarlier);
        let mut value = TimedValue {
            dot,
            cell_generation,
            own,
            ttl: None,
            ends_at: None,
            is_visible: true,
            is_captured: false,
            home: None,
            rank: 0,
        };
        let written_in = match value.cell_start().or(own.map(|own| own.span.born)) {
            Some(start) => self.generation(start),
            None => self.whole_counter_ttl(dot),
        };
        let membership = self.home_of(&value, written_in);
        let home = membership.map(|membership| membership.generation);
        value.home = home.map(|home| home.span.born);
        value.is_captured = membership.is_some_and(|membership| membership.is_captured);

        let last_write = home.or(written_in).map(|generation| generation.span.written);
        let ttls = self.adopting_generations(&value, last_write).chain(home);
        value.ttl = ttls.max_by_key(Deadline::rank).or_else(|| self.extension_of_fallback(&value));
        value.ends_at = match value.ttl {
            Some(ttl) => (!ttl.expiry.is_lifted).then_some(ttl.expiry.at),
            None => self.fallback(&value),
        };
        value.is_visible = value.ends_at.is_none_or(|at| now < at);
        value
    }

    /// Returns the generation of a value, among the one that it was written in and those whose
    /// covers list it. A later generation does not take over a value that had expired before it
    /// began.
    fn home_of(&self, value: &TimedValue, written_in: Option<Deadline>) -> Option<Membership> {
        let mut memberships = Vec::new();
        for CoverEntry { cover, .. } in self.covers_of(value.dot).filter(|entry| !entry.cover.is_fallback()) {
            // A capture does not count if the deadline had passed when it or the value was written.
            let written = self.write_time(value).map_or(cover.time, |time| time.max(cover.time));
            let generation = self.generation(cover.time).filter(|ttl| !cover.is_weak || ttl.outlasts(written));
            memberships.extend(generation.map(|generation| Membership { generation, is_captured: cover.is_weak }));
        }
        let written_in = written_in.map(|generation| Membership { generation, is_captured: false });
        if memberships.is_empty() {
            // This is the common case, and needs no allocation.
            return written_in.filter(|it| !it.generation.expiry.is_unbounded());
        }
        memberships.extend(written_in);
        memberships.retain(|it| !it.generation.expiry.is_unbounded());
        memberships.sort_by_key(|it| (it.generation.span.born, it.is_captured));
        memberships.into_iter().reduce(|home, next| {
            let was_running = home.generation.outlasts(next.generation.span.born);
            if was_running && next.rank() > home.rank() { next } else { home }
        })
    }

    /// Returns when a value was written, unless its own deadline may be that of a later value.
    fn write_time(&self, value: &TimedValue) -> Option<Timestamp> {
        let is_replaced_by_next_write = !self.is_key && !self.leaf.is_counter();
        let own = value.own.filter(|own| is_replaced_by_next_write || own.dot.seq.0 == value.dot.seq.0 + 1);
        value.cell_start().or(own.map(|own| own.span.written))
    }

    /// Iterates over the other generations whose TTL was set on the whole generation of `value`
    /// (rule 3), unless it had passed at that generation's last write (rule 4).
    fn adopting_generations(
        &self,
        value: &TimedValue,
        last_write: Option<Timestamp>,
    ) -> impl Iterator<Item = Deadline> {
        let covers = self.covers_of_generation(value).filter(|entry| !entry.cover.is_fallback());
        let generations = covers.filter_map(|entry| self.generation(entry.cover.time));
        generations.filter(move |ttl| !ttl.expiry.is_unbounded() && last_write.is_none_or(|at| ttl.outlasts(at)))
    }

    /// Iterates over the covers that list the generation or the counter cell of a value.
    pub(super) fn covers_of_generation<'t>(
        &'t self,
        value: &TimedValue,
    ) -> impl Iterator<Item = &'t CoverEntry> + use<'t> {
        let starts = value.home.into_iter().chain(value.cell_start());
        starts.flat_map(|start| self.covers_listing(Listed::Generation(start)))
    }
}
