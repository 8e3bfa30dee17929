//! The WIT interfaces that address a single feature.

use dayfly_crypto::ClusterKeys;

use super::Replica;
use super::sealing::KeyState;
use crate::config::KeyLimits;
use crate::effect::{Effects, Part};
use crate::http::Request;
use crate::ids::dot::WriterId;
use crate::spread::overlay;
use crate::spread::overlay::{Overlay, OverlayError};
use crate::time::Turn;
use crate::triggers::call::{Call, Reply};
use crate::triggers::url::Hosts;
use crate::types::once::Retention;
use crate::wire::frame::Frame;

impl Replica {
    /// Sets the window and the budget of the idempotency keys that it records from now on.
    pub fn limit_keys(&mut self, limits: KeyLimits) {
        self.node.writer.key_retention = Retention::new(limits, self.node.config.store_bytes);
    }

    /// The connection to the broker was lost, and there is a new one.
    pub fn reconnected(&mut self) {
        self.node.inbox_check.doubt();
    }

    /// Keeps the cluster from folding while this replica is a member.
    pub fn hold_folding(&mut self) {
        self.node.holds_folding = true;
    }

    /// Changes whenever [`Self::is_part_retired`] may have another answer.
    pub fn folding_generation(&self) -> u64 {
        self.node.ledger_generation
    }

    /// Whether the stored part with this key is of a writer that is forgotten.
    pub fn is_part_retired(&self, key: &str) -> bool {
        let writer = key.split('-').next().and_then(|id| u128::from_str_radix(id, 16).ok());
        writer.is_some_and(|writer| self.node.store.is_retired(WriterId(writer)))
    }

    /// Names the hosts that triggers may call.
    pub fn allow_calls(&mut self, hosts: Hosts) {
        self.triggers.allow_calls(hosts);
    }

    /// The calls to begin, each given once.
    pub fn take_calls(&mut self) -> Vec<Call> {
        self.triggers.take_calls()
    }

    /// Takes in the answer to a call, or why there is none.
    pub fn settle_call(&mut self, id: u64, outcome: Result<Reply, String>, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.triggers.end_call(&mut self.node, id, outcome, turn);
        self.work(turn);
        self.effects(turn)
    }

    /// Sends to these neighbours from now on, once an interval; without any, to everyone.
    pub fn set_neighbours(
        &mut self,
        neighbours: &[String],
        interval_ms: u32,
        turn: &mut Turn<'_>,
    ) -> Result<Effects, OverlayError> {
        overlay::check(&self.node.name, neighbours, interval_ms)?;
        if self.node.config.log_bytes > 0 && !neighbours.is_empty() {
            return Err(OverlayError::of_log());
        }
        self.begin(turn);
        self.node.link_to(neighbours, interval_ms, turn);
        if self.node.is_awake {
            self.work(turn);
        }
        Ok(self.effects(turn))
    }

    /// The overlay, if there is one. For tests.
    pub fn overlay(&self) -> Option<&Overlay> {
        self.node.overlay.as_ref()
    }

    /// How many live entries a frame brings; `None`: it is no frame of this cluster.
    pub fn elements(&self, body: &[u8]) -> Option<u64> {
        let frame = Frame::decode(body, &self.node.config.cluster).ok()?;
        Some(frame.body.entry_count() as u64)
    }

    /// Has [`Replica::changed`] tell when the answer to this read may be another. Gives the number by which it does.
    pub fn watch(&mut self, request: &Request) -> u64 {
        self.watches.watch(&mut self.node, request, self.calls.last_at)
    }

    /// Ends a watch.
    pub fn unwatch(&mut self, watch: u64) {
        self.watches.unwatch(&mut self.node, watch);
    }

    /// The watches whose reads may have another answer than when this was last called, or than when they began.
    pub fn changed(&mut self, turn: &Turn<'_>) -> Vec<u64> {
        self.watches.changed(&mut self.node, turn)
    }

    /// Makes the next delta start from the present state.
    pub fn reset_journal(&mut self) {
        self.journal.reset(&mut self.node);
    }

    /// Returns the changes since the last call as one unsealed part per writer, or `None` if they
    /// are so large that the host should store a checkpoint instead.
    pub fn take_journal(&mut self) -> Option<Vec<Part>> {
        self.journal.take(&mut self.node)
    }

    /// Has it seal and open with these keys. To be called right after its start.
    pub fn set_cluster_keys(&mut self, keys: ClusterKeys) {
        self.sealing.set_keys(keys);
    }

    /// How the keys fit what was loaded and replayed.
    pub fn key_state(&self) -> &KeyState {
        self.sealing.state()
    }

    /// Seals a part of [`Self::save`].
    pub fn seal_part(&self, chunk: Vec<u8>, turn: &mut Turn<'_>) -> Vec<u8> {
        self.sealing.seal_part(chunk, turn)
    }
}
