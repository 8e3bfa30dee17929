//! Warns if a written name also exists with another type.
//!
//! Each type is a separate key, so a write with the wrong type succeeds and leaves the intended key
//! unchanged. The check follows the write, which it must neither delay nor fail.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};

use serde::Deserialize;

use super::http::{ClusterClient, ClusterRequest};
use super::path;
use super::text::{counted, printable, quoted};

/// Up to this many names are looked up one by one. For more, their common prefix is listed.
const LOOKUPS_MAX: usize = 20;
const WARNINGS_MAX: usize = 10;
/// A listing is sorted by name, so a page of this size holds every type of the prefix itself.
const LOOKUP_KEYS: usize = 32;
const PAGE_KEYS: usize = 1000;

/// The name and type of a key, as in a listing, an operation or a line of an export.
#[derive(Debug, Deserialize)]
pub struct TypedKey {
    pub key: String,
    #[serde(rename = "type")]
    type_name: String,
}

#[derive(Deserialize)]
struct KeyPage {
    keys: Vec<TypedKey>,
    next: Option<String>,
}

/// The keys that a command writes.
#[derive(Debug, Default)]
pub struct WrittenKeys {
    /// A hash of each name, alone and with each of its types. A load can have millions of names.
    hashes: HashSet<u64>,
    hasher: RandomState,
    /// The first names, and one more than [`LOOKUPS_MAX`] if there are too many.
    names: BTreeSet<String>,
    common_prefix: String,
}

impl WrittenKeys {
    /// Creates the set for a command that writes one key.
    pub fn of(type_name: &str, key: &str) -> Self {
        let mut written = Self::default();
        written.add(TypedKey { key: key.to_owned(), type_name: type_name.to_owned() });
        written
    }

    /// Adds the key of an operation or of an exported line. Ignores JSON that names no key.
    pub fn add_json(&mut self, json: &str) {
        if let Ok(key) = serde_json::from_str(json) {
            self.add(key);
        }
    }

    pub fn add(&mut self, TypedKey { key, type_name }: TypedKey) {
        self.hashes.extend([self.hash(&key, None), self.hash(&key, Some(&type_name))]);
        if self.names.is_empty() {
            self.common_prefix.clone_from(&key);
        }
        while !key.starts_with(&self.common_prefix) {
            self.common_prefix.pop();
        }
        if self.names.len() <= LOOKUPS_MAX {
            self.names.insert(key);
        }
    }

    /// Prints a warning for each written name that exists with a type that was not written.
    pub fn warn_of_other_types(&self, server: &ClusterClient) {
        let mut others = BTreeMap::<String, Vec<String>>::new();
        for TypedKey { key, type_name } in self.missed_keys(server) {
            others.entry(key).or_default().push(printable(&type_name));
        }
        for (key, types) in others.iter().take(WARNINGS_MAX) {
            eprintln!(
                "dayfly: warning: {} also exists as {}, which this command does not change; each type is a \
                 separate key",
                quoted(key),
                types.join(" and ")
            );
        }
        if others.len() > WARNINGS_MAX {
            let more = counted((others.len() - WARNINGS_MAX) as u64, "more name");
            eprintln!("dayfly: warning: the same applies to {more}");
        }
    }

    fn missed_keys(&self, server: &ClusterClient) -> Vec<TypedKey> {
        let mut missed = Vec::new();
        if self.names.len() <= LOOKUPS_MAX {
            for name in &self.names {
                let Some(page) = list(server, name, LOOKUP_KEYS, None) else { break };
                missed.extend(page.keys.into_iter().filter(|it| it.key == *name && self.is_missed(it)));
            }
            return missed;
        }
        let mut after = None;
        while let Some(page) = list(server, &self.common_prefix, PAGE_KEYS, after) {
            missed.extend(page.keys.into_iter().filter(|it| self.is_missed(it)));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        missed
    }

    fn is_missed(&self, TypedKey { key, type_name }: &TypedKey) -> bool {
        self.hashes.contains(&self.hash(key, None)) && !self.hashes.contains(&self.hash(key, Some(type_name)))
    }

    fn hash(&self, key: &str, type_name: Option<&str>) -> u64 {
        self.hasher.hash_one((key, type_name))
    }
}

/// Returns a page of keys, or `None` after a failure. An access token may lack the right to list.
fn list(server: &ClusterClient, prefix: &str, limit: usize, after: Option<String>) -> Option<KeyPage> {
    let query = [("prefix", Some(prefix.to_owned())), ("limit", Some(limit.to_string())), ("after", after)];
    let path = path::with_query("/v1/keys", &query);
    let response = server.execute(ClusterRequest { method: "GET", path: &path, ..ClusterRequest::default() }).ok()?;
    serde_json::from_str(response.text().ok()?).ok()
}
