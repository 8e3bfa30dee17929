//! The watched reads, each shared by the requests that are equal.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::watches::{ReadId, SharedReadRegistry};

use crate::clock::steady;
use crate::replica::api::Request;
use crate::replica::changes;

pub struct SubscribedRead {
    pub request: Rc<Request>,
    pub subscribers: BTreeSet<u32>,
}

/// The watched reads, with the ids of the requests that are subscribed to them.
pub struct SharedReads {
    pub reads: SharedReadRegistry<(String, Vec<u8>), SubscribedRead, Duration>,
    pub subscribers: usize,
    /// The watches of the reads that the host has cached.
    pub tracked: BTreeSet<u64>,
    /// Those that have fired since the host last asked.
    pub outdated: Vec<u64>,
    /// When the host last asked, in Unix milliseconds.
    pub checked_ms: u64,
}

impl SharedReads {
    pub fn new() -> Self {
        let (tracked, outdated) = Default::default();
        Self { reads: SharedReadRegistry::new(steady()), subscribers: 0, tracked, outdated, checked_ms: 0 }
    }

    pub fn due(&self) -> Option<Duration> {
        self.reads.due()
    }

    pub fn subscribe(&mut self, id: u32, request: &Rc<Request>) -> ReadId {
        let key = sharing_key(request);
        let read = self.reads.find(&key).unwrap_or_else(|| {
            let shared = SubscribedRead { request: Rc::clone(request), subscribers: BTreeSet::new() };
            self.reads.insert(key, &request.path, changes::watch(request), shared, steady())
        });
        if self.reads.data(read).is_some_and(|shared| shared.subscribers.insert(id)) {
            self.reads.subscribe(read);
            self.subscribers += 1;
        }
        read
    }

    pub fn unsubscribe(&mut self, id: u32, read: ReadId) {
        if self.reads.data(read).is_some_and(|shared| shared.subscribers.remove(&id)) {
            self.reads.unsubscribe(read);
            self.subscribers -= 1;
        }
        while let Some(watch) = self.reads.pop_unused() {
            changes::unwatch(watch);
        }
    }
}

fn sharing_key(Request { method, path, query, headers, body }: &Request) -> (String, Vec<u8>) {
    (format!("{method} {path}?{query} {headers:?}"), body.clone())
}
