//! Stored state: pieces for the host to store, pieces that it loads again, and the state that a replica itself kept
//! over a long freeze.

use dayfly_crypto::Place;

use super::Replica;
use super::deadlines::Deadline;
use crate::effect::{Effects, Part, Route, Saved};
use crate::ids::digest::Digest;
use crate::repair::{LOADING_MS, LOADING_TOLD_MS};
use crate::store::Range;
use crate::structures::codec::CodecError;
use crate::time::Turn;
use crate::wire::frame::{Body, Combined};
use crate::wire::writes::Writes;

/// Shorter loading is not announced. Well below the time that a newcomer waits.
const LOADING_QUIET_MS: u64 = 200;

impl Replica {
    /// The pieces that changed since a version, not yet sealed.
    pub fn save(&mut self, since: u64) -> Saved {
        let mut parts = Vec::new();
        for (block, range) in self.node.store.changed_since(since) {
            for piece in self.node.store.walk_down(range, None, usize::MAX).filter(|piece| !piece.chunk.is_empty()) {
                let key = format!("{:032x}-{block:x}", { range.low.writer.0 });
                parts.push(Part { key, chunk: piece.chunk.encode() });
            }
        }
        // Versions are limited, and a host may call this for every read.
        let is_current = parts.is_empty() && since != 0 && since != u64::MAX;
        Saved { version: if is_current { since } else { self.node.store.end_save_version() }, parts }
    }

    /// Joins a stored piece.
    pub fn load(&mut self, chunk: &[u8], turn: &mut Turn<'_>) -> Result<Effects, CodecError> {
        self.begin(turn);
        let chunk = self
            .sealing
            .unseal_stored(&mut self.node, chunk, &[Place::Storage])
            .ok_or(CodecError::Broken("cannot decrypt"))?;
        let before = self.node.store.root();
        self.node.join_writes(Writes::of_chunk(&chunk)?, turn);
        self.note_joined_piece(before);
        self.collector.note_loaded();
        self.tell_loading(turn);
        Ok(self.effects(turn))
    }

    /// Joins messages of the log.
    pub fn replay(&mut self, bodies: &[Vec<u8>], end: bool, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        let before = self.node.store.root();
        for body in bodies {
            let Some(body) = self.sealing.unseal_replayed(&mut self.node, body) else { continue };
            let Some((frame, writes)) = self.open(&body) else { continue };
            self.sealing.note_replayed(&self.node, frame.log.snapshot, frame.complete);
            self.node.log.merge(frame.log);
            match frame.body {
                Body::Delta(_) | Body::Lease(_) if self.log_check.wants_replay() => {
                    let chunk = writes.into_chunk();
                    self.log_check.note(&chunk);
                    self.node.join(&chunk, None, turn);
                }
                // Shares are not logged, but a host may have stored some beside its checkpoint.
                Body::Delta(_) | Body::Share(_) | Body::Lease(_) => self.node.join_writes(writes, turn),
                Body::Combined(Combined { members: _, tally, chunk: _ }) => {
                    self.node.join_writes(writes, turn);
                    self.anti_entropy.join_tally(&mut self.node, tally);
                }
                // Outdated leases, and frames that are not logged.
                Body::Beat | Body::Wake | Body::Ask(_) | Body::Answer(_) | Body::Members(_) | Body::SnapshotDue => {}
                Body::Link(_) | Body::Near(_) | Body::Probe(_) | Body::Handover(_) | Body::Fire(..) => {}
            }
        }
        self.note_joined_piece(before);
        if end && self.sealing.has_opened_log(&self.node) {
            // It may be awake already, and not be woken again for long.
            self.node.loading.announce_at = None;
            self.node.repair.end_replay();
            self.node.log.end_replay();
            if self.log_check.end_replay(&self.node.store, self.node.log.mark().snapshot, turn.now) {
                self.node.log.make_due();
            }
            self.work(turn);
        } else {
            self.tell_loading(turn);
        }
        self.effects(turn)
    }

    /// One piece of a checkpoint or the log can bring a value whose deletion or deadline is in
    /// another, and a log can end in an unfinished snapshot. A replica that is asleep or
    /// bootstrapping decides nothing between two pieces anyway.
    fn note_joined_piece(&mut self, root_before: Digest) {
        if self.node.is_awake && self.node.repair.is_complete() && self.node.store.root() != root_before {
            self.node.inbox_check.require();
        }
    }

    /// The log may lack what this replica has.
    pub fn doubt_log(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        if self.node.config.log_bytes > 0 {
            self.log_check.doubt();
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Announces from time to time that stored state is being loaded, or a newcomer could take the database for new meanwhile.
    fn tell_loading(&mut self, turn: &Turn<'_>) {
        if self.node.repair.is_complete() || self.node.overlay.is_some() {
            return;
        }
        let at = *self.node.loading.announce_at.get_or_insert(turn.now.plus_ms(LOADING_QUIET_MS));
        if at > turn.now {
            return;
        }
        self.node.loading.announce_at = Some(turn.now.plus_ms(LOADING_TOLD_MS));
        // A lease for as long as the announcement counts. An awake replica has a longer one already.
        self.node.awake_until = self.node.awake_until.max(turn.now.plus_ms(LOADING_MS));
        // Not through the combiner, which would only forward the record.
        self.node.send(Route::Everyone, Body::Wake, None, turn);
    }

    /// Called when this replica is complete again. If no other replica had the database, or only one that was begun meanwhile, the state
    /// from before the long freeze is the database, or a part of it.
    pub(super) fn recall_asleep(&mut self) {
        let Some(asleep) = self.node.loading.asleep.take() else { return };
        if self.node.repair.found_nobody() || asleep.context().all(|(writer, _)| self.node.store.seen(writer).is_none())
        {
            for piece in asleep.walk_down(Range::ALL, None, self.node.config.frame_bytes as usize) {
                self.node.store.join(&piece.chunk);
            }
            self.node.recent_roots.note(self.node.store.root());
        }
    }

    /// Checks a log that is in doubt, and requests a snapshot from the combiner if one is due. As combiner, writes the next pieces of one.
    pub(super) fn tend_log(&mut self, turn: &mut Turn<'_>) {
        if self.is_due(Deadline::LogCheck, turn.now) {
            self.log_check.begin_replay(&self.node.store);
        }
        if self.node.log.asks(turn) {
            self.node.send(Route::Combiner, Body::SnapshotDue, None, turn);
        }
        if self.is_due(Deadline::Snapshot, turn.now) {
            // As before a response: no own write may arrive by other ways before its frame.
            self.node.flush(turn);
        }
        let fill_bytes = self.node.config.frame_bytes as usize;
        while let Some(piece) = self.node.log.next_piece(&self.node.store, fill_bytes, turn.now) {
            let body = self.node.encode(Body::Delta(piece.chunk), turn);
            let bytes = body.len();
            let frame = self.node.send_encoded(Route::Log, body, None);
            self.node.log.sent(frame, bytes, piece.covers);
        }
    }
}
