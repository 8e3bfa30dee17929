//! Frames: what replicas send each other through the broker.
//!
//! A frame begins with a version byte, the name of the cluster and the era, and has the record of the sender, its root
//! and whether it is complete. So every frame gossips membership and lets the receiver compare states.

use crate::config::is_name;
use crate::ids::digest::Digest;
use crate::ids::dot::Era;
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::wire::brief::Brief;
use crate::wire::chunk::Chunk;
pub use crate::wire::handover::Handover;
use crate::wire::record::Record;
pub use crate::wire::repair::{ASK_AHEAD_MS, Answer, Ask, Near, Said, Want};
use crate::wire::roster::Roster;
use crate::wire::tally::Tally;
use crate::wire::writes::Writes;

/// The first byte of a frame. A frame of another version is dropped, counted and reported.
pub const VERSION: u8 = 3;

/// The most bytes of a header: version, cluster, era, record, root, log mark.
pub const HEADER_MAX_BYTES: usize = 340;

/// A frame.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// When it was sent, in hours.
    pub era: Era,
    /// Who sent it.
    pub sender: Record,
    /// Whether the sender has the whole database, as far as it knows.
    pub complete: bool,
    /// The sender's root when it sent.
    pub root: Digest,
    /// The log mark of the sender.
    pub log: LogMark,
    /// What it says.
    pub body: Body,
}

/// The growth of the log since the last snapshot, as gossiped. The later snapshot counts, then the greater number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogMark {
    /// When the last snapshot was begun, in milliseconds since 1970; 0: there is none.
    pub snapshot: u64,
    /// About how many bytes were logged since: the snapshot itself and all frames for everyone.
    pub bytes: u64,
}

/// What a frame says.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// Only the header: lease and root.
    Beat,
    /// The same after a freeze: the root is outdated, and receivers ignore it.
    Wake,
    /// Writes.
    Delta(Chunk),
    /// A request for repair.
    Ask(Ask),
    /// A piece of a response.
    Answer(Answer),
    /// Known members, for a newcomer.
    Members(Roster),
    /// To the combiner: writes for everyone, possibly none.
    Share(Chunk),
    /// From the combiner: the shares of an interval.
    Combined(Combined),
    /// To the combiner: write a snapshot to the log.
    SnapshotDue,
    /// To a neighbour in an overlay. Versions without overlays drop it as broken.
    Link(OverlayDelta),
    /// A response to a short request for repair.
    Near(Near),
    /// To the sender's own inbox, with a random number: once it is back, all that was confirmed before has been received. A peer answers
    /// it with a beat.
    Probe(u64),
    /// To one replica: a writer id that it may use.
    Handover(Handover),
    /// To everyone: leases on the rights of bounded counters. Receivers ignore the root.
    Lease(Chunk),
    /// To whichever replica the broker picks: the trigger with this name and id has reached its bound.
    Fire(String, u64),
}

impl Body {
    /// How many live entries it brings.
    pub fn entry_count(&self) -> usize {
        match self {
            Self::Delta(chunk) | Self::Share(chunk) | Self::Lease(chunk) => chunk.entry_count(),
            Self::Combined(combined) => combined.tally.entry_count() + combined.chunk.entry_count(),
            Self::Answer(answer) => answer.chunk.entry_count(),
            Self::Link(link) => link.chunk.entry_count(),
            Self::Near(near) => near.said.entry_count(),
            Self::Beat
            | Self::Wake
            | Self::Ask(_)
            | Self::Members(_)
            | Self::SnapshotDue
            | Self::Probe(_)
            | Self::Handover(_)
            | Self::Fire(..) => 0,
        }
    }
}

/// The join of several shares, with new records of members.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Combined {
    /// Members with new records.
    pub members: Roster,
    /// Counts of writers that all replicas should know.
    pub tally: Tally,
    /// The other writes.
    pub chunk: Chunk,
}

/// A frame on a link of an overlay.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OverlayDelta {
    /// The number of this frame among those with writes on this link. A gap in the numbers is a lost frame, or a time
    /// in which the link was not used for writes.
    pub number: u64,
    /// The place of the sender in the spanning tree, if it has changed.
    pub claim: Option<Claim>,
    /// Writes; possibly none.
    pub chunk: Brief,
}

