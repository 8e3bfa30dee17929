//! Builds responses that cover many keys: key listings, value listings and multi-key reads.

use std::fmt::Write as _;
use std::rc::Rc;

use crate::api::page::{KeyCursor, KeysPage, ValuesPage};
use crate::api::response::{ApiResponse, RESPONSE_MAX_BYTES, item};
use crate::api::summary::{RankingQuery, standing_members};
use crate::error::RequestError;
use crate::store::{ItemSource, Ranking, Scored, Store, name_bytes};
use crate::types::{self, collection, paging};
use crate::values::cell::{Cell, DataType};

/// A detailed key listing includes the values whose JSON has at most this many bytes.
const PREVIEW_MAX_BYTES: usize = 256;

/// Returns the first visible store position of each key that starts with `prefix`, beginning at
/// `first`. A map has one position per field, so a seek skips its other fields.
fn keys<'s>(store: &'s Store, first: &Cell, prefix: &'s str) -> impl Iterator<Item = &'s Cell> + 's {
    let mut cells = store.cells_from(first);
    let mut last: Option<&Cell> = None;
    std::iter::from_fn(move || {
        loop {
            let (cell, found) = cells.next().filter(|(cell, _)| cell.name.starts_with(prefix))?;
            match last {
                Some(key) if (&key.name, key.key_type) == (&cell.name, cell.key_type) => {
                    cells = store.cells_from(&cursor(key).next_cell());
                }
                _ if store.expired_key(cell).is_some() => {
                    cells = store.cells_from(&cursor(cell).next_cell());
                    if store.has_visible_key(&cell.name, cell.key_type) {
                        return Some(cell);
                    }
                }
                _ if store.is_visible(found) => {
                    last = Some(cell);
                    return last;
                }
                _ => {}
            }
        }
    })
}

fn cursor(cell: &Cell) -> KeyCursor {
    KeyCursor { name: cell.name.to_string(), data_type: cell.key_type }
}

impl ApiResponse {
    /// Builds one page of the key listing. Without `details` or a type, the cost is proportional to
    /// the page size, not to the size of the database or of any map.
    pub fn keys(store: &Store, page: &KeysPage) -> Self {
        let mut rest = keys(store, &page.first_cell(), &page.prefix).filter(|key| page.has_type_of(key));
        let listed: Vec<&Cell> = rest.by_ref().take(page.limit).collect();
        let next = rest.next().and(listed.last()).map(|last| cursor(last).to_text());
        let render =
            |key: &Cell| if page.details { detailed(store, key) } else { item(&key.name, key.key_type, None, None) };
        Self::list("keys", listed.into_iter().map(render), next)
    }

    /// Builds the response to `GET /v1/data`: a page of keys with their values, a count or a
    /// ranking. A value of up to `whole_max_bytes` gets a page to itself if it needs one.
    pub fn values(store: &Store, page: &ValuesPage, whole_max_bytes: usize) -> Self {
        let KeysPage { prefix, limit, .. } = &page.keys;
        let rest = keys(store, &page.keys.first_cell(), prefix).filter(|key| page.keys.has_type_of(key));
        if page.count_only {
            return Self::json(200, format!("{{\"count\":{}}}", rest.count()).into_bytes());
        }
        match &page.ranking {
            Some(RankingQuery::Top(count, order)) => {
                let top = read_ranking(store, &page.keys, |ranking| ranking.top(*count, *order));
                return Self::list(
                    "values",
                    top.iter().map(|key| listed(store, &Cell::of_key(&key.name, key.data_type), RESPONSE_MAX_BYTES)),
                    None,
                );
            }
            Some(RankingQuery::Rank(name, order)) => {
                let standing = read_ranking(store, &page.keys, |ranking| ranking.standing(name, *order));
                return Self::json(200, format!("{{{}}}", standing_members(&standing)).into_bytes());
            }
            None => {}
        }
        let (mut items, mut bytes, mut last) = (Vec::new(), 0, None);
        for cell in rest {
            let item = (items.len() < *limit).then(|| listed(store, cell, whole_max_bytes));
            let Some(item) = item.filter(|item| last.is_none() || bytes + item.len() <= RESPONSE_MAX_BYTES) else {
                return Self::list("values", items.into_iter(), last.map(|last| cursor(last).to_text()));
            };
            (bytes, last) = (bytes + item.len(), Some(cell));
            items.push(item);
        }
        Self::list("values", items.into_iter(), None)
    }

