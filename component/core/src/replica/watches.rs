//! Tracks which watched reads may have changed, so that a host can serve long polls and event
//! streams.

mod etags;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use self::etags::EtagCache;
use super::node::Node;
use super::tokens;
use crate::api;
use crate::api::{ApiCall, CallKind};
use crate::http::Request;
use crate::ids::digest::Digest;
use crate::ids::dot::{Seq, WriterId};
use crate::store::{ChangedKeys, Store};
use crate::time::{Timestamp, Turn};

/// The interval at which watches on the member list fire. They need a timer because a member's
/// status can change through a timeout alone.
const MEMBERS_EVERY_MS: u64 = 1_000;

/// The limit on the scopes of all watches together. Beyond it, a list of reads is not indexed but
/// checked after every change, which bounds the memory of the indexes.
const SCOPES_MAX: usize = 100_000;

/// The data that the response to a watched read depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
enum WatchScope {
    /// The keys with these names.
    Keys(Vec<String>),
    /// The keys whose names start with this prefix.
    Prefix(String),
    View(String),
    Members,
    /// The whole state.
    All,
    /// The request is invalid or not a read, or its response never changes.
    Nothing,
}

/// The writes that a read waits for, taken from its `dayfly-after` header.
type Awaited = Vec<(WriterId, Seq)>;

impl WatchScope {
    /// Returns the scopes of all reads that a request contains.
    fn all_of(kind: CallKind, store: &Store, now: Timestamp) -> Vec<Self> {
        let CallKind::Watch(list) = kind else { return vec![Self::of(kind)] };
        let reads = list.watches.iter().filter_map(|watch| watch.parse().ok());
        let mut scopes: Vec<Self> = reads.map(|call| Self::of(call.kind)).collect();
        if list.is_ahead_of(store, now) {
            // Any write may be the one that the cursor waits for. `Members` fires once a second,
            // which covers the cursor's expiry.
            scopes.extend([Self::All, Self::Members]);
        }
        scopes
    }

    fn of(kind: CallKind) -> Self {
        match kind {
            CallKind::Read { name, .. } => Self::Keys(vec![name]),
            CallKind::ReadMany(keys) => Self::Keys(keys.into_iter().map(|(name, _)| name).collect()),
            CallKind::Keys(page) => Self::Prefix(page.prefix),
            CallKind::Values(page) => Self::Prefix(page.keys.prefix),
            CallKind::Usage(query) => Self::Prefix(query.prefix),
            CallKind::Members(_) => Self::Members,
            CallKind::View { name, .. } => Self::View(name),
            CallKind::Watch(_)
            | CallKind::Group(_)
            | CallKind::Export(_)
            | CallKind::Import(_)
            | CallKind::Status
            | CallKind::Snapshot
            | CallKind::Trigger(_)
            | CallKind::Definitions(..) => Self::All,
            CallKind::Write { .. } | CallKind::Grants | CallKind::OpenApi => Self::Nothing,
        }
    }
}

/// Maps keys to sets of watch ids. Empty sets are removed.
#[derive(Debug, Default)]
struct WatchIndex<K>(BTreeMap<K, BTreeSet<u64>>);

impl<K: Ord + Clone> WatchIndex<K> {
    fn insert(&mut self, key: &K, watch: u64) {
        self.0.entry(key.clone()).or_default().insert(watch);
    }

    fn remove(&mut self, key: &K, watch: u64) {
        if self.0.get_mut(key).is_some_and(|watches| watches.remove(&watch) && watches.is_empty()) {
            self.0.remove(key);
        }
    }

    fn get<Q: Ord + ?Sized>(&self, key: &Q) -> impl Iterator<Item = u64>
    where
        K: Borrow<Q>,
    {
        self.0.get(key).into_iter().flatten().copied()
    }
}

