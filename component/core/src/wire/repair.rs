//! The messages of the repair protocol, with which a replica fetches missing entries from a peer,
//! and their encodings.

use crate::ids::dot::{Dot, Era, Seq, WriterId};
use crate::ids::intervals::DotSet;
use crate::ids::ranges::{DotRange, DotRanges};
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::structures::sketch::Sketch;
use crate::time::Timestamp;
use crate::wire::chunk::{Chunk, read_dot_set, write_dots};
use crate::wire::compact::CompactDelta;
use crate::wire::short_dots::{ShortDotLayout, ShortDots};

/// The offset that a requester adds to the current time to compute a request's `until_ms`. The
/// responder subtracts it to read the requester's clock.
pub const REQUEST_AHEAD_MS: u64 = 24 * 3_600_000;

/// A repair request. The responder keeps no state for it.
#[derive(Clone, Debug, PartialEq)]
pub struct RepairRequest {
    /// The requester's session id, which the response echoes.
    pub session: u64,
    /// The maximum size of the response in bytes. One frame is always allowed.
    pub budget_bytes: u32,
    /// The send time on the sender's clock, plus [`REQUEST_AHEAD_MS`]. The receiver uses it to
    /// estimate clock skew. Despite its name, it is not a deadline: clocks may differ, so the
    /// broker expires requests with a TTL instead.
    pub until_ms: u64,
    /// The data that is requested.
    pub query: RepairQuery,
}

/// Specifies which entries a repair request is for.
#[derive(Clone, Debug, PartialEq)]
pub enum RepairQuery {
    /// All entries in the given ranges.
    All {
        /// The ranges of dots to send.
        ranges: DotRanges,
        /// Whether to send the member list too.
        members: bool,
    },
    /// The entries that the requester lacks according to a sketch of its state.
    Sketched {
        /// A sketch of the requester's state. It leaves out the dots in `gaps`.
        sketch: Sketch,
        /// The known gaps in the requester's causal context.
        gaps: DotSet,
    },
    /// Requests the missing entries in one range of dots. The requester lists exactly which dots in
    /// that range it has seen and which are live.
    Described {
        /// The range of dots that is described.
        range: DotRange,
        /// The requester's seen and live dots in the range.
        description: Description,
    },
    /// Requests the entries at the listed dots, which are gaps in the requester's causal context.
    /// This is a fast path that succeeds only if the requester lacks nothing else.
    ///
    /// After a timeout, the requester retries with [`Self::Sketched`].
    Missed(ShortDots),
    /// Fast path for a requester that has no gaps in its causal context and lacks only a few
    /// entries. The responder finds them from a sketch of the requester's dots, with writer ids
    /// shortened to hashes.
    FastRepair {
        /// How many bits the sketch uses for each dot's writer id hash and sequence number.
        layout: ShortDotLayout,
        /// A sketch of the requester's state.
        sketch: Sketch,
    },
}

/// One piece of a repair response.
#[derive(Clone, Debug, PartialEq)]
pub struct RepairResponse {
    /// The session id from the request.
    pub session: u64,
    /// The range of dots that this piece covers.
    pub covers: DotRange,
    /// Whether this is the last frame of the response. The requester must send a new request for
    /// any range of dots that the response did not cover.
    pub last: bool,
    /// Whether the difference was too large to decode from the sketch, so the requester must send
    /// an exact description of its state.
    pub undecoded: bool,
    /// The number of live entries in the responder's store, used to show progress.
    pub entries: u64,
    /// Suggested split points for the dots that have not been sent yet. The requester can fetch the
    /// resulting ranges from several peers in parallel.
    pub outline: Vec<Dot>,
    /// The missing writes in the range.
    pub chunk: Chunk,
}

/// A response to [`RepairQuery::Missed`] or [`RepairQuery::FastRepair`]. It holds either all
/// missing writes or none.
#[derive(Clone, Debug, PartialEq)]
pub struct FastRepair {
    /// The session id from the request.
    pub session: u64,
    /// The missing writes, or a notice that the requester must retry with `RepairQuery::Sketched`.
    pub result: FastRepairResult,
}

/// The result of a fast-path repair request.
#[derive(Clone, Debug, PartialEq)]
pub enum FastRepairResult {
    /// The responder could not verify which writes the requester lacks, or those writes do not fit
    /// in one frame. The requester should retry with [`RepairQuery::Sketched`].
    Inconclusive,
    /// The requested writes. To save space, their real dots are omitted: each dot has a placeholder
    /// writer id, and its sequence number is the position of the real dot in the request's list.
    Missed(CompactDelta),
    /// The difference between the two replicas' states, as computed from the requester's sketch.
    Lacking {
        /// The dots that are live on the requester but removed on the responder.
        gone: ShortDots,
        /// The writes that the requester has not seen.
        chunk: CompactDelta,
    },
}

/// An exact description of a replica's state in a range of dots, without payloads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The causal context within the range.
    pub seen: DotSet,
    /// The dots in `seen` that are live.
    pub live: DotSet,
}

impl RepairRequest {
    /// Returns how many milliseconds the sender's clock is ahead of ours, or a negative number if
    /// it is behind. The result is too low by the time that the request spent in transit.
    pub fn clock_ahead_ms(&self, now: Timestamp) -> i64 {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        signed(self.until_ms).saturating_sub(signed(now.plus_ms(REQUEST_AHEAD_MS).0))
    }

