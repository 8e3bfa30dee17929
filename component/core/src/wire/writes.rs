//! The writes in a frame, decoded while they are joined. Decoded they take several times their size in the frame, and a
//! component never gives memory back.

use crate::ids::dot::{Era, WriterId};
use crate::ids::intervals::Intervals;
use crate::structures::codec::{CodecError, Reader};
use crate::values::cell::Cell;
use crate::wire::brief::{BriefParts, Name};
use crate::wire::chunk::{Chunk, ChunkEntries, ChunkPart, Parts};

/// The parts decoded at once: enough for most chunks, and few enough to take some 20 KiB.
const AT_ONCE: usize = 256;

/// A chunk that is still encoded. All of it was checked.
pub struct Writes<'a> {
    /// All cells, and the latest parts.
    read: Chunk,
    /// Whether these parts were given out.
    is_given: bool,
    rest: Rest<'a>,
}

#[derive(Clone)]
enum Rest<'a> {
    None,
    Chunk(Parts<'a>),
    /// With complete ids of writers. Has the one before.
    Brief(BriefParts<'a>, Option<WriterId>),
}

impl<'a> Writes<'a> {
    pub fn none() -> Self {
        Self { read: Chunk::default(), is_given: false, rest: Rest::None }
    }

    /// Of an encoded [`Chunk`]. Whatever breaks its invariant or a bound is refused.
    pub fn of_chunk(bytes: &'a [u8]) -> Result<Self, CodecError> {
        let (cells, parts) = Parts::of(bytes)?;
        let count = parts.count();
        Self::begin(cells, Rest::Chunk(parts), count)
    }

    /// Of a [`crate::wire::brief::Brief`] without heads, to the end of the reader.
    pub fn of_brief(era: Era, reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let (cells, parts) = BriefParts::of(era, reader)?;
        let count = parts.count();
        Self::begin(cells, Rest::Brief(parts, None), count)
    }

    /// Decodes the first parts, and checks the others.
    fn begin(cells: Vec<Cell>, mut rest: Rest<'a>, count: usize) -> Result<Self, CodecError> {
        let mut parts = Vec::with_capacity(count.min(AT_ONCE));
        while let Some(part) = rest.read(&cells)? {
            parts.push(part);
            if parts.len() == AT_ONCE {
                let mut ahead = rest.clone();
                while ahead.walk(&cells, None)?.is_some() {}
                rest.trust();
                break;
            }
        }
        Ok(Self { read: Chunk { cells, parts }, is_given: false, rest })
    }

    /// The next parts, with all cells; `None` at the end.
    pub fn read_some(&mut self) -> Option<&Chunk> {
        if std::mem::replace(&mut self.is_given, true) {
            self.read.parts.clear();
            self.read_up_to(AT_ONCE);
        }
        (!self.read.is_empty()).then_some(&self.read)
    }

    /// All parts at once. None may have been given out.
    pub fn into_chunk(mut self) -> Chunk {
        self.read_up_to(usize::MAX);
        self.read
    }

    fn read_up_to(&mut self, count: usize) {
        let Self { read: Chunk { cells, parts }, rest, .. } = self;
        parts.extend(std::iter::from_fn(|| rest.read(cells).expect("all of it was checked")).take(count));
    }
}

impl Chunk {
    /// Decodes what [`Self::encode`] gives. Whatever breaks the invariant or a bound is refused.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(Writes::of_chunk(bytes)?.into_chunk())
    }
}

impl Rest<'_> {
    fn read(&mut self, cells: &[Cell]) -> Result<Option<ChunkPart>, CodecError> {
        let mut entries = ChunkEntries::new();
        let part = self.walk(cells, Some(&mut entries))?;
        Ok(part.map(|(writer, context)| ChunkPart { writer, context, entries }))
    }

    /// As [`Parts::trust`].
    fn trust(&mut self) {
        match self {
            Self::None => {}
            Self::Chunk(parts) => parts.trust(),
            Self::Brief(parts, _) => parts.trust(),
        }
    }

    /// As [`Parts::walk`].
    fn walk(
        &mut self,
        cells: &[Cell],
        entries: Option<&mut ChunkEntries>,
    ) -> Result<Option<(WriterId, Intervals)>, CodecError> {
        match self {
            Self::None => Ok(None),
            Self::Chunk(parts) => parts.walk(cells, entries),
            Self::Brief(parts, last) => match parts.walk(cells, entries)? {
                None => Ok(None),
                Some((Name::Full(writer), context)) if last.is_none_or(|last| last < writer) => {
                    *last = Some(writer);
                    Ok(Some((writer, context)))
                }
                Some((Name::Full(_), _)) => Err(CodecError::Broken("writers are not in ascending order")),
                Some((Name::Head(_), _)) => Err(CodecError::Broken("unexpected abbreviated writer ids")),
            },
        }
    }
}
