//! The messages of the repair protocol and their encodings.

use crate::ids::dot::{Dot, Era, Seq, WriterId};
use crate::ids::intervals::DotSet;
use crate::ids::ranges::{Range, Ranges};
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::structures::sketch::Sketch;
use crate::time::Timestamp;
use crate::wire::brief::Brief;
use crate::wire::chunk::{Chunk, read_dot_set, write_dots};
use crate::wire::formats::Formats;
use crate::wire::words::{Layout, Words};

/// The offset added to the send time in a repair request. Older versions treat that time as a
/// deadline on their own clock, so adding a day makes them respond despite any skew.
pub const ASK_AHEAD_MS: u64 = 24 * 3_600_000;
/// Older versions set the time at most 16 s ahead. A time within this distance of now is taken to
/// come from one, and does not reveal the sender's clock.
const ASK_AHEAD_EARLIER_MS: u64 = 600_000;

/// A repair request. The responder keeps no state for it.
#[derive(Clone, Debug, PartialEq)]
pub struct Ask {
    /// The requester's session id, which the response echoes.
    pub session: u64,
    /// The maximum size of the response in bytes. One frame is always allowed.
    pub budget_bytes: u32,
    /// The send time on the sender's clock plus [`ASK_AHEAD_MS`]. The request's real expiry is a
    /// broker TTL, since clocks differ.
    pub until_ms: u64,
    /// The data that is requested.
    pub want: Want,
}

/// Specifies which entries a repair request is for.
#[derive(Clone, Debug, PartialEq)]
pub enum Want {
    /// All entries in the given ranges.
    All {
        /// The ranges of dots to send.
        ranges: Ranges,
        /// Whether to send the member list too.
        members: bool,
    },
    /// The entries that the requester lacks according to a sketch of its state.
    Sketched {
        /// A sketch of the requester's state, excluding its gaps.
        sketch: Sketch,
        /// The known gaps in the requester's causal context.
        gaps: DotSet,
    },
    /// The entries in a range that the requester lacks according to an exact description.
    Described {
        /// The range of dots that is described.
        range: Range,
        /// The requester's seen and live dots in the range.
        description: Description,
    },
    /// Fast path: the listed gaps, provided that the requester lacks nothing else.
    ///
    /// Older versions drop fast-path requests as malformed. After a timeout, the requester retries
    /// with [`Self::Sketched`].
    Missed(Words),
    /// Fast path: the few entries that a requester without gaps lacks, according to a sketch of
    /// short dots.
    Near {
        /// The bit layout of the short dots in the sketch.
        layout: Layout,
        /// A sketch of the requester's state.
        sketch: Sketch,
    },
}

/// One piece of a repair response.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// The session id from the request.
    pub session: u64,
    /// The range of dots that this piece covers.
    pub covers: Range,
    /// Whether this is the last piece. Ranges that were not covered must be requested again.
    pub last: bool,
    /// Whether the sketch was too small for the difference: a description is needed.
    pub undecoded: bool,
    /// The number of live entries in the responder's store, used to show progress.
    pub entries: u64,
    /// The dots at which to split the remaining ranges, in order to request them from several peers
    /// in parallel.
    pub outline: Vec<Dot>,
    /// The missing writes in the range.
    pub chunk: Chunk,
}

/// A response to [`Want::Missed`] or [`Want::Near`]. It holds either all missing writes or none.
#[derive(Clone, Debug, PartialEq)]
pub struct Near {
    /// The session id from the request.
    pub session: u64,
    /// The missing writes, or the signal to fall back to a full request.
    pub said: Said,
}

