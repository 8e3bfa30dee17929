//! Leaderboards: orders the fields of a map, or the keys under a prefix, by their numeric values.

use std::cmp::Ordering;
use std::rc::Rc;

use super::{leaf, subtree};
use crate::error::{RequestError, quoted};
use crate::store::{RankedItem, Store};
use crate::values::cell::DataType;
use crate::values::number;

/// The direction of a ranking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RankOrder {
    /// Lowest value first.
    Ascending,
    /// Highest value first.
    #[default]
    Descending,
}

/// A field or key whose value is a number.
#[derive(Debug)]
pub struct Scored<'s> {
    /// The name of the field or key.
    pub name: &'s Rc<str>,
    /// The type of the value.
    pub data_type: DataType,
    /// The value, as a JSON number.
    pub score: String,
}

/// The position of one name in a ranking.
#[derive(Debug)]
pub struct Standing {
    /// The rank, counted from 1, and the score. `None` if the name has no numeric value.
    pub place: Option<(usize, String)>,
    /// The number of ranked items.
    pub total: usize,
}

impl RankOrder {
    /// Parses `asc` or `desc`.
    pub fn parse(text: &str) -> Result<Self, RequestError> {
        match text {
            "asc" => Ok(Self::Ascending),
            "desc" => Ok(Self::Descending),
            _ => Err(RequestError::BadRequest(format!("`order` must be asc or desc, not {}", quoted(text)))),
        }
    }

    /// Returns the first `count` items of the ranking. `count` must be positive.
    pub fn top<'s>(self, all: impl Iterator<Item = Scored<'s>>, count: usize) -> Vec<Scored<'s>> {
        let mut first: Vec<Scored<'s>> = Vec::new();
        for item in all {
            let ranks_before = |kept: &Scored<'_>| self.compare(kept, &item).is_lt();
            // Compare with the last kept item first, which rejects most items without a search.
            if first.len() < count || first.last().is_some_and(|last| !ranks_before(last)) {
                first.truncate(count - 1);
                first.insert(first.partition_point(ranks_before), item);
            }
        }
        first
    }

    /// Returns the position among `all` of the best item in `named`, which holds one name's values
    /// of different types. `board` identifies `all` among the rankings of `store`.
    pub fn standing<'s>(
        self,
        (store, board): (&Store, &str),
        named: impl Iterator<Item = Scored<'s>>,
        mut all: impl Iterator<Item = Scored<'s>>,
    ) -> Standing {
        let best = named.min_by(|one, other| self.compare(one, other));
        if let Some(sorted) = store.cached_ranking(format!("{self:?} {board}"), || self.sort(&mut all)) {
            let place = best.map(RankedItem::from).map(|best| {
                (sorted.partition_point(|it| self.compare_ranked(it, &best).is_lt()) + 1, best.score.into())
            });
            return Standing { place, total: sorted.len() };
        }
        let (mut ahead, mut total) = (0, 0);
        for item in all {
            total += 1;
            ahead += usize::from(best.as_ref().is_some_and(|best| self.compare(&item, best).is_lt()));
        }
        Standing { place: best.map(|best| (ahead + 1, best.score)), total }
    }

    fn sort<'s>(self, all: impl Iterator<Item = Scored<'s>>) -> Rc<[RankedItem]> {
        let mut sorted: Vec<RankedItem> = all.map(RankedItem::from).collect();
        sorted.sort_unstable_by(|one, other| self.compare_ranked(one, other));
        sorted.into()
    }

    /// Orders like [`Self::compare`], without parsing most scores again.
    fn compare_ranked(self, one: &RankedItem, other: &RankedItem) -> Ordering {
        let by_float = one.exact.zip(other.exact).and_then(|(one, other)| one.partial_cmp(&other));
        let ascending = by_float.unwrap_or_else(|| number::compare_values(&one.score, &other.score));
        let by_score = if self == Self::Ascending { ascending } else { ascending.reverse() };
        by_score.then_with(|| (&one.name, one.data_type).cmp(&(&other.name, other.data_type)))
    }

    /// Orders by score. Ties, including `5` and `5.0`, are ordered by name in both directions.
    fn compare(self, one: &Scored<'_>, other: &Scored<'_>) -> Ordering {
        let by_score = match self {
            Self::Ascending => number::compare_values(&one.score, &other.score),
            Self::Descending => number::compare_values(&other.score, &one.score),
        };
        by_score.then_with(|| (one.name, one.data_type).cmp(&(other.name, other.data_type)))
    }
}

impl From<Scored<'_>> for RankedItem {
    fn from(Scored { name, data_type, score }: Scored<'_>) -> Self {
        // A float distinguishes all decimals of up to 15 digits. An exponent may be out of range.
        let exact = (score.len() <= 15 && !score.contains(['e', 'E'])).then(|| score.parse().ok()).flatten();
        Self { name: Rc::clone(name), data_type, score: score.into(), exact }
    }
}

/// Returns the numeric top-level fields of the map `name`, or just those named `only`.
pub fn scored_fields<'s>(
    store: &'s Store,
    name: &str,
    only: Option<&str>,
) -> impl Iterator<Item = Scored<'s>> + use<'s> {
    let cells = subtree::unexpired_from(store, name, DataType::Map, only.into_iter().map(Into::into).collect(), None);
    subtree::leaves(cells).filter(|(cell, _)| cell.path.len() == 1).filter_map(|(cell, found)| {
        Some(Scored { name: &cell.path[0], data_type: cell.leaf, score: leaf::number(store, found, cell.leaf)? })
    })
}