/// The place of a replica in the spanning tree of an overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The root of its tree.
    pub root: String,
    /// The latest beat received from the root: a number that grows while the root is alive.
    pub beat: u64,
    /// The distance from the root, in links.
    pub distance: u32,
    /// Whether the receiver is its parent.
    pub is_child: bool,
}

/// Why a frame was dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// It is of another cluster.
    OtherCluster,
    /// It cannot be decoded.
    Codec(CodecError),
}

impl From<CodecError> for Refused {
    fn from(error: CodecError) -> Self {
        Self::Codec(error)
    }
}

impl Frame {
    /// The canonical encoding, for this cluster.
    pub fn encode(&self, cluster: &str) -> Vec<u8> {
        let mut out = self.begin(cluster);
        match &self.body {
            Body::Delta(chunk) | Body::Share(chunk) | Body::Lease(chunk) | Body::Answer(Answer { chunk, .. }) => {
                chunk.write(&mut out)
            }
            Body::Combined(combined) => combined.write_chunk(self.era, &mut out),
            Body::Beat | Body::Wake | Body::Ask(_) | Body::Members(_) => {}
            Body::SnapshotDue | Body::Link(_) | Body::Near(_) | Body::Probe(_) | Body::Handover(_) | Body::Fire(..) => {
            }
        }
        out.into_bytes()
    }

    /// The encoding without the chunk, which is to be appended.
    pub fn begin(&self, cluster: &str) -> Writer {
        let mut out = Writer::new();
        out.byte(VERSION);
        out.text(cluster);
        out.number(self.era.0.into());
        self.sender.write(self.era, &mut out);
        out.flag(self.complete);
        self.root.0.iter().for_each(|word| out.raw(&word.to_be_bytes()));
        out.number(self.log.snapshot);
        out.number(self.log.bytes);
        match &self.body {
            Body::Beat => out.byte(0),
            Body::Wake => out.byte(5),
            Body::Delta(_) => out.byte(1),
            Body::Ask(ask) => {
                out.byte(2);
                ask.write(&mut out);
            }
            Body::Answer(answer) => {
                out.byte(3);
                answer.write(&mut out);
            }
            Body::Members(members) => {
                out.byte(4);
                out.raw(members.as_bytes());
            }
            Body::Share(_) => out.byte(6),
            Body::Combined(combined) => {
                out.byte(7);
                combined.write_head(&mut out);
            }
            Body::SnapshotDue => out.byte(8),
            Body::Probe(number) => {
                out.byte(11);
                out.number(*number);
            }
            Body::Handover(handover) => {
                out.byte(12);
                handover.write(&mut out);
            }
            Body::Lease(_) => out.byte(13),
            Body::Fire(name, id) => {
                out.byte(14);
                out.text(name);
                out.number(*id);
            }
            Body::Link(link) => {
                out.byte(9);
                link.write(self.era, &mut out);
            }
            Body::Near(near) => {
                out.byte(10);
                near.write(self.era, &mut out);
            }
        }
        out
    }

    /// Decodes a frame of this cluster.
    pub fn decode(bytes: &[u8], cluster: &str) -> Result<Self, Refused> {
        let (mut frame, writes) = Self::open(bytes, cluster)?;
        match &mut frame.body {
            Body::Delta(chunk)
            | Body::Share(chunk)
            | Body::Lease(chunk)
            | Body::Answer(Answer { chunk, .. })
            | Body::Combined(Combined { chunk, .. }) => *chunk = writes.into_chunk(),
            Body::Beat | Body::Wake | Body::Ask(_) | Body::Members(_) => {}
            Body::SnapshotDue | Body::Link(_) | Body::Near(_) | Body::Probe(_) | Body::Handover(_) | Body::Fire(..) => {
            }
        }
        Ok(frame)
    }

