//! Saves and loads checkpoints, and replays the broker log.

use dayfly_crypto::SealDestination;

use super::Replica;
use super::deadlines::Deadline;
use crate::effect::{Effects, Part, Route, Saved};
use crate::ids::digest::Digest;
use crate::repair::{LOADING_ANNOUNCE_MS, LOADING_MS};
use crate::structures::codec::CodecError;
use crate::time::Turn;
use crate::wire::frame::{Combined, FrameBody};
use crate::wire::writes::EncodedWrites;

/// A replica notifies its peers that it is loading stored data only once loading has taken this
/// long. This is well below the time that a bootstrapping peer waits for a response.
const LOADING_QUIET_MS: u64 = 200;
/// The host recognizes the frame that completes a snapshot by its TTL (`wit/types.wit`).
const SNAPSHOT_END_TTL_MS: u32 = u32::MAX;

impl Replica {
    /// Returns the unencrypted checkpoint parts that changed since version `since`.
    pub fn save(&mut self, since: u64) -> Saved {
        let mut parts = Vec::new();
        for (block, range) in self.node.store.changed_since(since) {
            for piece in self.node.store.walk_down(range, None, usize::MAX).filter(|piece| !piece.chunk.is_empty()) {
                let key = format!("{:032x}-{block:x}", { range.low.writer.0 });
                parts.push(Part { key, chunk: piece.chunk.encode() });
            }
        }
        // Keep the checkpoint version if nothing changed. A host may call this on every read, which
        // could otherwise exhaust the version numbers.
        let is_current = parts.is_empty() && since != 0 && since != u64::MAX;
        Saved { version: if is_current { since } else { self.node.store.end_save_version() }, parts }
    }

    /// Decrypts a checkpoint part and joins it into the store.
    pub fn load(&mut self, chunk: &[u8], turn: &mut Turn<'_>) -> Result<Effects, CodecError> {
        self.begin(turn);
        self.node.send_found_values(turn);
        let chunk = self
            .sealing
            .unseal_stored(&mut self.node, chunk, &[SealDestination::Storage])
            .ok_or(CodecError::Malformed("cannot decrypt"))?;
        let before = self.node.store.root();
        self.node.join_writes(EncodedWrites::of_chunk(&chunk)?, turn);
        self.note_joined_piece(before);
        self.collector.note_loaded();
        self.node.loading.has_loaded = true;
        self.announce_loading(turn);
        Ok(self.effects(turn))
    }

    /// Joins messages from the broker log. `end` is true if they are the last ones.
    pub fn replay(&mut self, bodies: &[Vec<u8>], end: bool, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.node.send_found_values(turn);
        let before = self.node.store.root();
        for body in bodies {
            self.node.log.note_replayed(body.len());
            let Some(body) = self.sealing.unseal_replayed(&mut self.node, body) else { continue };
            let Some((frame, writes)) = self.open(&body, false) else { continue };
            self.sealing.note_replayed(&self.node, frame.log.snapshot, frame.complete);
            self.node.log.merge(frame.log);
            match frame.body {
                FrameBody::Delta(_) | FrameBody::Lease(_) if self.log_check.wants_replay() => {
                    let chunk = writes.into_chunk();
                    self.log_check.note(&chunk);
                    self.node.join(&chunk, None, turn);
                }
                // `Share` frames never appear in the broker log. They can still occur here, because
                // frames that a host saved with its checkpoint are replayed too.
                FrameBody::Delta(_) | FrameBody::Share(_) | FrameBody::Lease(_) => self.node.join_writes(writes, turn),
                FrameBody::Combined(Combined { members: _, packed, chunk: _ }) => {
                    self.node.join_writes(writes, turn);
                    self.anti_entropy.join_packed(&mut self.node, packed);
                }
                // Skip stale heartbeats and the kinds of frame that are never logged.
                FrameBody::Heartbeat
                | FrameBody::Wake
                | FrameBody::RepairRequest(_)
                | FrameBody::RepairResponse(_)
                | FrameBody::Members(_)
                | FrameBody::SnapshotDue => {}
                FrameBody::Link(_)
                | FrameBody::FastRepair(_)
                | FrameBody::Probe(_)
                | FrameBody::Handover(_)
                | FrameBody::Fire(..) => {}
            }
        }
        self.note_joined_piece(before);
        if end && self.sealing.has_opened_log(&self.node) {
            // Stop announcing to peers that this replica is loading. `wake` does so too, but a
            // replica that is already running may not get another `wake` call for a long time.
            self.node.loading.announce_at = None;
            self.node.repair.end_replay();
            self.node.log.end_replay();
            if self.log_check.end_replay(&self.node.store, self.node.log.mark().snapshot, turn.now) {
                self.node.log.make_due();
            }
            self.work(turn);
        } else {
            if end {
                // The state lacks what the host counts as replayed.
                self.node.log.abandon();
            }
            self.announce_loading(turn);
        }
        self.effects(turn)
    }

