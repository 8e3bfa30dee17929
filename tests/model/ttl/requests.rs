//! What requests, captures and collections write: rules 5 to 10.

use std::cmp::Reverse;

use super::bits::Bits;
use super::item::{Cover, Deadline, Dot, Entry, Fate, Generation, Item, ItemType, NEVER, PlantedFault, Rank, Time};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ttl {
    In(Time),
    IfNone(Time),
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    Write(Option<Ttl>),
    Expire(Ttl),
    Delete,
}

impl Operation {
    pub fn ttl(self) -> Option<Ttl> {
        match self {
            Self::Write(ttl) => ttl,
            Self::Expire(ttl) => Some(ttl),
            Self::Delete => None,
        }
    }
}

/// The entries that one step adds and removes. A new value is the first entry.
#[derive(Default)]
pub struct Change {
    pub added: Vec<Entry>,
    pub removed: Bits,
    /// The deadline of the request's TTL, if that took effect.
    pub new_deadline: Option<Time>,
}

impl Item<'_> {
    pub fn apply(&self, operation: Operation) -> Change {
        let removed = self.removable();
        match operation {
            Operation::Delete => Change { removed, ..Change::default() },
            Operation::Expire(_) if self.visible().is_empty() => Change::default(),
            Operation::Expire(ttl) if self.takes_effect(ttl) => self.set_ttl(ttl, false, self.visible()),
            Operation::Expire(_) => Change::default(),
            Operation::Write(ttl) if self.item_type == ItemType::Counter => self.write(ttl, self.visible()),
            Operation::Write(ttl) => Change { removed, ..self.write(ttl, Bits::default()) },
        }
    }

    fn next_dot(&self) -> Dot {
        self.entries.len()
    }

    /// Iterates over the deadlines of these values.
    fn deadlines_of(&self, values: Bits) -> impl Iterator<Item = Deadline> {
        values.iter().filter_map(|value| if let Fate::Follows(it) = self.fate(value) { Some(it) } else { None })
    }

    /// Returns the deadline of the current generation.
    fn current(&self) -> Option<Deadline> {
        self.deadlines_of(self.visible()).min_by_key(|it| it.generation.name)
    }

    fn takes_effect(&self, ttl: Ttl) -> bool {
        !matches!(ttl, Ttl::IfNone(_)) || self.current().is_none_or(|it| it.at == NEVER)
    }

    /// `kept` are the visible values that the write does not overwrite.
    fn write(&self, ttl: Option<Ttl>, kept: Bits) -> Change {
        if let Some(ttl) = ttl.filter(|it| self.takes_effect(*it)) {
            return self.set_ttl(ttl, true, kept);
        }
        let has_expired = self.deadlines().any(|(_, it)| it.at <= self.now);
        let (current, mut change) = (self.current(), Change::default());
        let not_before = if has_expired && current.is_none() { self.now } else { 0 };
        change.added.push(Entry::Value { generation: current.map(|it| it.generation), not_before });
        current.into_iter().for_each(|deadline| self.replace_deadlines(&mut change, deadline));
        change
    }

    fn set_ttl(&self, ttl: Ttl, has_value: bool, kept: Bits) -> Change {
        let uncovered = kept.filter(|value| !self.is_in_its_generation_by_request(value));
        let founders = uncovered | Bits::from_iter(has_value.then_some(self.next_dot()));
        let generation = self.current().map_or_else(|| self.new_generation(founders), |it| it.generation);
        let at = match ttl {
            Ttl::In(time) | Ttl::IfNone(time) => self.now + time,
            Ttl::Never => NEVER,
        };
        let mut change = Change { new_deadline: Some(at), ..Change::default() };
        change.added.extend(has_value.then_some(Entry::Value { generation: Some(generation), not_before: 0 }));
        if !uncovered.is_empty() {
            change.added.push(Entry::Cover(Cover { generation, values: uncovered, captured_at: None }));
        }
        let mut generations = Vec::from_iter(self.deadlines_of(kept).map(|it| it.generation).chain([generation]));
        generations.sort_by_key(|it| it.name);
        generations.dedup();
        for generation in generations {
            if let Some(rank) = self.rank_in(generation, ttl) {
                self.replace_deadlines(&mut change, Deadline { generation, at, rank, written: self.now });
            }
        }
        change
    }

    fn is_in_its_generation_by_request(&self, value: Dot) -> bool {
        let Fate::Follows(deadline) = self.fate(value) else { return false };
        self.requested_generations(value).any(|it| it == deadline.generation)
    }

    fn new_generation(&self, founders: Bits) -> Generation {
        match self.has_fault(PlantedFault::ReusesNames) {
            true => Generation { name: 0, founders: Bits::of(0) },
            false => Generation { name: self.next_dot(), founders },
        }
    }

    /// Returns the rank of a new TTL in `generation`, or `None` if it yields to the present one.
    fn rank_in(&self, generation: Generation, ttl: Ttl) -> Option<Rank> {
        let (stamp, former) = (self.next_dot(), self.deadline_of(generation).filter(|it| it.at > self.now));
        match ttl {
            Ttl::In(_) | Ttl::Never => Some(Rank { stamp: Some(stamp), if_none: None }),
            Ttl::IfNone(_) if former.is_some_and(|it| it.at != NEVER) => None,
            Ttl::IfNone(_) => Some(Rank { stamp: former.and_then(|it| it.rank.stamp), if_none: Some(Reverse(stamp)) }),
        }
    }

    fn replace_deadlines(&self, change: &mut Change, deadline: Deadline) {
        let replaced = self.deadlines().filter(|(_, it)| it.generation == deadline.generation);
        change.removed = change.removed | replaced.map(|(dot, _)| dot).collect();
        change.added.push(Entry::Deadline(Deadline { written: self.now, ..deadline }));
    }

    /// Returns the entries that a deletion or an overwrite removes.
    fn removable(&self) -> Bits {
        self.live.filter(|dot| match self.entries[dot] {
            Entry::Value { .. } | Entry::Deadline(_) => true,
            Entry::Cover(cover) => self.seen.contains(cover.values),
            Entry::Retry { .. } => false,
        })
    }

    pub fn capture(&self) -> Change {
        let free = self.visible().filter(|value| self.fate(value) == Fate::Stays);
        let free = free.iter().filter(|_| !self.has_fault(PlantedFault::NeverCaptures));
        Change {
            added: free.filter_map(|value| self.cover_for(value)).map(Entry::Cover).collect(),
            ..Change::default()
        }
    }

    fn cover_for(&self, value: Dot) -> Option<Cover> {
        let Entry::Value { not_before, .. } = self.entries[value] else { return None };
        let (values, captured_at) = (Bits::of(value), Some(self.now.max(not_before)));
        let mut covers = self.deadlines().map(|(_, it)| Cover { generation: it.generation, values, captured_at });
        covers.find(|cover| self.captured_deadline(*cover).is_some_and(|it| it.at != NEVER))
    }

    /// Removes what had expired by this item's time, which lies a grace period in the past.
    pub fn collect(&self) -> Change {
        let is_over = |generation| self.deadline_of(generation).is_some_and(|it| it.at <= self.now);
        let deadlines: Bits = self.deadlines().filter(|(_, it)| is_over(it.generation)).map(|(dot, _)| dot).collect();
        let values = match self.item_type {
            ItemType::Register if !self.visible().is_empty() => return Change::default(),
            _ if deadlines.is_empty() => return Change::default(),
            _ => self.values() - self.visible(),
        };
        Change { removed: deadlines | values, ..Change::default() }
    }
}
