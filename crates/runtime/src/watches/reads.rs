//! The watched reads. Equal requests share one, and a host that caches results can track others.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dayfly_common::watches::{ReadId, SharedReadRegistry};

use super::feed::Feed;
use crate::context::Context;
use crate::message::{self, header};
use crate::replica::Request;

/// A read that costs little, because it names no type.
const CHEAP_READ: &str = "/v1/data/-/-";

pub struct SubscribedRead {
    pub request: Arc<Request>,
    /// The ids of the requests.
    pub subscribers: BTreeSet<u32>,
    /// Present if those requests are a native host's subscriptions.
    pub feed: Option<Feed>,
}

pub struct WatchedReads {
    pub shared: SharedReadRegistry<(String, Vec<u8>), SubscribedRead, Duration>,
    pub subscribers: usize,
    /// The watches of the reads that the host has cached. Each fires once.
    tracked: BTreeSet<u64>,
    /// Those that have fired since the host last asked.
    outdated: Vec<u64>,
    /// When the host last asked, in Unix milliseconds.
    checked_ms: u64,
}

impl WatchedReads {
    pub fn new(now: Duration) -> Self {
        let (tracked, outdated) = Default::default();
        Self { shared: SharedReadRegistry::new(now), subscribers: 0, tracked, outdated, checked_ms: 0 }
    }

    /// Returns the shared read, and whether its result may have changed since it last ran.
    pub fn subscribe(&mut self, cx: &mut Context, id: u32, request: &Arc<Request>) -> (ReadId, bool) {
        let key = sharing_key(request);
        let read = self.shared.find(&key).unwrap_or_else(|| {
            let shared = SubscribedRead { request: Arc::clone(request), subscribers: BTreeSet::new(), feed: None };
            self.shared.insert(key, &request.path, cx.replica.watch(request), shared, cx.clock.steady())
        });
        let is_new = self.shared.data(read).is_some_and(|shared| shared.subscribers.insert(id));
        self.subscribers += usize::from(is_new);
        (read, !is_new || self.shared.subscribe(read))
    }

    pub fn unsubscribe(&mut self, cx: &mut Context, id: u32, read: ReadId) {
        if let Some(shared) = self.shared.data(read)
            && shared.subscribers.remove(&id)
        {
            shared.feed.iter_mut().for_each(|feed| feed.leave(id));
            self.shared.unsubscribe(read);
            self.subscribers -= 1;
        }
        while let Some(watch) = self.shared.pop_unused() {
            cx.replica.unwatch(watch);
        }
    }

    pub fn track(&mut self, cx: &mut Context, target: String) -> u64 {
        let id = cx.replica.watch(&read(target));
        self.tracked.insert(id);
        id
    }

    pub fn untrack(&mut self, cx: &mut Context, id: u64) {
        if self.tracked.remove(&id) {
            cx.replica.unwatch(id);
        }
    }

    /// Returns the tracked reads that may have changed, or `None` if the replica has work first.
    /// `probe` is the [`cheap_read`].
    pub fn take_outdated(&mut self, cx: &mut Context, probe: &Request) -> Option<Vec<u64>> {
        // TTLs run out only when the replica sees the time. While awake, it asks for a tick then.
        let (now_ms, is_running) = (cx.clock.wall_ms(), cx.driver.is_awake() && cx.driver.is_complete());
        let checked_ms = std::mem::replace(&mut self.checked_ms, now_ms);
        let is_current = is_running && cx.next_tick().is_some_and(|at| (checked_ms..at).contains(&now_ms));
        let is_partial = !is_current && header(&cx.invoke(probe).0.headers, "dayfly-complete").is_some();
        if is_partial || cx.has_new_effects {
            return None;
        }
        self.collect_changes(cx);
        self.shared.due().is_none_or(|at| at > cx.clock.steady()).then(|| take(&mut self.outdated))
    }

    /// Passes the replica's changes on to the tracked and the shared reads.
    pub fn collect_changes(&mut self, cx: &mut Context) {
        let changed = cx.replica.changed();
        for id in changed.iter().filter(|id| self.tracked.remove(id)) {
            cx.replica.unwatch(*id);
            self.outdated.push(*id);
        }
        self.shared.note_changes(&changed, cx.clock.steady());
    }
}

pub fn cheap_read() -> Request {
    read(CHEAP_READ.to_owned())
}

fn read(target: String) -> Request {
    message::request("GET".to_owned(), target, Vec::new())
}

fn sharing_key(Request { method, path, query, headers, body }: &Request) -> (String, Vec<u8>) {
    (format!("{method} {path}?{query} {headers:?}"), body.clone())
}
