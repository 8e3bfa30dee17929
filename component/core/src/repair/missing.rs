//! Evidence of writes that this replica lacks.
//!
//! A gap in the causal context shows a missing write, but not one after a writer's last known dot.
//! A peer's repair request can reveal those, and the peer may stop before it has sent them.

use std::collections::BTreeMap;

use crate::store::{Store, WriterTail};
use crate::time::Timestamp;

/// The maximum number of peers whose evidence is kept. Any one is enough to report missing writes.
const PEERS_MAX: usize = 16;
/// The maximum number of writers kept for one peer. Repair fetches the oldest writers last.
const TAILS_MAX: usize = 64;

#[derive(Debug)]
struct PeerEvidence {
    noticed_at: Timestamp,
    tails: Vec<WriterTail>,
}

/// The writes that peers have revealed and not sent, by the peer's name.
#[derive(Debug, Default)]
pub struct MissingWrites(BTreeMap<String, PeerEvidence>);

impl MissingWrites {
    /// Records that a peer has these writers' writes, which the store lacks.
    pub fn note(&mut self, peer: &str, tails: Vec<WriterTail>, now: Timestamp) {
        if tails.is_empty() || (self.0.len() >= PEERS_MAX && !self.0.contains_key(peer)) {
            return;
        }
        let evidence = self.0.entry(peer.to_owned()).or_insert(PeerEvidence { noticed_at: now, tails: Vec::new() });
        evidence.tails.extend(tails);
        evidence.tails.truncate(TAILS_MAX);
    }

    /// Drops a peer's evidence, because the store includes that peer's state.
    pub fn dismiss(&mut self, peer: &str) {
        self.0.remove(peer);
    }

    /// Drops the evidence that was noticed before `since`, or whose writes have arrived.
    pub fn prune(&mut self, store: &Store, since: Timestamp) {
        self.0.retain(|_, evidence| evidence.is_open(store, since));
    }

    /// Returns whether a write that was revealed at or after `since` is still missing.
    pub fn has_any(&self, store: &Store, since: Timestamp) -> bool {
        self.0.values().any(|evidence| evidence.is_open(store, since))
    }
}

impl PeerEvidence {
    fn is_open(&self, store: &Store, since: Timestamp) -> bool {
        self.noticed_at >= since && !store.has_tails(&self.tails)
    }
}