    /// If a loaded piece changed the state of a running replica, pauses triggers and folding until
    /// the replica has verified that it is up to date.
    ///
    /// The state may be inconsistent: one piece of a checkpoint or the log can hold a value whose
    /// deletion or deadline is in another, and a log can end in an unfinished snapshot. A dormant
    /// or bootstrapping replica needs no pause, since it makes no decisions between two pieces.
    fn note_joined_piece(&mut self, root_before: Digest) {
        if self.node.is_awake && self.node.repair.is_complete() && self.node.store.root() != root_before {
            self.node.inbox_check.require();
        }
    }

    /// Starts a check that the broker log contains this replica's state, for example after the
    /// broker lost data.
    pub fn doubt_log(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        if self.node.config.log_bytes > 0 {
            self.log_check.restart();
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Periodically announces that this replica is loading, so that a bootstrapping peer does not
    /// conclude that the database is new.
    fn announce_loading(&mut self, turn: &Turn<'_>) {
        if self.node.repair.is_complete() || self.node.overlay.is_some() {
            return;
        }
        let at = *self.node.loading.announce_at.get_or_insert(turn.now.plus_ms(LOADING_QUIET_MS));
        if at > turn.now {
            return;
        }
        self.node.loading.announce_at = Some(turn.now.plus_ms(LOADING_ANNOUNCE_MS));
        // Make peers count this replica as running for the next `LOADING_MS`. If it is already
        // serving requests, `awake_until` is later than that and stays unchanged.
        self.node.awake_until = self.node.awake_until.max(turn.now.plus_ms(LOADING_MS));
        // Broadcast directly, because peers learn from this frame's digest that this replica is
        // loading. The digest would be lost if the frame went through the combiner.
        self.node.send(Route::Everyone, FrameBody::Wake, None, turn);
    }

    /// Requests a snapshot that is due and pauses the one in progress, before the replica stops.
    pub(super) fn pause_log(&mut self, turn: &mut Turn<'_>) {
        if self.node.is_awake && self.node.repair.is_complete() {
            self.node.log.hasten_request(turn.now);
            self.request_snapshot_if_due(turn);
        }
        self.node.log.pause(turn.now);
    }

    fn request_snapshot_if_due(&mut self, turn: &mut Turn<'_>) {
        if !self.node.log.poll_request(turn) {
            return;
        }
        if self.node.log.may_be_ignored() {
            self.node.log.begin(None, turn.now);
        } else {
            self.node.send(Route::Combiner, FrameBody::SnapshotDue, None, turn);
        }
    }

    /// Announces to peers and later readers of the log that a snapshot is complete. Each frame's
    /// header carries the new snapshot id, which stops them from requesting another.
    pub(super) fn announce_snapshot(&mut self, turn: &Turn<'_>) {
        self.node.send(Route::Log, FrameBody::Heartbeat, Some(SNAPSHOT_END_TTL_MS), turn);
        self.node.broadcast.heartbeat_at = Some(turn.now);
    }

    /// Performs the broker log tasks that are due: checking that the log holds the local state,
    /// requesting a snapshot, and writing the next pieces of a snapshot in progress.
    pub(super) fn tick_log(&mut self, turn: &mut Turn<'_>) {
        self.node.log.note_state(self.node.store.bytes());
        if self.is_due(Deadline::LogCheck, turn.now) {
            self.log_check.begin_replay(&self.node.store);
        }
        self.request_snapshot_if_due(turn);
        if self.is_due(Deadline::Snapshot, turn.now) {
            // Send pending local writes first, so that peers do not receive them in the snapshot
            // before their regular broadcast.
            self.node.flush(turn);
        }
        let fill_bytes = self.node.config.frame_bytes as usize;
        while let Some(piece) = self.node.log.next_piece(&self.node.store, fill_bytes, turn.now) {
            let body = self.node.encode(FrameBody::Delta(piece.chunk), turn);
            let bytes = body.len();
            let frame = self.node.send_encoded(Route::Log, body, None);
            self.node.log.sent(frame, bytes, piece.covers);
        }
    }
}
