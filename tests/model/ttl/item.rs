//! An item's entries, and which of its values are visible: rules 1 to 4.
//!
//! A dot is an index into the list of all entries, so it also serves as a timestamp.

use std::cmp::Reverse;

use super::bits::Bits;

pub type Dot = usize;
pub type Time = u8;
/// The deadline that removes a TTL.
pub const NEVER: Time = Time::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemType {
    Register,
    Counter,
}

/// A departure from the rules, which the properties must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedFault {
    ReusesNames,
    KeepsValuesWithoutDeadline,
    AppliesDeadlinesBeforeWrites,
    RevealsLosers,
    KeepsBothAttempts,
    NeverCaptures,
    CapturesWithoutFounders,
    /// The removal of an earlier attempt's value also removes that of the retry.
    RemovesBothAttempts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Generation {
    pub name: Dot,
    pub founders: Bits,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rank {
    /// The stamp of this TTL or, with `ttl_if_none`, of the removal that it replaces.
    pub stamp: Option<Dot>,
    /// The stamp of a `ttl_if_none`, of which the first wins.
    pub if_none: Option<Reverse<Dot>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Deadline {
    pub generation: Generation,
    pub at: Time,
    pub rank: Rank,
    /// The time of the request that wrote this entry.
    pub written: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Cover {
    pub generation: Generation,
    pub values: Bits,
    /// Set if a replica made the cover, and not a request.
    pub captured_at: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    Value {
        generation: Option<Generation>,
        /// The time of the write if it recorded that, and otherwise 0.
        not_before: Time,
    },
    Deadline(Deadline),
    Cover(Cover),
    /// The idempotency record of a retry. With the earlier attempt's record, it names these values.
    Retry {
        earlier_values: Bits,
        own_values: Bits,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Deleted,
    Stays,
    Follows(Deadline),
}

/// What one replica has of the item, at a time on its clock.
#[derive(Clone, Copy)]
pub struct Item<'e> {
    pub item_type: ItemType,
    pub fault: Option<PlantedFault>,
    pub entries: &'e [Entry],
    pub seen: Bits,
    pub live: Bits,
    pub now: Time,
}

impl Item<'_> {
    pub fn has_fault(&self, fault: PlantedFault) -> bool {
        self.fault == Some(fault)
    }

    pub fn deadlines(&self) -> impl Iterator<Item = (Dot, Deadline)> {
        self.live
            .iter()
            .filter_map(|dot| if let Entry::Deadline(it) = self.entries[dot] { Some((dot, it)) } else { None })
    }

    pub fn covers(&self) -> impl Iterator<Item = (Dot, Cover)> {
        self.live.iter().filter_map(|dot| if let Entry::Cover(it) = self.entries[dot] { Some((dot, it)) } else { None })
    }

    /// Returns the values that have not been removed, or replaced by a retry.
    pub fn values(&self) -> Bits {
        let mut values = self.live.filter(|dot| matches!(self.entries[dot], Entry::Value { .. }));
        for dot in self.live.iter().filter(|_| !self.has_fault(PlantedFault::KeepsBothAttempts)) {
            let Entry::Retry { earlier_values, own_values } = self.entries[dot] else { continue };
            values = values - earlier_values;
            let was_removed = !(earlier_values & (self.seen - self.live)).is_empty();
            if was_removed && self.has_fault(PlantedFault::RemovesBothAttempts) {
                values = values - own_values;
            }
        }
        values
    }

    /// Returns the deadline that applies to a generation.
    pub fn deadline_of(&self, generation: Generation) -> Option<Deadline> {
        let own = || self.deadlines().map(|(_, it)| it).filter(|it| it.generation == generation);
        let latest = own().map(|it| it.written).max()?;
        let applies = |it: &Deadline| it.at > latest || self.has_fault(PlantedFault::AppliesDeadlinesBeforeWrites);
        own().filter(applies).max_by_key(|it| it.rank)
    }

    /// Iterates over the generations that a request has put `value` in.
    pub fn requested_generations(&self, value: Dot) -> impl Iterator<Item = Generation> {
        let Entry::Value { generation, .. } = self.entries[value] else { panic!("{value} is not a value") };
        let covers = self.covers().filter(move |(_, it)| it.values.has(value) && it.captured_at.is_none());
        covers.map(|(_, it)| it.generation).chain(generation)
    }

    /// Returns the deadline that a cover by a replica applies.
    pub fn captured_deadline(&self, Cover { generation, captured_at, .. }: Cover) -> Option<Deadline> {
        let has_founder = !(generation.founders & self.values()).is_empty();
        let deadline = self.deadline_of(generation)?;
        (deadline.at > captured_at? && (has_founder || self.has_fault(PlantedFault::CapturesWithoutFounders)))
            .then_some(deadline)
    }

    pub fn fate(&self, value: Dot) -> Fate {
        let requested = self.requested_generations(value).filter_map(|it| self.deadline_of(it));
        let covers = self.covers().filter(|(_, it)| it.values.has(value));
        let captured = covers.filter_map(|(_, it)| self.captured_deadline(it));
        match requested.chain(captured).max_by_key(|it| it.rank) {
            Some(deadline) => Fate::Follows(deadline),
            None if self.requested_generations(value).next().is_none() => Fate::Stays,
            None if self.has_fault(PlantedFault::KeepsValuesWithoutDeadline) => Fate::Stays,
            None => Fate::Deleted,
        }
    }

    pub fn timeline(&self) -> Timeline {
        let mut ends = Vec::new();
        for value in self.values().iter() {
            match self.fate(value) {
                Fate::Deleted => {}
                Fate::Stays => ends.push((value, NEVER)),
                Fate::Follows(deadline) => ends.push((value, deadline.at)),
            }
        }
        let is_register = self.item_type == ItemType::Register;
        if is_register && !self.has_fault(PlantedFault::RevealsLosers) {
            ends.drain(..ends.len().saturating_sub(1));
        }
        Timeline { ends, is_register }
    }

    pub fn visible(&self) -> Bits {
        self.timeline().at(self.now)
    }
}

/// The values that can be visible, each with its deadline.
pub struct Timeline {
    ends: Vec<(Dot, Time)>,
    is_register: bool,
}

impl Timeline {
    pub fn at(&self, time: Time) -> Bits {
        let mut unexpired = self.ends.iter().filter(|(_, end)| time < *end).map(|(value, _)| *value);
        if self.is_register { unexpired.next_back().into_iter().collect() } else { unexpired.collect() }
    }
}