    pub(super) fn write(&self, out: &mut ByteWriter) {
        out.number(self.session);
        out.number(self.budget_bytes.into());
        out.number(self.until_ms);
        match &self.query {
            RepairQuery::All { ranges, members } => {
                out.byte(0);
                out.flag(*members);
                out.number(ranges.len() as u64);
                ranges.iter().for_each(|range| write_range(out, range));
            }
            RepairQuery::Sketched { sketch, gaps } => {
                out.byte(1);
                out.bytes(&sketch.to_bytes());
                write_dots(out, gaps.iter());
            }
            RepairQuery::Described { range, description } => {
                out.byte(2);
                write_range(out, *range);
                write_dots(out, description.seen.iter());
                write_dots(out, description.live.iter());
            }
            RepairQuery::Missed(dots) => {
                out.byte(3);
                dots.write(out);
            }
            RepairQuery::FastRepair { layout, sketch } => {
                out.byte(4);
                layout.write(out);
                out.bytes(&sketch.to_bytes_of(layout.word_bytes()));
            }
        }
    }

    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let session = reader.number()?;
        let budget_bytes = reader.small()?;
        let until_ms = reader.number()?;
        let query = match reader.byte()? {
            0 => {
                let members = reader.flag()?;
                let count = reader.number()?;
                let mut list = Vec::new();
                for _ in 0..count {
                    list.push(read_range(reader)?);
                }
                let ranges: DotRanges = list.iter().copied().collect();
                if !ranges.iter().eq(list) {
                    return Err(CodecError::Malformed("ranges are not in ascending order"));
                }
                RepairQuery::All { ranges, members }
            }
            1 => {
                let sketch =
                    Sketch::from_bytes(reader.bytes()?).map_err(|_| CodecError::Malformed("invalid sketch"))?;
                RepairQuery::Sketched { sketch, gaps: read_dot_set(reader)? }
            }
            2 => {
                let range = read_range(reader)?;
                let description = Description { seen: read_dot_set(reader)?, live: read_dot_set(reader)? };
                RepairQuery::Described { range, description }
            }
            3 => RepairQuery::Missed(ShortDots::read(reader)?),
            4 => {
                let layout = ShortDotLayout::read(reader)?;
                let sketch = Sketch::from_bytes_of(reader.bytes()?, layout.word_bytes());
                RepairQuery::FastRepair { layout, sketch: sketch.map_err(|_| CodecError::Malformed("invalid sketch"))? }
            }
            _ => return Err(CodecError::Malformed("unknown kind of repair request")),
        };
        Ok(Self { session, budget_bytes, until_ms, query })
    }
}

impl RepairResponse {
    /// Creates a single-piece response that covers all dots and has an empty chunk.
    pub fn of_all(session: u64) -> Self {
        let (outline, chunk) = (Vec::new(), Chunk::default());
        Self { session, covers: DotRange::ALL, last: true, undecoded: false, entries: 0, outline, chunk }
    }

    pub(super) fn write(&self, out: &mut ByteWriter) {
        out.number(self.session);
        write_range(out, self.covers);
        out.flag(self.last);
        out.flag(self.undecoded);
        out.number(self.entries);
        out.number(self.outline.len() as u64);
        self.outline.iter().for_each(|dot| write_dot(out, *dot));
    }

    /// Decodes everything except the chunk, which [`super::frame::Frame::open`] returns separately.
    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let session = reader.number()?;
        let covers = read_range(reader)?;
        let last = reader.flag()?;
        let undecoded = reader.flag()?;
        let entries = reader.number()?;
        let count = reader.number()?;
        let mut outline = Vec::new();
        for _ in 0..count {
            outline.push(read_dot(reader)?);
        }
        Ok(Self { session, covers, last, undecoded, entries, outline, chunk: Chunk::default() })
    }
}

impl FastRepair {
    pub(super) fn write(&self, era: Era, out: &mut ByteWriter) {
        out.number(self.session);
        let chunk = match &self.result {
            FastRepairResult::Inconclusive => return out.byte(0),
            FastRepairResult::Missed(chunk) => {
                out.byte(1);
                chunk
            }
            FastRepairResult::Lacking { gone, chunk } => {
                out.byte(2);
                gone.write(out);
                chunk
            }
        };
        if !chunk.is_empty() {
            chunk.write(era, out);
        }
    }

    pub(super) fn read(era: Era, reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let session = reader.number()?;
        let chunk = |reader: &mut ByteReader<'_>| {
            if reader.is_empty() { Ok(CompactDelta::default()) } else { CompactDelta::read(era, reader) }
        };
        let result = match reader.byte()? {
            0 => FastRepairResult::Inconclusive,
            1 => FastRepairResult::Missed(chunk(reader)?),
            2 => FastRepairResult::Lacking { gone: ShortDots::read(reader)?, chunk: chunk(reader)? },
            _ => return Err(CodecError::Malformed("unknown kind of repair response")),
        };
        Ok(Self { session, result })
    }
}

impl FastRepairResult {
    pub(super) fn entry_count(&self) -> usize {
        match self {
            Self::Inconclusive => 0,
            Self::Missed(chunk) | Self::Lacking { chunk, gone: _ } => chunk.entry_count(),
        }
    }
}

fn write_dot(out: &mut ByteWriter, dot: Dot) {
    out.wide(dot.writer.0);
    out.number(dot.seq.0);
}

fn read_dot(reader: &mut ByteReader<'_>) -> Result<Dot, CodecError> {
    Ok(Dot { writer: WriterId(reader.wide()?), seq: Seq(reader.number()?) })
}

fn write_range(out: &mut ByteWriter, range: DotRange) {
    write_dot(out, range.low);
    write_dot(out, range.high);
}

fn read_range(reader: &mut ByteReader<'_>) -> Result<DotRange, CodecError> {
    let range = DotRange { low: read_dot(reader)?, high: read_dot(reader)? };
    if range.is_empty() { Err(CodecError::Malformed("empty range")) } else { Ok(range) }
}
