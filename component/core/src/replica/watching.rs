//! Which reads may have another answer now, for a host whose clients wait for that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use super::Replica;
use crate::api::{self, Call, Kind};
use crate::http::Request;
use crate::ids::digest::Digest;
use crate::store::Names;
use crate::time::{Timestamp, Turn};

/// How often the list of members is looked at: it changes as time passes, too.
const MEMBERS_EVERY_MS: u64 = 1_000;

/// What an answer depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Scope {
    /// The keys of these names.
    Keys(Vec<String>),
    /// Those whose names begin so.
    Prefix(String),
    View(String),
    Members,
    /// All that was received.
    All,
    /// It is no read, or none that can be answered.
    Nothing,
}

impl Scope {
    fn of(request: &Request) -> Self {
        match api::parse(request) {
            Ok(Call { after: Some(_), .. }) => Self::All,
            Ok(Call { kind, .. }) => match kind {
                Kind::Read { name, .. } => Self::Keys(vec![name]),
                Kind::ReadEach(keys) => Self::Keys(keys.into_iter().map(|(name, _)| name).collect()),
                Kind::Keys(page) => Self::Prefix(page.prefix),
                Kind::Values(page) => Self::Prefix(page.keys.prefix),
                Kind::Members(_) => Self::Members,
                Kind::View { name, .. } => Self::View(name),
                Kind::Status | Kind::Snapshot | Kind::Trigger(_) | Kind::Definitions(..) => Self::All,
                Kind::Write { .. } | Kind::OpenApi => Self::Nothing,
            },
            Err(_) => Self::Nothing,
        }
    }
}

/// The reads that are watched, by what they depend on.
#[derive(Debug, Default)]
pub(super) struct Watches {
    next: u64,
    scopes: BTreeMap<u64, Scope>,
    by_name: BTreeMap<String, BTreeSet<u64>>,
    /// Those of other scopes.
    others: BTreeSet<u64>,
    /// The views whose answers may have changed since the last look.
    views: BTreeSet<Rc<str>>,
    /// The state as of the last look, and whether a repair was under way.
    seen: Option<(Digest, bool)>,
    members_at: Timestamp,
}

impl Watches {
    pub fn is_empty(&self) -> bool {
        self.scopes.is_empty()
    }

    pub fn note_view(&mut self, name: &Rc<str>) {
        if !self.others.is_empty() {
            self.views.insert(Rc::clone(name));
        }
    }

    fn add(&mut self, scope: Scope) -> u64 {
        self.next += 1;
        match &scope {
            Scope::Keys(names) => {
                for name in names {
                    self.by_name.entry(name.clone()).or_default().insert(self.next);
                }
            }
            _ => drop(self.others.insert(self.next)),
        }
        self.scopes.insert(self.next, scope);
        self.next
    }

    fn remove(&mut self, watch: u64) {
        self.others.remove(&watch);
        let Some(Scope::Keys(names)) = self.scopes.remove(&watch) else { return };
        for name in names {
            if let Some(watches) = self.by_name.get_mut(&name) {
                watches.remove(&watch);
                if watches.is_empty() {
                    self.by_name.remove(&name);
                }
            }
        }
    }

    /// Those that depend on keys of these names.
    fn of_names(&self, names: &Names) -> BTreeSet<u64> {
        let Names::Some(names) = names else { return self.scopes.keys().copied().collect() };
        let mut found: BTreeSet<u64> =
            names.iter().filter_map(|name| self.by_name.get(&**name)).flatten().copied().collect();
        found.extend(self.others.iter().filter(|watch| match &self.scopes[watch] {
            Scope::Prefix(prefix) => {
                let first = names.range::<str, _>((Bound::Included(&**prefix), Bound::Unbounded)).next();
                first.is_some_and(|name| name.starts_with(&**prefix))
            }
            _ => false,
        }));
        found
    }
}

impl Replica {
    /// Has [`Replica::changed`] tell when the answer to this read may be another. Gives the number by which it does.
    pub fn watch(&mut self, request: &Request) -> u64 {
        if self.watches.is_empty() {
            self.store.note_changes(true);
        }
        self.watches.add(Scope::of(request))
    }

    /// Ends a watch.
    pub fn unwatch(&mut self, watch: u64) {
        self.watches.remove(watch);
        if self.watches.is_empty() {
            self.store.note_changes(false);
        }
    }

    /// The watches whose reads may have another answer than when this was last called, or than when they began.
    pub fn changed(&mut self, turn: &Turn<'_>) -> Vec<u64> {
        let mut found = self.watches.of_names(&self.store.take_changed());
        let state = (self.store.root(), self.repair.is_partial());
        let is_another = self.watches.seen.replace(state) != Some(state);
        let is_time = turn.now.since_ms(self.watches.members_at) >= MEMBERS_EVERY_MS;
        if is_time {
            self.watches.members_at = turn.now;
        }
        let views = std::mem::take(&mut self.watches.views);
        found.extend(self.watches.others.iter().filter(|watch| match &self.watches.scopes[watch] {
            Scope::View(name) => views.contains(&**name),
            Scope::Members => is_time,
            // A view that has caught up may be all that a read with `dayfly-after` has waited for.
            Scope::All => is_another || !views.is_empty(),
            Scope::Keys(_) | Scope::Prefix(_) | Scope::Nothing => false,
        }));
        found.into_iter().collect()
    }
}