/// The result of a fast-path repair request.
#[derive(Clone, Debug, PartialEq)]
pub enum Said {
    /// The difference could not be verified or does not fit in a frame. The requester should retry
    /// with [`Want::Sketched`].
    Unclear,
    /// The requested writes. Each dot is replaced by its index in the request, under a single
    /// placeholder writer.
    Missed(Brief),
    /// The difference that the responder decoded from the sketch.
    Lacking {
        /// The dots that are live on the requester but removed on the responder.
        gone: Words,
        /// The writes that the requester has not seen.
        chunk: Brief,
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

impl Ask {
    /// Returns how many milliseconds the sender's clock is ahead of ours, minus the request's
    /// delay. The result is negative if it is behind.
    ///
    /// Returns `None` if the sender, whose member format is `formats`, is too old to report its
    /// clock.
    pub fn clock_ahead_ms(&self, now: Timestamp, formats: Formats) -> Option<i64> {
        let until = Timestamp(self.until_ms);
        let is_near = until.since_ms(now).max(now.since_ms(until)) <= ASK_AHEAD_EARLIER_MS;
        // Check the format too: a newer sender whose clock is a day behind also sends a time close
        // to now.
        if is_near && formats < Formats::WITH_ENDS {
            return None;
        }
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        Some(signed(self.until_ms).saturating_sub(signed(now.plus_ms(ASK_AHEAD_MS).0)))
    }

    pub(super) fn write(&self, out: &mut Writer) {
        out.number(self.session);
        out.number(self.budget_bytes.into());
        out.number(self.until_ms);
        match &self.want {
            Want::All { ranges, members } => {
                out.byte(0);
                out.flag(*members);
                out.number(ranges.len() as u64);
                ranges.iter().for_each(|range| write_range(out, range));
            }
            Want::Sketched { sketch, gaps } => {
                out.byte(1);
                out.bytes(&sketch.to_bytes());
                write_dots(out, gaps.iter());
            }
            Want::Described { range, description } => {
                out.byte(2);
                write_range(out, *range);
                write_dots(out, description.seen.iter());
                write_dots(out, description.live.iter());
            }
            Want::Missed(dots) => {
                out.byte(3);
                dots.write(out);
            }
            Want::Near { layout, sketch } => {
                out.byte(4);
                layout.write(out);
                out.bytes(&sketch.to_bytes_of(layout.word_bytes()));
            }
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let session = reader.number()?;
        let budget_bytes = reader.small()?;
        let until_ms = reader.number()?;
        let want = match reader.byte()? {
            0 => {
                let members = reader.flag()?;
                let count = reader.number()?;
                let mut list = Vec::new();
                for _ in 0..count {
                    list.push(read_range(reader)?);
                }
                let ranges: Ranges = list.iter().copied().collect();
                if !ranges.iter().eq(list) {
                    return Err(CodecError::Broken("ranges are not in ascending order"));
                }
                Want::All { ranges, members }
            }
            1 => {
                let sketch = Sketch::from_bytes(reader.bytes()?).map_err(|_| CodecError::Broken("invalid sketch"))?;
                Want::Sketched { sketch, gaps: read_dot_set(reader)? }
            }
            2 => {
                let range = read_range(reader)?;
                let description = Description { seen: read_dot_set(reader)?, live: read_dot_set(reader)? };
                Want::Described { range, description }
            }
            3 => Want::Missed(Words::read(reader)?),
            4 => {
                let layout = Layout::read(reader)?;
                let sketch = Sketch::from_bytes_of(reader.bytes()?, layout.word_bytes());
                Want::Near { layout, sketch: sketch.map_err(|_| CodecError::Broken("invalid sketch"))? }
            }
            _ => return Err(CodecError::Broken("unknown kind of repair request")),
        };
        Ok(Self { session, budget_bytes, until_ms, want })
    }
}

impl Answer {
    /// Creates a single-piece response that covers all dots and has an empty chunk.
    pub fn of_all(session: u64) -> Self {
        let (outline, chunk) = (Vec::new(), Chunk::default());
        Self { session, covers: Range::ALL, last: true, undecoded: false, entries: 0, outline, chunk }
    }

    pub(super) fn write(&self, out: &mut Writer) {
        out.number(self.session);
        write_range(out, self.covers);
        out.flag(self.last);
        out.flag(self.undecoded);
        out.number(self.entries);
        out.number(self.outline.len() as u64);
        self.outline.iter().for_each(|dot| write_dot(out, *dot));
    }

    /// Decodes everything except the chunk, which [`super::frame::Frame::open`] returns separately.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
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

impl Near {
    pub(super) fn write(&self, era: Era, out: &mut Writer) {
        out.number(self.session);
        let chunk = match &self.said {
            Said::Unclear => return out.byte(0),
            Said::Missed(chunk) => {
                out.byte(1);
                chunk
            }
            Said::Lacking { gone, chunk } => {
                out.byte(2);
                gone.write(out);
                chunk
            }
        };
        if !chunk.is_empty() {
            chunk.write(era, out);
        }
    }

    pub(super) fn read(era: Era, reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let session = reader.number()?;
        let chunk = |reader: &mut Reader<'_>| {
            if reader.is_empty() { Ok(Brief::default()) } else { Brief::read(era, reader) }
        };
        let said = match reader.byte()? {
            0 => Said::Unclear,
            1 => Said::Missed(chunk(reader)?),
            2 => Said::Lacking { gone: Words::read(reader)?, chunk: chunk(reader)? },
            _ => return Err(CodecError::Broken("unknown kind of repair response")),
        };
        Ok(Self { session, said })
    }
}

impl Said {
    pub(super) fn entry_count(&self) -> usize {
        match self {
            Self::Unclear => 0,
            Self::Missed(chunk) | Self::Lacking { chunk, gone: _ } => chunk.entry_count(),
        }
    }
}

fn write_dot(out: &mut Writer, dot: Dot) {
    out.wide(dot.writer.0);
    out.number(dot.seq.0);
}

fn read_dot(reader: &mut Reader<'_>) -> Result<Dot, CodecError> {
    Ok(Dot { writer: WriterId(reader.wide()?), seq: Seq(reader.number()?) })
}

fn write_range(out: &mut Writer, range: Range) {
    write_dot(out, range.low);
    write_dot(out, range.high);
}

fn read_range(reader: &mut Reader<'_>) -> Result<Range, CodecError> {
    let range = Range { low: read_dot(reader)?, high: read_dot(reader)? };
    if range.is_empty() { Err(CodecError::Broken("empty range")) } else { Ok(range) }
}