    /// Builds the response to a multi-key read. A missing key is listed without a value.
    pub fn read_many<'k>(store: &Store, keys: impl Iterator<Item = (&'k str, DataType)>) -> Result<Self, RequestError> {
        let (keys, mut bytes): (Vec<_>, _) = (keys.collect(), 0);
        store.prefetch(&keys, |(name, _)| name);
        let items = keys.into_iter().map(|(name, data_type)| {
            types::check_work(store)?;
            store.return_to(name);
            let item = read(store, name, data_type, RESPONSE_MAX_BYTES).ok_or(RequestError::ValueTooLarge)?;
            bytes += item.len();
            if bytes > RESPONSE_MAX_BYTES { Err(RequestError::ResponseTooLarge) } else { Ok(item) }
        });
        let items: Vec<String> = items.collect::<Result<_, _>>()?;
        Ok(Self::list("values", items.into_iter(), None))
    }

    fn list(member: &str, items: impl Iterator<Item = String>, next: Option<String>) -> Self {
        let mut body = format!("{{\"{member}\":[");
        for (at, item) in items.enumerate() {
            body.push_str(if at == 0 { "" } else { "," });
            body.push_str(&item);
        }
        body.push(']');
        if let Some(next) = next {
            write!(body, ",\"next\":\"{next}\"").expect("writing to a String cannot fail");
        }
        body.push('}');
        Self::json(200, body.into_bytes())
    }
}

/// Reads the ranking of the keys that `page` selects, as far as their values are numbers.
fn read_ranking<R>(store: &Store, page: &KeysPage, read: impl FnOnce(&Ranking) -> R) -> R {
    let scored = |only: Option<&str>| {
        let keys: Vec<(Rc<str>, DataType)> = match only {
            Some(name) => types::types_of(store, name).map(|key_type| (name.into(), key_type)).collect(),
            None => {
                keys(store, &page.first_cell(), &page.prefix).map(|key| (Rc::clone(&key.name), key.key_type)).collect()
            }
        };
        let selected = keys.into_iter().filter(|(_, key_type)| page.data_type.is_none_or(|only| only == *key_type));
        selected
            .filter_map(|(name, key_type)| Some(Scored::new(&name, key_type, types::number(store, &name, key_type)?)))
    };
    store.read_ranking(ItemSource::Prefix(page.prefix.as_str().into(), page.data_type), scored, read)
}

