//! A writer id on its way from a replica that has left to a successor (see `replica/node/writer_id.rs`).

use std::collections::BTreeSet;

use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::codec::{CodecError, Reader, Writer};

/// The right to go on writing under an id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The incarnation of the receiver: a later one of the same name may be delivered the frame again.
    pub to: u64,
    /// Random, so that a repeated frame can be told from a later handover of the same id.
    pub number: u64,
    /// The last dot that was made.
    pub last: Dot,
    /// Hashes of the counters in which it has or had a total. To begin again there takes a restart marker.
    pub counters: BTreeSet<u32>,
}

impl Handover {
    /// Appends it.
    pub fn write(&self, out: &mut Writer) {
        out.wide(self.last.writer.0);
        [self.last.seq.0, self.to, self.number].into_iter().for_each(|number| out.number(number));
        self.counters.iter().for_each(|hash| out.number((*hash).into()));
    }

    /// Reads one, to the end of the reader.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let last = Dot { writer: WriterId(reader.wide()?), seq: Seq(reader.number()?) };
        let (to, number, mut counters) = (reader.number()?, reader.number()?, BTreeSet::new());
        while !reader.is_empty() {
            let hash = reader.small()?;
            if counters.last().is_some_and(|last| *last >= hash) {
                return Err(CodecError::Broken("counters are not in ascending order"));
            }
            counters.insert(hash);
        }
        Ok(Self { to, number, last, counters })
    }
}
