//! The methods of `Replica` that delegate a WIT interface to a single feature.

use dayfly_crypto::ClusterKeys;

use super::Replica;
use super::sealing::KeyState;
use crate::config::KeyLimits;
use crate::dissemination::overlay;
use crate::dissemination::overlay::{OverlayError, OverlayState};
use crate::effect::{Effects, FrameId, Part};
use crate::http::Request;
use crate::ids::dot::WriterId;
use crate::time::Turn;
use crate::triggers::call::{TriggerCall, TriggerCallReply};
use crate::triggers::url::TriggerHosts;
use crate::types::idempotency::IdempotencyRetention;
use crate::wire::frame::Frame;

impl Replica {
    /// Sets the lifetime and the memory budget for idempotency keys recorded from now on.
    pub fn limit_keys(&mut self, limits: KeyLimits) {
        self.node.writer.key_retention = IdempotencyRetention::new(limits, self.node.config.store_bytes);
    }

    /// Reports that the host has reconnected to the broker, so frames may have been missed.
    pub fn reconnected(&mut self) {
        self.calls.has_reconnected = true;
        self.node.inbox_check.invalidate();
        self.node.log.fail_replay(self.calls.last_at);
        self.log_check.fail_replay(&self.node.store, self.calls.last_at);
    }

    /// Returns the former and the new id of each frame in the latest resend.
    pub fn latest_resend(&self) -> &[(FrameId, FrameId)] {
        &self.node.outbox.latest_resend
    }

    /// Disables folding in the whole cluster while this replica is a member.
    pub fn hold_folding(&mut self) {
        self.node.holds_folding = true;
    }

    /// Returns a counter that changes whenever the result of [`Self::is_part_retired`] may have
    /// changed.
    pub fn folding_generation(&self) -> u64 {
        self.node.fold_generation
    }

    /// Returns whether the checkpoint part with this key belongs to a folded writer and can be
    /// deleted.
    pub fn is_part_retired(&self, key: &str) -> bool {
        writer_of(key).is_some_and(|writer| self.node.store.is_retired(writer))
    }

    /// Returns whether the state has writes of the writer in a part's key, or else of any writer.
    pub fn has_writer(&self, key: Option<&str>) -> bool {
        let store = &self.node.store;
        match key.and_then(writer_of) {
            Some(writer) => store.seen(writer).is_some() || store.is_retired(writer),
            None => store.writer_count() > 0,
        }
    }

    /// Returns whether the state has seen every dot of a checkpoint part.
    pub fn has_seen_part(&self, part: &[u8]) -> bool {
        let Ok(chunk) = self.decode_part(part) else { return false };
        self.node.store.has_seen_all(&chunk.parts.into_iter().map(|part| (part.writer, part.context)).collect())
    }

    /// Sets the hosts that trigger webhooks may call.
    pub fn allow_calls(&mut self, hosts: TriggerHosts) {
        self.triggers.allow_calls(hosts);
    }

    /// Returns the webhook calls that the host should start. Each call is returned only once.
    pub fn take_calls(&mut self) -> Vec<TriggerCall> {
        self.triggers.take_calls()
    }

    /// Handles the response to a webhook call, or the reason why the call failed.
    pub fn settle_call(&mut self, id: u64, outcome: Result<TriggerCallReply, String>, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.triggers.end_call(&mut self.node, id, outcome, turn);
        self.work(turn);
        self.effects(turn)
    }

    /// Sets the overlay neighbours, to which writes are sent once per interval. An empty list
    /// returns to broadcasting.
    pub fn set_neighbours(
        &mut self,
        neighbours: &[String],
        interval_ms: u32,
        turn: &mut Turn<'_>,
    ) -> Result<Effects, OverlayError> {
        overlay::check(&self.node.name, neighbours, interval_ms)?;
        if (self.node.config.log_bytes > 0 || self.node.bucket.is_some()) && !neighbours.is_empty() {
            return Err(OverlayError::incompatible_with_log());
        }
        self.begin(turn);
        self.node.link_to(neighbours, interval_ms, turn);
        if self.node.is_awake {
            self.work(turn);
        }
        Ok(self.effects(turn))
    }

    /// Returns the overlay state if neighbours are set, for inspection by tests.
    pub fn overlay(&self) -> Option<&OverlayState> {
        self.node.overlay.as_ref()
    }

    /// Returns the number of live entries in an encoded frame, or `None` if it is not a valid frame
    /// of this cluster.
    pub fn elements(&self, body: &[u8]) -> Option<u64> {
        let frame = Frame::decode(body, &self.node.config.cluster).ok()?;
        Some(frame.body.entry_count() as u64)
    }

    /// Starts watching a read request. Returns the id that [`Replica::changed`] reports when the
    /// response may have changed.
    pub fn watch(&mut self, request: &Request) -> u64 {
        self.watches.watch(&mut self.node, request, self.calls.last_at)
    }

    /// Cancels a watch.
    pub fn unwatch(&mut self, watch: u64) {
        self.watches.unwatch(&mut self.node, watch);
    }

    /// Returns the watches whose responses may have changed since the last call or since they were
    /// started.
    pub fn changed(&mut self, turn: &Turn<'_>) -> Vec<u64> {
        self.watches.changed(&mut self.node, turn)
    }

    /// Discards the changes made so far from the journal, so that `take_journal` returns only later
    /// ones.
    pub fn reset_journal(&mut self) {
        self.journal.reset(&mut self.node);
    }

    /// Returns the state changes since the last call, as one unencrypted checkpoint part per
    /// writer. Returns `None` if the changes are so large that the host should store a whole
    /// checkpoint instead.
    pub fn take_journal(&mut self) -> Option<Vec<Part>> {
        self.journal.take(&mut self.node)
    }

    /// Sets the cluster keys for encrypting and decrypting. Must be called right after `start`.
    pub fn set_cluster_keys(&mut self, keys: ClusterKeys) {
        self.sealing.set_keys(keys);
    }

    /// Returns whether the cluster keys could decrypt the loaded checkpoint and the replayed log.
    pub fn key_state(&self) -> &KeyState {
        self.sealing.state()
    }

    /// Encrypts a checkpoint part returned by [`Self::save`].
    pub fn seal_part(&self, chunk: Vec<u8>, turn: &mut Turn<'_>) -> Vec<u8> {
        self.sealing.seal_part(chunk, turn)
    }
}

/// Returns the writer in the key of a checkpoint part.
fn writer_of(key: &str) -> Option<WriterId> {
    u128::from_str_radix(key.split('-').next()?, 16).ok().map(WriterId)
}