/// Renders a key for `details=true`, in time proportional to its number of entries.
fn detailed(store: &Store, Cell { name, key_type, .. }: &Cell) -> String {
    let page = paging::read_first(store, name, *key_type, PREVIEW_MAX_BYTES);
    let value = page.json.filter(|json| page.next.is_none() && json.len() <= PREVIEW_MAX_BYTES);
    let mut item = item(name, *key_type, value, types::expires_at(store, name, *key_type));
    let cells: usize = store.cells_of_key(name, *key_type).map(|(_, found)| store.bytes_of_cell(found)).sum();
    let bytes = name_bytes(name) + cells;
    item.insert_str(item.len() - 1, &format!(r#","bytes":{bytes}"#));
    if collection::is_collection(*key_type) {
        item.insert_str(item.len() - 1, &format!(r#","size":{}"#, collection::scanned_size(store, name, *key_type)));
    }
    item
}

/// Renders a key and its value, if any, as JSON. Returns `None` if the value is too large.
fn read(store: &Store, name: &str, data_type: DataType, max_bytes: usize) -> Option<String> {
    let page = paging::read_first(store, name, data_type, max_bytes);
    page.next.is_none().then(|| item(name, data_type, page.json, types::expires_at(store, name, data_type)))
}

/// Renders a key for a listing. An oversized value is replaced by `"too_large":true`, so that it
/// does not fail the whole page.
fn listed(store: &Store, key: &Cell, max_bytes: usize) -> String {
    read(store, &key.name, key.key_type, max_bytes).unwrap_or_else(|| {
        let mut item = item(&key.name, key.key_type, None, None);
        item.insert_str(item.len() - 1, r#","too_large":true"#);
        item
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::ids::clock::Stamp;
    use crate::ids::dot::WriterId;
    use crate::store::Write;
    use crate::types::operation::Operation;
    use crate::values::json::{self, Json};

    fn store(writes: &[(&str, DataType, &str)]) -> Store {
        let mut store = Store::new();
        for (at, (name, data_type, operation)) in writes.iter().enumerate() {
            let Ok(Json::Object(members)) = json::read(operation) else { panic!("{operation}") };
            let operation = Operation::parse(*data_type, members, false).unwrap();
            let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
            types::apply(&mut write, name, *data_type, &operation, Stamp(at as u64)).unwrap();
            write.commit();
        }
        store
    }

    fn players() -> Store {
        store(&[
            ("p/anna", DataType::GCounter, r#"{"increment":7}"#),
            ("p/anna", DataType::OrSet, r#"{"add":["x"],"expires_in":60}"#),
            ("p/ben", DataType::PnCounter, r#"{"decrement":2}"#),
            ("p/cleo", DataType::MaxRegister, r#"{"set":7.5}"#),
            ("p/dan", DataType::LwwRegister, r#"{"set":"seven"}"#),
            (
                "p/m",
                DataType::Map,
                r#"{"update":{"a":{"type":"gcounter","increment":1},"b":{"type":"gcounter","increment":2}}}"#,
            ),
            ("q", DataType::GCounter, r#"{"increment":9,"expires_at":1800000000000}"#),
        ])
    }

    fn response(store: &Store, query: &str) -> Value {
        let page = ValuesPage::parse(query).unwrap_or_else(|error| panic!("{query}: {}", error.message()));
        serde_json::from_slice(&ApiResponse::values(store, &page, RESPONSE_MAX_BYTES).body).unwrap()
    }

    #[test]
    fn values_are_paginated() {
        let store = players();
        let all = response(&store, "");
        assert_eq!(all["values"].as_array().map(Vec::len), Some(7));
        assert_eq!(all["values"][0], json!({"key": "p/anna", "type": "gcounter", "value": 7}));
        assert_eq!(
            all["values"][6],
            json!({"key": "q", "type": "gcounter", "value": 9, "expires_at": 1_800_000_000_000_u64})
        );
        let (mut seen, mut after) = (Vec::new(), String::new());
        loop {
            let page = response(&store, &format!("limit=2&after={after}"));
            seen.extend(page["values"].as_array().unwrap().clone());
            match page["next"].as_str() {
                Some(next) => after = next.to_owned(),
                None => break,
            }
        }
        assert_eq!(json!(seen), all["values"]);
    }

    #[test]
    fn keys_can_be_filtered_counted_and_ranked() {
        let store = players();
        assert_eq!(response(&store, "prefix=p/&count=true"), json!({"count": 6}));
        assert_eq!(response(&store, "type=gcounter&count=true"), json!({"count": 2}));
        let names = |query: &str| -> Vec<String> {
            let response = response(&store, query);
            response["values"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()).collect()
        };
        assert_eq!(names("type=gcounter"), ["p/anna", "q"]);
        assert_eq!(names("top=2"), ["q", "p/cleo"]);
        assert_eq!(names("prefix=p/&top=10"), ["p/cleo", "p/anna", "p/ben"], "non-numeric values are not ranked");
    }

    #[test]
    fn several_keys_are_read_at_once() {
        let keys = [("q", DataType::GCounter), ("absent", DataType::OrSet)];
        let response = ApiResponse::read_many(&players(), keys.into_iter()).unwrap();
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(body["values"][0]["value"], 9);
        assert_eq!(body["values"][1], json!({"key": "absent", "type": "orset"}));
    }

    #[test]
    fn response_size_is_limited() {
        let long = format!(r#"{{"set":"{}"}}"#, "x".repeat(65_000));
        let names: Vec<String> = (0..100).map(|number| format!("{number:03}")).collect();
        let writes: Vec<_> = names.iter().map(|name| (&**name, DataType::LwwRegister, &*long)).collect();
        let store = store(&writes);
        let keys = names.iter().map(|name| (&**name, DataType::LwwRegister));
        assert_eq!(ApiResponse::read_many(&store, keys.clone()), Err(RequestError::ResponseTooLarge));
        assert!(ApiResponse::read_many(&store, keys.take(60)).is_ok());
        let page = response(&store, "limit=1000");
        let listed = page["values"].as_array().map(Vec::len);
        assert!(
            listed > Some(60) && listed < Some(100) && page["next"].is_string(),
            "size limit ends the page: {listed:?}"
        );
    }
}