impl WatchIndex<String> {
    /// Adds the watches whose keys are prefixes of `name`, without visiting all others.
    fn find_prefixes(&self, name: &str, found: &mut BTreeSet<u64>) {
        let mut end = Bound::Included(name);
        while let Some((key, watches)) = self.0.range::<str, _>((Bound::Unbounded, end)).next_back() {
            end = if name.starts_with(&**key) {
                found.extend(watches);
                Bound::Excluded(key)
            } else {
                // `key` is not a prefix of `name`. Any prefix of `name` that sorts before `key` is
                // shared by both, so continue the search from their longest common prefix.
                let common = std::iter::zip(name.bytes(), key.bytes()).take_while(|(a, b)| a == b).count();
                Bound::Included(&name[..name.floor_char_boundary(common)])
            };
        }
    }
}

/// The active watches, indexed by the data that they depend on.
#[derive(Debug, Default)]
pub struct WatchRegistry {
    next: u64,
    scopes: BTreeMap<u64, Vec<WatchScope>>,
    scope_count: usize,
    by_name: WatchIndex<String>,
    by_prefix: WatchIndex<String>,
    by_view: WatchIndex<String>,
    of_members: BTreeSet<u64>,
    of_all: BTreeSet<u64>,
    /// The session token of each watch that has one. `by_token` is the reverse index.
    tokens: BTreeMap<u64, Awaited>,
    by_token: WatchIndex<Awaited>,
    /// The session tokens that list writes which this replica has not received yet. A watch with
    /// such a token fires once all of those writes have arrived.
    unmet: BTreeSet<Awaited>,
    /// The views that may have changed since the last call of `collect`.
    views: BTreeSet<Rc<str>>,
    /// The state digest at the last call of `changed`, and whether a repair was only half applied
    /// at that time.
    seen: Option<(Digest, bool)>,
    members_at: Timestamp,
    /// The host's watches that `collect` has found since the last call of `changed`.
    fired: BTreeSet<u64>,
    cache: EtagCache,
}

impl WatchRegistry {
    fn is_empty(&self) -> bool {
        self.scopes.is_empty()
    }

    pub fn note_view(&mut self, name: &Rc<str>) {
        if !self.of_all.is_empty() || self.by_view.0.contains_key(&**name) {
            self.views.insert(Rc::clone(name));
        }
    }

    /// Notes that a request was rejected because this replica lacks the writes of its token.
    pub fn note_unmet(&mut self, call: &ApiCall) {
        if !self.by_token.0.is_empty() {
            let token: Awaited = call.required_writes().collect();
            self.unmet.extend(self.by_token.0.contains_key(&token).then_some(token));
        }
    }

    fn add(&mut self, mut scopes: Vec<WatchScope>, token: Option<Awaited>) -> u64 {
        if scopes.len() > 2 && self.scope_count + scopes.len() > SCOPES_MAX {
            scopes = vec![WatchScope::All, WatchScope::Members];
        }
        self.scope_count += scopes.len();
        self.next += 1;
        let watch = self.next;
        if let Some(token) = token {
            self.by_token.insert(&token, watch);
            self.tokens.insert(watch, token);
        }
        for scope in &scopes {
            match scope {
                WatchScope::Keys(names) => names.iter().for_each(|name| self.by_name.insert(name, watch)),
                WatchScope::Prefix(prefix) => self.by_prefix.insert(prefix, watch),
                WatchScope::View(name) => self.by_view.insert(name, watch),
                WatchScope::Members => drop(self.of_members.insert(watch)),
                WatchScope::All => drop(self.of_all.insert(watch)),
                WatchScope::Nothing => {}
            }
        }
        self.scopes.insert(watch, scopes);
        watch
    }

