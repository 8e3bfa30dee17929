//! A leaderboard: numeric items in order, which finds the first ones or a position without a scan.

use std::cmp::Ordering;
use std::rc::Rc;

use super::item_indexes::ItemIndex;
use crate::structures::blocks::{BlockPosition, Blocks};
use crate::values::cell::DataType;
use crate::values::number;

/// The direction of a ranking. Ties, including `5` and `5.0`, are ordered by name in both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RankOrder {
    /// Lowest value first.
    Ascending,
    /// Highest value first.
    #[default]
    Descending,
}

/// A field or key whose value is a number.
#[derive(Clone, Debug, PartialEq)]
pub struct Scored {
    /// The name of the field or key.
    pub name: Rc<str>,
    /// The type of the value.
    pub data_type: DataType,
    /// The value, as a JSON number.
    pub score: Box<str>,
    /// The nearest float, which orders most scores without parsing them again.
    rounded: f64,
}

impl Scored {
    /// `score` must be a JSON number.
    pub fn new(name: &Rc<str>, data_type: DataType, score: String) -> Self {
        let rounded = score.parse().unwrap_or_default();
        Self { name: Rc::clone(name), data_type, score: score.into(), rounded }
    }

    fn compare_scores(&self, other: &Self) -> Ordering {
        let exactly = || match self.score == other.score {
            true => Ordering::Equal,
            false => number::compare_values(&self.score, &other.score),
        };
        self.rounded.partial_cmp(&other.rounded).unwrap_or(Ordering::Equal).then_with(exactly)
    }

    fn compare(&self, other: &Self) -> Ordering {
        self.compare_scores(other).then_with(|| (&self.name, self.data_type).cmp(&(&other.name, other.data_type)))
    }
}

/// The position of one name in a ranking.
#[derive(Debug, PartialEq, Eq)]
pub struct Standing {
    /// The rank, counted from 1, and the score. `None` if the name has no numeric value.
    pub place: Option<(usize, Box<str>)>,
    /// The number of ranked items.
    pub total: usize,
}

/// Numeric items, with two sorted indexes of their slots.
pub struct Ranking {
    /// A slot in `free` holds a removed item.
    slots: Vec<Scored>,
    free: Vec<u32>,
    by_name: Blocks<u32>,
    /// Lowest score first, and then by name.
    by_score: Blocks<u32>,
}

impl Ranking {
    /// Returns the first `count` items.
    pub fn top(&self, count: usize, order: RankOrder) -> Vec<Scored> {
        let mut top = Vec::new();
        let mut end = self.by_score.end();
        while top.len() < count {
            let Some(last) = self.by_score.range(self.by_score.start(), end).next_back() else { break };
            let start = match order {
                RankOrder::Ascending => self.by_score.start(),
                RankOrder::Descending => self.start_of_ties(self.item(last)),
            };
            let slots = self.by_score.range(start, end).take(count - top.len());
            top.extend(slots.map(|slot| self.item(slot).clone()));
            end = start;
        }
        top
    }

    /// Returns the position of `name`. If it has values of several types, the best one counts.
    pub fn standing(&self, name: &str, order: RankOrder) -> Standing {
        let places = self.slots_of(name).map(|slot| (self.count_ahead(self.item(slot), order) + 1, slot));
        let place = places.min().map(|(rank, slot)| (rank, self.item(slot).score.clone()));
        Standing { place, total: self.len() }
    }

    fn count_ahead(&self, item: &Scored, order: RankOrder) -> usize {
        let position = self.by_score.count_before(self.position_of(item));
        if order == RankOrder::Ascending {
            return position;
        }
        let end_of_ties = self.first_not(|other| other.compare_scores(item).is_le());
        let higher = self.len() - self.by_score.count_before(end_of_ties);
        higher + position - self.by_score.count_before(self.start_of_ties(item))
    }

    fn item(&self, slot: u32) -> &Scored {
        &self.slots[slot as usize]
    }

    fn position_of(&self, item: &Scored) -> BlockPosition {
        self.first_not(|other| other.compare(item).is_lt())
    }

    fn start_of_ties(&self, item: &Scored) -> BlockPosition {
        self.first_not(|other| other.compare_scores(item).is_lt())
    }

    /// Returns the first position in `by_score` of an item that is not before some point.
    fn first_not(&self, is_before: impl Fn(&Scored) -> bool) -> BlockPosition {
        self.by_score.partition_point(|slot| is_before(self.item(*slot)))
    }

    fn start_of_name(&self, name: &str) -> BlockPosition {
        self.by_name.partition_point(|slot| *self.item(*slot).name < *name)
    }

    fn slots_of<'r>(&'r self, name: &'r str) -> impl Iterator<Item = u32> + 'r {
        let from_name = self.by_name.range(self.start_of_name(name), self.by_name.end());
        from_name.take_while(move |slot| *self.item(*slot).name == *name)
    }

    fn insert(&mut self, item: Scored) {
        let (by_name, by_score) = (self.start_of_name(&item.name), self.position_of(&item));
        let slot = self.free.pop().unwrap_or(self.slots.len() as u32);
        match self.slots.get_mut(slot as usize) {
            Some(removed) => *removed = item,
            None => self.slots.push(item),
        }
        self.by_name.insert_at(by_name, slot);
        self.by_score.insert_at(by_score, slot);
    }
}

impl ItemIndex for Ranking {
    type Item = Scored;

    fn len(&self) -> usize {
        self.by_score.len()
    }

    fn replace(&mut self, name: &Rc<str>, items: impl Iterator<Item = Scored>) {
        for _ in 0..self.slots_of(name).count() {
            let slot = self.by_name.remove_at(self.start_of_name(name));
            self.by_score.remove_at(self.position_of(self.item(slot)));
            self.free.push(slot);
        }
        items.for_each(|item| self.insert(item));
    }
}

impl FromIterator<Scored> for Ranking {
    /// The items must be in order of their names and types, as in the store.
    fn from_iter<T: IntoIterator<Item = Scored>>(items: T) -> Self {
        let slots: Vec<Scored> = items.into_iter().collect();
        let all = 0..slots.len() as u32;
        let mut by_score: Vec<u32> = all.clone().collect();
        by_score.sort_unstable_by(|one, other| {
            slots[*one as usize].compare_scores(&slots[*other as usize]).then(one.cmp(other))
        });
        Self { by_name: all.collect(), by_score: by_score.into_iter().collect(), free: Vec::new(), slots }
    }
}
