//! Decodes the writes in a frame incrementally while they are joined. Decoded writes take several
//! times their encoded size, and WebAssembly memory never shrinks.

use crate::ids::dot::{Era, WriterId};
use crate::ids::intervals::Intervals;
use crate::structures::codec::{ByteReader, CodecError};
use crate::values::cell::Cell;
use crate::wire::chunk::{Chunk, ChunkEntries, ChunkPart, ChunkPartReader};
use crate::wire::compact::{CompactPartReader, WriterRef};

/// How many parts of a chunk (one per writer) are decoded at a time. Most chunks fit in one such
/// batch, which takes about 20 KiB.
const BATCH_PARTS: usize = 256;

/// A fully validated chunk that is decoded on demand.
pub struct EncodedWrites<'a> {
    /// The data decoded so far: the chunk's full table of entry locations (`cells`), and the
    /// current batch of per-writer parts.
    read: Chunk,
    /// Whether the current batch has already been returned to the caller.
    is_returned: bool,
    rest: RemainingParts<'a>,
}

#[derive(Clone)]
enum RemainingParts<'a> {
    None,
    Chunk(ChunkPartReader<'a>),
    /// The undecoded remainder of a `CompactDelta` whose writer ids are all written in full. The
    /// second field is the last writer id decoded, used to check that the ids are sorted.
    Compact(CompactPartReader<'a>, Option<WriterId>),
}

impl<'a> EncodedWrites<'a> {
    pub fn none() -> Self {
        Self { read: Chunk::default(), is_returned: false, rest: RemainingParts::None }
    }

    /// Validates an encoded [`Chunk`]. Fails if it violates an invariant or a limit.
    pub fn of_chunk(bytes: &'a [u8]) -> Result<Self, CodecError> {
        let (cells, parts) = ChunkPartReader::of(bytes)?;
        let count = parts.count();
        Self::begin(cells, RemainingParts::Chunk(parts), count)
    }

    /// Validates an encoded `CompactDelta` in the rest of `reader`. Fails if any writer id is
    /// abbreviated.
    pub fn of_compact(era: Era, reader: &mut ByteReader<'a>) -> Result<Self, CodecError> {
        let (cells, parts) = CompactPartReader::of(era, reader)?;
        let count = parts.count();
        Self::begin(cells, RemainingParts::Compact(parts, None), count)
    }

    /// Decodes the data of the first `BATCH_PARTS` writers, and only validates that of the others.
    fn begin(cells: Vec<Cell>, mut rest: RemainingParts<'a>, count: usize) -> Result<Self, CodecError> {
        let mut parts = Vec::with_capacity(count.min(BATCH_PARTS));
        while let Some(part) = rest.read(&cells)? {
            parts.push(part);
            if parts.len() == BATCH_PARTS {
                let mut ahead = rest.clone();
                while ahead.walk(&cells, None)?.is_some() {}
                rest.trust();
                break;
            }
        }
        Ok(Self { read: Chunk { cells, parts }, is_returned: false, rest })
    }

    /// Decodes the next batch of per-writer parts, or returns `None` at the end. Each returned
    /// chunk includes the full table of entry locations (`cells`).
    pub fn read_some(&mut self) -> Option<&Chunk> {
        if std::mem::replace(&mut self.is_returned, true) {
            self.read.parts.clear();
            self.read_up_to(BATCH_PARTS);
        }
        (!self.read.is_empty()).then_some(&self.read)
    }

    /// Decodes the whole chunk. Must not be called after `read_some`.
    pub fn into_chunk(mut self) -> Chunk {
        self.read_up_to(usize::MAX);
        self.read
    }

    fn read_up_to(&mut self, count: usize) {
        let Self { read: Chunk { cells, parts }, rest, .. } = self;
        parts.extend(std::iter::from_fn(|| rest.read(cells).expect("the chunk was validated")).take(count));
    }
}

impl Chunk {
    /// Decodes the output of [`Self::encode`]. Fails if it violates an invariant or a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(EncodedWrites::of_chunk(bytes)?.into_chunk())
    }
}

impl RemainingParts<'_> {
    fn read(&mut self, cells: &[Cell]) -> Result<Option<ChunkPart>, CodecError> {
        let mut entries = ChunkEntries::new();
        let part = self.walk(cells, Some(&mut entries))?;
        Ok(part.map(|(writer, context)| ChunkPart { writer, context, entries }))
    }

    /// Skips validation of the remaining payloads. See [`ChunkPartReader::trust`].
    fn trust(&mut self) {
        match self {
            Self::None => {}
            Self::Chunk(parts) => parts.trust(),
            Self::Compact(parts, _) => parts.trust(),
        }
    }

    /// Decodes or validates the next part. See [`ChunkPartReader::walk`].
    fn walk(
        &mut self,
        cells: &[Cell],
        entries: Option<&mut ChunkEntries>,
    ) -> Result<Option<(WriterId, Intervals)>, CodecError> {
        match self {
            Self::None => Ok(None),
            Self::Chunk(parts) => parts.walk(cells, entries),
            Self::Compact(parts, last) => match parts.walk(cells, entries)? {
                None => Ok(None),
                Some((WriterRef::Full(writer), context)) if last.is_none_or(|last| last < writer) => {
                    *last = Some(writer);
                    Ok(Some((writer, context)))
                }
                Some((WriterRef::Full(_), _)) => Err(CodecError::Malformed("writer ids are not in ascending order")),
                Some((WriterRef::WriterPrefix(_), _)) => {
                    Err(CodecError::Malformed("unexpected abbreviated writer ids"))
                }
            },
        }
    }
}
