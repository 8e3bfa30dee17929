//! Implements `GET /v1/usage`, which lists the keys and key prefixes that use the most memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use serde::Serialize;

use super::response::ApiResponse;
use super::{page, query};
use crate::error::RequestError;
use crate::store::{Store, name_bytes};
use crate::values::cell::{Cell, DataType};

/// Characters that separate the levels of a hierarchical key name.
const SEPARATORS: [char; 2] = ['/', ':'];

/// The query parameters of `GET /v1/usage`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageQuery {
    /// Only keys with this prefix are counted. The reported prefixes extend it by one level.
    pub prefix: String,
    /// Maximum length of the key list and of the prefix list.
    pub limit: usize,
}

impl UsageQuery {
    pub const QUERY: [&str; 2] = ["prefix", "limit"];

    pub fn parse(text: &str) -> Result<Self, RequestError> {
        let [prefix, limit] = query::parameters(text, Self::QUERY)?;
        Ok(Self { prefix: prefix.unwrap_or_default(), limit: page::parse_integer("limit", limit, 1..=1000, 100)? })
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct KeyMemoryUsage<'s> {
    bytes: usize,
    key: &'s str,
    #[serde(rename = "type")]
    data_type: &'static str,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct PrefixMemoryUsage<'s> {
    bytes: usize,
    prefix: &'s str,
    keys: usize,
}

/// A bounded min-heap that keeps the `limit` largest items added to it.
struct Largest<T> {
    items: BinaryHeap<Reverse<T>>,
    limit: usize,
}

impl<T: Ord> Largest<T> {
    fn new(limit: usize) -> Self {
        Self { items: BinaryHeap::new(), limit }
    }

    fn add(&mut self, item: T) {
        self.items.push(Reverse(item));
        if self.items.len() > self.limit {
            self.items.pop();
        }
    }

    fn descending(self) -> Vec<T> {
        self.items.into_sorted_vec().into_iter().map(|Reverse(item)| item).collect()
    }
}

/// Returns the memory usage of each key that starts with `prefix`, in key order. Includes expired
/// keys that have not been collected yet.
fn keys<'s>(store: &'s Store, prefix: &'s str) -> impl Iterator<Item = KeyMemoryUsage<'s>> {
    let cells = store.cells_from(&Cell::of_key(prefix, DataType::ALL[0]));
    let mut cells = cells.take_while(move |(cell, _)| cell.name.starts_with(prefix)).peekable();
    let all = std::iter::from_fn(move || {
        let (first, _) = *cells.peek()?;
        let (mut bytes, mut has_value) = (name_bytes(&first.name), false);
        let is_same_key = |cell: &Cell| (&cell.name, cell.key_type) == (&first.name, first.key_type);
        while let Some((cell, found)) = cells.next_if(|(cell, _)| is_same_key(cell)) {
            bytes += store.bytes_of_cell(found);
            has_value |= cell.has_value();
        }
        Some(has_value.then(|| KeyMemoryUsage { bytes, key: &first.name, data_type: first.key_type.name() }))
    });
    all.flatten()
}

impl ApiResponse {
    /// Builds the list of the largest keys and prefixes, in time proportional to the number of
    /// entries under `prefix`.
    pub fn usage(store: &Store, UsageQuery { prefix, limit }: &UsageQuery) -> Self {
        #[derive(Serialize)]
        struct UsageBody<'s> {
            keys: Vec<KeyMemoryUsage<'s>>,
            prefixes: Vec<PrefixMemoryUsage<'s>>,
        }
        let (mut largest_keys, mut prefixes) = (Largest::new(*limit), Largest::new(*limit));
        // Keys are sorted, so all keys with the same prefix are adjacent.
        let mut group: Option<PrefixMemoryUsage<'_>> = None;
        for key in keys(store, prefix) {
            if let Some(end) = key.key[prefix.len()..].find(SEPARATORS) {
                let longer = &key.key[..=prefix.len() + end];
                if let Some(complete) = group.take_if(|group| group.prefix != longer) {
                    prefixes.add(complete);
                }
                let group = group.get_or_insert(PrefixMemoryUsage { bytes: 0, prefix: longer, keys: 0 });
                group.bytes += key.bytes;
                group.keys += 1;
            }
            largest_keys.add(key);
        }
        if let Some(last) = group {
            prefixes.add(last);
        }
        Self::serialize(200, &UsageBody { keys: largest_keys.descending(), prefixes: prefixes.descending() })
    }
}
