//! Requests for repair, and responses.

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

/// How far in the future the time in a request is. Earlier versions answer only before this time by their own clock, so
/// a day makes them answer whatever the clocks say.
pub const ASK_AHEAD_MS: u64 = 24 * 3_600_000;
/// Earlier versions set it at most 16 s ahead. Such a request does not show the clock of the sender.
const ASK_AHEAD_EARLIER_MS: u64 = 600_000;

/// A request for repair. The answering side keeps no state about it.
#[derive(Clone, Debug, PartialEq)]
pub struct Ask {
    /// Identifies the session of the sender; repeated in the response.
    pub session: u64,
    /// The most bytes of the response; one frame is always allowed.
    pub budget_bytes: u32,
    /// The time of sending, by the clock of the sender, plus [`ASK_AHEAD_MS`]. When the request expires is a duration
    /// that only the broker is told, since clocks differ.
    pub until_ms: u64,
    /// What is asked for.
    pub want: Want,
}

/// What a request for repair asks for.
#[derive(Clone, Debug, PartialEq)]
pub enum Want {
    /// Everything in these ranges.
    All {
        /// The ranges.
        ranges: Ranges,
        /// Whether the members are wanted too.
        members: bool,
    },
    /// What the state behind this sketch lacks.
    Sketched {
        /// A sketch of the state of the sender, without its gaps.
        sketch: Sketch,
        /// The gaps of the sender.
        gaps: DotSet,
    },
    /// What the state described lacks in this range.
    Described {
        /// The range.
        range: Range,
        /// The description.
        description: Description,
    },
    /// These gaps of the sender, if it lacks nothing else. Versions without this and the next one drop them as broken;
    /// without a response the sender repeats the request as [`Self::Sketched`].
    Missed(Words),
    /// What the state behind this sketch lacks, if that is little. The state has no gaps.
    Near {
        /// The layout of the words in the sketch.
        layout: Layout,
        /// The sketch.
        sketch: Sketch,
    },
}

/// A piece of a response.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// The asker's session.
    pub session: u64,
    /// The range that it covers.
    pub covers: Range,
    /// Whether this is the last piece. Ranges that were not covered must be requested again.
    pub last: bool,
    /// Whether the sketch was too small for the difference: a description is needed.
    pub undecoded: bool,
    /// The number of live entries on the answering side, as a measure of progress.
    pub entries: u64,
    /// Where to split the rest, to request it from several peers at once.
    pub outline: Vec<Dot>,
    /// The missing writes in the range.
    pub chunk: Chunk,
}

/// A response to [`Want::Missed`] or [`Want::Near`]: all missing writes, or none.
#[derive(Clone, Debug, PartialEq)]
pub struct Near {
    /// The asker's session.
    pub session: u64,
    /// The content.
    pub said: Said,
}

/// The content of such a response.
#[derive(Clone, Debug, PartialEq)]
pub enum Said {
    /// The difference is uncertain, or too large for a frame: use [`Want::Sketched`].
    Unclear,
    /// The missing writes, with dots numbered in the order of the request as if one writer had made them.
    Missed(Brief),
    /// What the sender of the request lacks.
    Lacking {
        /// Dots that are live there, and were removed here.
        gone: Words,
        /// Dots that were not seen there.
        chunk: Brief,
    },
}

/// A description of the state in a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The dots seen.
    pub seen: DotSet,
    /// The dots of them that are live.
    pub live: DotSet,
}

impl Ask {
    /// How far the clock of the sender is ahead of this one, in milliseconds, less the delay of the request; negative:
    /// it is behind. `None`: its version does not show that. `formats`: what the sender understands.
    pub fn clock_ahead_ms(&self, now: Timestamp, formats: Formats) -> Option<i64> {
        let until = Timestamp(self.until_ms);
        let is_near = until.since_ms(now).max(now.since_ms(until)) <= ASK_AHEAD_EARLIER_MS;
        // Of a later version, whose clock is a day behind, that is the right time.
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
    /// A response of a single piece, without its chunk.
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

    /// Reads all but the chunk, as [`super::frame::Frame::open`] does.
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
