//! Leaderboards: orders the fields of a map by their numeric values.

use super::{leaf, subtree};
use crate::error::{RequestError, quoted};
use crate::store::{ItemSource, RankOrder, Ranking, Scored, Store};
use crate::values::cell::DataType;

impl RankOrder {
    /// Parses `asc` or `desc`.
    pub fn parse(text: &str) -> Result<Self, RequestError> {
        match text {
            "asc" => Ok(Self::Ascending),
            "desc" => Ok(Self::Descending),
            _ => Err(RequestError::BadRequest(format!("`order` must be asc or desc, not {}", quoted(text)))),
        }
    }
}

/// Reads the ranking of the numeric top-level fields of the map `name`.
pub fn of_fields<R>(store: &Store, name: &str, read: impl FnOnce(&Ranking) -> R) -> R {
    let scored = |only: Option<&str>| {
        let path = only.into_iter().map(Into::into).collect();
        let cells = subtree::leaves(subtree::unexpired_from(store, name, DataType::Map, path, None));
        cells.filter(|(cell, _)| cell.path.len() == 1).filter_map(|(cell, found)| {
            Some(Scored::new(&cell.path[0], cell.leaf, leaf::number(store, found, cell.leaf)?))
        })
    };
    store.read_ranking(ItemSource::Key(name.into(), DataType::Map), scored, read)
}
