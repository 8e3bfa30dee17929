//! Stored state: pieces for the host to store, pieces that it loads again, and the state that a replica itself kept
//! over a long freeze.

use dayfly_crypto::Place;

use super::Replica;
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
        for (block, range) in self.store.changed_since(since) {
            for piece in self.store.walk_down(range, None, usize::MAX).filter(|piece| !piece.chunk.is_empty()) {
                let key = format!("{:032x}-{block:x}", { range.low.writer.0 });
                parts.push(Part { key, chunk: piece.chunk.encode() });
            }
        }
        // Versions are limited, and a host may call this for every read.
        let is_current = parts.is_empty() && since != 0 && since != u64::MAX;
        Saved { version: if is_current { since } else { self.store.end_save_version() }, parts }
    }

    /// Joins a stored piece.
    pub fn load(&mut self, chunk: &[u8], turn: &mut Turn<'_>) -> Result<Effects, CodecError> {
        self.begin(turn);
        let chunk = self.unseal_stored(chunk, &[Place::Storage]).ok_or(CodecError::Broken("its seal"))?;
        let before = self.store.root();
        self.join_writes(Writes::of_chunk(&chunk)?, turn);
        self.note_joined_piece(before);
        self.collector.has_loaded = true;
        self.tell_loading(turn);
        Ok(self.effects(turn))
    }

    /// Joins messages of the log.
    pub fn replay(&mut self, bodies: &[Vec<u8>], end: bool, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        let before = self.store.root();
        for body in bodies {
            let Some(body) = self.unseal_replayed(body) else { continue };
            let Some((frame, writes)) = self.open(&body) else { continue };
            self.note_replayed(frame.log.snapshot, frame.complete);
            self.log.merge(frame.log);
            match frame.body {
                Body::Delta(_) | Body::Lease(_) if self.log_check.wants_replay() => {
                    let chunk = writes.into_chunk();
                    self.log_check.note(&chunk);
                    self.join(&chunk, None, turn);
                }
                // Shares are not logged, but a host may have stored some beside its checkpoint.
                Body::Delta(_) | Body::Share(_) | Body::Lease(_) => self.join_writes(writes, turn),
                Body::Combined(Combined { members: _, tally, chunk: _ }) => {
                    self.join_writes(writes, turn);
                    self.join_tally(tally);
                }
                // Outdated leases, and frames that are not logged.
                Body::Beat | Body::Wake | Body::Ask(_) | Body::Answer(_) | Body::Members(_) | Body::SnapshotDue => {}
                Body::Link(_) | Body::Near(_) | Body::Probe(_) | Body::Handover(_) | Body::Fire(..) => {}
            }
        }
        self.note_joined_piece(before);
        if end && self.has_opened_log() {
            // It may be awake already, and not be woken again for long.
            self.tell_loading_at = None;
            self.repair.end_replay();
            self.log.end_replay();
            if self.log_check.end_replay(&self.store, self.log.mark().snapshot, turn.now) {
                self.log.make_due();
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
        if self.is_awake && self.repair.is_complete() && self.store.root() != root_before {
            self.inbox_check.require();
        }
    }

    /// The log may lack what this replica has.
    pub fn doubt_log(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        if self.config.log_bytes > 0 {
            self.log_check.doubt();
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Announces from time to time that stored state is being loaded, or a newcomer could take the database for new meanwhile.
    fn tell_loading(&mut self, turn: &Turn<'_>) {
        if self.repair.is_complete() || self.overlay.is_some() {
            return;
        }
        let at = *self.tell_loading_at.get_or_insert(turn.now.plus_ms(LOADING_QUIET_MS));
        if at > turn.now {
            return;
        }
        self.tell_loading_at = Some(turn.now.plus_ms(LOADING_TOLD_MS));
        // A lease for as long as the announcement counts. An awake replica has a longer one already.
        self.awake_until = self.awake_until.max(turn.now.plus_ms(LOADING_MS));
        // Not through the combiner, which would only forward the record.
        self.send(Route::Everyone, Body::Wake, None, turn);
    }

    /// Whether stored state is still to be joined.
    pub(super) fn is_loading(&self) -> bool {
        self.tell_loading_at.is_some() || self.asleep.is_some()
    }

    /// Called when this replica is complete again. If no other replica had the database, or only one that was begun meanwhile, the state
    /// from before the long freeze is the database, or a part of it.
    pub(super) fn recall_asleep(&mut self) {
        let Some(asleep) = self.asleep.take() else { return };
        if self.repair.found_nobody() || asleep.context().all(|(writer, _)| self.store.seen(writer).is_none()) {
            for piece in asleep.walk_down(Range::ALL, None, self.config.frame_bytes as usize) {
                self.store.join(&piece.chunk);
            }
            self.recent_roots.note(self.store.root());
        }
    }
}
