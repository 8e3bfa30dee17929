//! Serves hosts whose replicas share one store: skips stored writes, and rebuilds stored values in
//! small steps.

use dayfly_crypto::SealDestination;

use super::{Replica, repair};
use crate::effect::{Effects, Part, Route};
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::DotSet;
use crate::store::DotRange;
use crate::structures::codec::CodecError;
use crate::time::{Timestamp, Turn};
use crate::wire::chunk::Chunk;
use crate::wire::frame::{Frame, FrameBody};

/// How long siblings count as busy after a write. The heartbeat that follows the last comes later.
const BUSY_MS: u64 = 400;
/// The target size of a part from [`Replica::scan`].
const PART_BYTES: usize = 64 << 10;
/// An upper bound for what a part takes beside its chunk: its key, the lengths and the seal.
const PART_OVERHEAD_BYTES: usize = 128;

/// One step of a pass over the whole state.
pub struct Scanned {
    /// The unencrypted parts.
    pub parts: Vec<Part>,
    /// Where the next step begins, or `None` at the end of the state.
    pub next: Option<String>,
}

impl Replica {
    /// Omits the writes of a broadcast frame from the journal. Ignores any other message.
    ///
    /// The digests of siblings are ignored while any of them is writing. They would differ by the
    /// writes in flight, and each needless repair scans the whole state.
    pub fn note_stored_frame(&mut self, body: &[u8], now: Timestamp) {
        let Some(plain) = self.sealing.peek(&self.node, body, SealDestination::Everyone) else { return };
        if let Ok((Frame { body: FrameBody::Delta(_), sender, .. }, writes)) =
            Frame::open(&plain, &self.node.config.cluster)
        {
            self.journal.note_stored(&writes.into_chunk());
            self.node.siblings_busy_until = now.plus_ms(BUSY_MS);
            self.node.members.observe(&sender, now);
            self.node.members.mark_sibling(&sender.name);
            self.node.repair.dismiss(&sender.name);
        }
    }

    /// Omits the contents of a stored part from the journal. Ignores a corrupt part.
    pub fn note_stored_part(&mut self, part: &[u8]) {
        if let Ok(chunk) = self.decode_part(part) {
            self.journal.note_stored(&chunk);
        }
    }

    /// Finishes the bootstrap of a replica that has loaded the state of a running, complete one.
    pub fn finish_bootstrap(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        if !self.node.is_awake {
            self.node.repair.finish_bootstrap();
            self.node.siblings_busy_until = turn.now.plus_ms(BUSY_MS);
            repair::request_members(&mut self.node, Route::Anyone, turn);
        }
        self.effects(turn)
    }

    /// Continues a bootstrap as if no peer had responded in time.
    pub fn end_search(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.node.repair.end_search();
        self.work(turn);
        self.effects(turn)
    }

    /// Returns one unencrypted chunk with the present state of all dots that these parts describe.
    pub fn merge_parts(&self, parts: &[Vec<u8>]) -> Result<Vec<u8>, CodecError> {
        let mut dots = DotSet::default();
        for part in parts {
            self.decode_part(part)?.parts.iter().for_each(|it| dots.extend_writer(it.writer, &it.context));
        }
        Ok(self.node.store.extract(&dots).encode())
    }

    /// Returns the parts that follow `cursor`, up to `max_bytes` but at least one. An invalid
    /// cursor starts the pass again.
    pub fn scan(&self, cursor: Option<&str>, max_bytes: usize) -> Scanned {
        let (store, end) = (&self.node.store, cursor.and_then(parse_cursor).unwrap_or(DotRange::ALL.high));
        let writers = store.context().rev().map(|(writer, _)| writer).skip_while(|writer| *writer > end.writer);
        let range_of = |writer| {
            let dot = |seq| Dot { writer, seq: Seq(seq) };
            DotRange { low: dot(0), high: dot(u64::MAX).min(end) }
        };
        let ranges = writers.map(range_of).filter(|range| !range.is_empty());
        let pieces = ranges.flat_map(|range| store.walk_down(range, None, PART_BYTES.min(max_bytes)));
        let (mut parts, mut bytes) = (Vec::new(), 0);
        for piece in pieces.filter(|piece| !piece.chunk.is_empty()) {
            let chunk = piece.chunk.encode();
            bytes += chunk.len() + PART_OVERHEAD_BYTES;
            if bytes > max_bytes && !parts.is_empty() {
                return Scanned { parts, next: Some(format_cursor(piece.covers.high)) };
            }
            parts.push(Part { key: format_cursor(piece.covers.low), chunk });
        }
        Scanned { parts, next: None }
    }

    pub(super) fn decode_part(&self, part: &[u8]) -> Result<Chunk, CodecError> {
        let plain = self.sealing.peek(&self.node, part, SealDestination::Storage);
        Chunk::decode(&plain.ok_or(CodecError::Malformed("cannot decrypt"))?)
    }
}

/// Formats a dot with a fixed width, so that cursors sort like their dots.
pub(super) fn format_cursor(Dot { writer: WriterId(writer), seq: Seq(seq) }: Dot) -> String {
    format!("{writer:032x}-{seq:016x}")
}

pub(super) fn parse_cursor(text: &str) -> Option<Dot> {
    let (writer, seq) = text.split_once('-')?;
    Some(Dot { writer: WriterId(u128::from_str_radix(writer, 16).ok()?), seq: Seq(u64::from_str_radix(seq, 16).ok()?) })
}
