//! The message that transfers a writer id from a departing replica to a successor. See
//! `replica/node/writer_id.rs`.

use std::collections::BTreeSet;

use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};

/// Grants the recipient the exclusive right to continue writing under a writer id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The recipient's incarnation. The frame may be redelivered to a later incarnation, which must
    /// ignore it.
    pub to: u64,
    /// A random id for this transfer. It distinguishes a redelivered frame from a later transfer of
    /// the same writer id.
    pub number: u64,
    /// The last dot created under the transferred writer id.
    pub last: Dot,
    /// Hashes of the counters that were incremented under this writer id. If the recipient restarts
    /// its total from zero in one of them, it must first write a marker entry. Otherwise a deletion
    /// of the old total could affect the new one.
    pub counters: BTreeSet<u32>,
}

impl Handover {
    /// Peers would apply the TTL rules of 0.2.0 to new writes under one of its ids, so a decoded
    /// handover of such an id is discarded.
    pub fn is_obsolete(&self) -> bool {
        self.last.writer.merges_ttls()
    }

    /// Appends the encoding of the handover.
    pub fn write(&self, out: &mut ByteWriter) {
        out.wide(self.last.writer.0);
        [self.last.seq.0, self.to, self.number].into_iter().for_each(|number| out.number(number));
        self.counters.iter().for_each(|hash| out.number((*hash).into()));
    }

    /// Decodes a handover from the rest of `reader`.
    pub fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let last = Dot { writer: WriterId(reader.wide()?), seq: Seq(reader.number()?) };
        let (to, number, mut counters) = (reader.number()?, reader.number()?, BTreeSet::new());
        while !reader.is_empty() {
            let hash = reader.small()?;
            if counters.last().is_some_and(|last| *last >= hash) {
                return Err(CodecError::Malformed("counters are not in ascending order"));
            }
            counters.insert(hash);
        }
        Ok(Self { to, number, last, counters })
    }
}
