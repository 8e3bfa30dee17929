//! Which reads may have another answer now, for a host whose clients wait for that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use super::Replica;
use crate::api::{self, Call, Kind};
use crate::http::Request;
use crate::ids::digest::Digest;
use crate::ids::dot::{Seq, WriterId};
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

/// The writes that a read waits for, from its `dayfly-after`.
type Awaited = Vec<(WriterId, Seq)>;

impl Scope {
    fn of(kind: Kind) -> Self {
        match kind {
            Kind::Read { name, .. } => Self::Keys(vec![name]),
            Kind::ReadEach(keys) => Self::Keys(keys.into_iter().map(|(name, _)| name).collect()),
            Kind::Keys(page) => Self::Prefix(page.prefix),
            Kind::Values(page) => Self::Prefix(page.keys.prefix),
            Kind::Usage(query) => Self::Prefix(query.prefix),
            Kind::Members(_) => Self::Members,
            Kind::View { name, .. } => Self::View(name),
            Kind::Status | Kind::Snapshot | Kind::Trigger(_) | Kind::Definitions(..) => Self::All,
            Kind::Write { .. } | Kind::OpenApi => Self::Nothing,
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
    /// The watches with a session token, by watch and by token.
    tokens: BTreeMap<u64, Awaited>,
    by_token: BTreeMap<Awaited, BTreeSet<u64>>,
    /// The tokens for which a read was last rejected. Their watches change once they are met.
    unmet: BTreeSet<Awaited>,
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

    /// Notes that a request was rejected because this replica lacks the writes of its token.
    pub fn note_unmet(&mut self, call: &Call) {
        if !self.by_token.is_empty() {
            let token: Awaited = call.awaited().collect();
            self.unmet.extend(self.by_token.contains_key(&token).then_some(token));
        }
    }

    fn add(&mut self, scope: Scope, token: Option<Awaited>) -> u64 {
        self.next += 1;
        if let Some(token) = token {
            self.by_token.entry(token.clone()).or_default().insert(self.next);
            self.tokens.insert(self.next, token);
        }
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
        if let Some(token) = self.tokens.remove(&watch)
            && self.by_token.get_mut(&token).is_some_and(|watches| watches.remove(&watch) && watches.is_empty())
        {
            self.by_token.remove(&token);
            self.unmet.remove(&token);
        }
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
        let Ok(call) = api::parse(request) else { return self.watches.add(Scope::Nothing, None) };
        let token: Option<Awaited> = call.has_token().then(|| call.awaited().collect());
        if let Some(token) = &token
            && !self.has_all_of(token.iter().copied(), self.last_call)
        {
            self.watches.unmet.insert(token.clone());
        }
        self.watches.add(Scope::of(call.kind), token)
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
        for token in std::mem::take(&mut self.watches.unmet) {
            if self.has_all_of(token.iter().copied(), turn.now) {
                found.extend(&self.watches.by_token[&token]);
            } else {
                self.watches.unmet.insert(token);
            }
        }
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
            // The state of a trigger can depend on a view.
            Scope::All => is_another || !views.is_empty(),
            Scope::Keys(_) | Scope::Prefix(_) | Scope::Nothing => false,
        }));
        found.into_iter().collect()
    }
}