    /// Decodes a frame of this cluster without its chunk, which is given separately and left empty in the frame. A
    /// [`OverlayDelta`] is decoded completely.
    pub fn open<'a>(bytes: &'a [u8], cluster: &str) -> Result<(Self, Writes<'a>), Refused> {
        let mut reader = Reader::new(bytes);
        match reader.byte()? {
            VERSION => {}
            other => return Err(CodecError::Version(other).into()),
        }
        if reader.text()? != cluster {
            return Err(Refused::OtherCluster);
        }
        let era = Era(reader.small()?);
        let sender = Record::read(era, &mut reader)?;
        let complete = reader.flag()?;
        let root = reader.wide()?;
        let root = Digest([(root >> 64) as u64, root as u64]);
        let log = LogMark { snapshot: reader.number()?, bytes: reader.number()? };
        let body = match reader.byte()? {
            0 => Body::Beat,
            1 => Body::Delta(Chunk::default()),
            2 => Body::Ask(Ask::read(&mut reader)?),
            3 => Body::Answer(Answer::read(&mut reader)?),
            4 => Body::Members(Roster::from_bytes(reader.take(reader.len())?)?),
            5 => Body::Wake,
            6 => Body::Share(Chunk::default()),
            7 => Body::Combined(Combined::read(&mut reader)?),
            8 => Body::SnapshotDue,
            9 => Body::Link(OverlayDelta::read(era, &mut reader)?),
            10 => Body::Near(Near::read(era, &mut reader)?),
            11 => Body::Probe(reader.number()?),
            12 => Body::Handover(Handover::read(&mut reader)?),
            13 => Body::Lease(Chunk::default()),
            14 => Body::Fire(reader.text()?.to_owned(), reader.number()?),
            _ => return Err(CodecError::Broken("unknown frame kind").into()),
        };
        let writes = match &body {
            Body::Delta(_) | Body::Share(_) | Body::Lease(_) | Body::Answer(_) => {
                Writes::of_chunk(reader.take(reader.len())?)?
            }
            Body::Combined(_) if !reader.is_empty() => Writes::of_brief(era, &mut reader)?,
            Body::Combined(_) | Body::Link(_) | Body::Near(_) | Body::Probe(_) | Body::Handover(_) => Writes::none(),
            Body::Beat | Body::Wake | Body::Ask(_) | Body::Members(_) | Body::SnapshotDue | Body::Fire(..) => {
                Writes::none()
            }
        };
        reader.end()?;
        Ok((Self { era, sender, complete, root, log, body }, writes))
    }
}

impl Combined {
    /// Whether there are writes in it.
    pub fn has_writes(&self) -> bool {
        !self.tally.is_empty() || !self.chunk.is_empty()
    }

    /// Appends all of it, in a frame of this era.
    pub fn write(&self, era: Era, out: &mut Writer) {
        self.write_head(out);
        self.write_chunk(era, out);
    }

    fn write_head(&self, out: &mut Writer) {
        out.bytes(self.members.as_bytes());
        let mut tally = Writer::new();
        self.tally.write(&mut tally);
        out.column(tally);
    }

    fn write_chunk(&self, era: Era, out: &mut Writer) {
        if !self.chunk.is_empty() {
            Brief::of(self.chunk.clone(), |_| false).write(era, out);
        }
    }

    /// Reads all but the chunk, as [`Frame::open`] does.
    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let members = Roster::from_bytes(reader.bytes()?)?;
        let tally = Tally::read(&mut Reader::new(reader.bytes()?))?;
        Ok(Self { members, tally, chunk: Chunk::default() })
    }
}

impl OverlayDelta {
    fn write(&self, era: Era, out: &mut Writer) {
        out.number(self.number);
        out.flag(self.claim.is_some());
        if let Some(claim) = &self.claim {
            out.text(&claim.root);
            out.number(claim.beat);
            out.number(claim.distance.into());
            out.flag(claim.is_child);
        }
        if !self.chunk.is_empty() {
            self.chunk.write(era, out);
        }
    }

    fn read(era: Era, reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let number = reader.number()?;
        let claim = match reader.flag()? {
            true => {
                let root = reader.text()?;
                if !is_name(root) {
                    return Err(CodecError::Broken("invalid name of the spanning tree root"));
                }
                let (root, beat) = (root.to_owned(), reader.number()?);
                Some(Claim { root, beat, distance: reader.small()?, is_child: reader.flag()? })
            }
            false => None,
        };
        let chunk = if reader.is_empty() { Brief::default() } else { Brief::read(era, reader)? };
        Ok(Self { number, claim, chunk })
    }
}