    fn remove(&mut self, watch: u64) {
        if let Some(token) = self.tokens.remove(&watch) {
            self.by_token.remove(&token, watch);
            if !self.by_token.0.contains_key(&token) {
                self.unmet.remove(&token);
            }
        }
        self.fired.remove(&watch);
        for scope in self.scopes.remove(&watch).unwrap_or_default() {
            self.scope_count -= 1;
            match scope {
                WatchScope::Keys(names) => names.iter().for_each(|name| self.by_name.remove(name, watch)),
                WatchScope::Prefix(prefix) => self.by_prefix.remove(&prefix, watch),
                WatchScope::View(name) => self.by_view.remove(&name, watch),
                WatchScope::Members => drop(self.of_members.remove(&watch)),
                WatchScope::All => drop(self.of_all.remove(&watch)),
                WatchScope::Nothing => {}
            }
        }
    }

    /// Returns the watches that depend on keys with these names.
    fn of_names(&self, names: &ChangedKeys) -> BTreeSet<u64> {
        let ChangedKeys::Some(names) = names else { return self.scopes.keys().copied().collect() };
        let mut found = BTreeSet::new();
        for name in names {
            found.extend(self.by_name.get(&**name));
            self.by_prefix.find_prefixes(name, &mut found);
        }
        found
    }

    /// Makes every watch report a change.
    pub fn invalidate(&self, store: &mut Store) {
        if !self.is_empty() {
            store.note_all_changed();
        }
    }

    pub fn watch(&mut self, node: &mut Node, request: &Request, now: Timestamp) -> u64 {
        if self.is_empty() {
            node.store.track_changes(true);
        }
        let Ok(call) = api::parse(request) else { return self.add(Vec::new(), None) };
        let token: Option<Awaited> = call.has_token().then(|| call.required_writes().collect());
        if let Some(token) = &token
            && !tokens::has_all_of(node, token.iter().copied(), now)
        {
            self.unmet.insert(token.clone());
        }
        self.add(WatchScope::all_of(call.kind, &node.store, now), token)
    }

    pub fn unwatch(&mut self, node: &mut Node, watch: u64) {
        if !self.evict(watch) {
            self.remove(watch);
        }
        if self.is_empty() {
            node.store.track_changes(false);
        }
    }

    /// Fires the watches, and evicts the cached ETags, whose keys or views have changed.
    pub fn collect(&mut self, store: &mut Store) {
        let mut found = self.of_names(&store.take_changed());
        let views = std::mem::take(&mut self.views);
        found.extend(views.iter().flat_map(|name| self.by_view.get(&**name)));
        // A view change also fires the watches on the whole state. These include watches on
        // triggers, whose status can depend on a view.
        if !views.is_empty() {
            found.extend(&self.of_all);
        }
        found.retain(|watch| !self.evict(*watch));
        self.fired.append(&mut found);
    }

    pub fn changed(&mut self, node: &mut Node, turn: &Turn<'_>) -> Vec<u64> {
        self.collect(&mut node.store);
        let mut found = std::mem::take(&mut self.fired);
        for token in std::mem::take(&mut self.unmet) {
            if tokens::has_all_of(node, token.iter().copied(), turn.now) {
                found.extend(self.by_token.get(&token));
            } else {
                self.unmet.insert(token);
            }
        }
        let state = (node.store.root(), node.repair.is_partial());
        let has_state_changed = self.seen.replace(state) != Some(state);
        if turn.now.since_ms(self.members_at) >= MEMBERS_EVERY_MS {
            self.members_at = turn.now;
            found.extend(&self.of_members);
        }
        if has_state_changed {
            found.extend(&self.of_all);
        }
        found.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_index_finds_the_same_prefixes_as_a_scan(
            prefixes in prop::collection::vec("[aèé]{0,4}", 0..40),
            name in "[aèé]{1,5}",
        ) {
            let (mut index, mut found) = (WatchIndex::default(), BTreeSet::new());
            (0..).zip(&prefixes).for_each(|(watch, prefix)| index.insert(prefix, watch));
            index.find_prefixes(&name, &mut found);
            let expected = (0..).zip(&prefixes).filter(|(_, prefix)| name.starts_with(*prefix));
            prop_assert_eq!(found, expected.map(|(watch, _)| watch).collect());
        }
    }
}
