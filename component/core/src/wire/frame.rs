//! Frames, the messages that replicas exchange through the broker.
//!
//! The header holds a version byte, the cluster name, the era, and the sender's member record,
//! state digest and bootstrap status. Every frame therefore gossips membership and lets the
//! receiver compare states.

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

/// The wire version, which is the first byte of a frame. Frames of another version are dropped and
/// counted in the status.
pub const VERSION: u8 = 3;

/// The maximum size of a frame header: version, cluster, era, member record, digest and log growth.
pub const HEADER_MAX_BYTES: usize = 340;

/// A decoded message between replicas.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// The hour in which the frame was sent.
    pub era: Era,
    /// The sender's member record.
    pub sender: Record,
    /// Whether the sender has finished bootstrapping.
    pub complete: bool,
    /// The sender's state digest at the time of sending.
    pub root: Digest,
    /// The sender's estimate of the broker log's growth since the last snapshot.
    pub log: LogMark,
    /// The content of the frame.
    pub body: Body,
}

/// The gossiped growth of the broker log since the last snapshot. When two values are merged, the
/// later snapshot wins, then the larger byte count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogMark {
    /// When the last snapshot was started, in milliseconds since the Unix epoch, or 0 if there is
    /// none.
    pub snapshot: u64,
    /// The approximate number of bytes logged since then, including the snapshot itself.
    pub bytes: u64,
}

/// The content of a frame, by kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// A heartbeat. Only the header matters, with its awake period and state digest.
    Beat,
    /// The first heartbeat after a freeze. Its digest is stale, so receivers ignore it.
    Wake,
    /// A delta with new writes.
    Delta(Chunk),
    /// A repair or bootstrap request.
    Ask(Ask),
    /// One piece of a repair response.
    Answer(Answer),
    /// A list of members, for a bootstrapping replica or an overlay neighbour.
    Members(Roster),
    /// A possibly empty delta for the combiner to broadcast.
    Share(Chunk),
    /// The combiner's broadcast of the shares from one interval.
    Combined(Combined),
    /// A request for the combiner to write a snapshot to the broker log.
    SnapshotDue,
    /// A frame for an overlay neighbour. Versions without overlays drop it as malformed.
    Link(OverlayDelta),
    /// A response to a fast-path repair request.
    Near(Near),
    /// A probe with a random number. When it returns through the sender's own inbox, all frames
    /// confirmed earlier have been received. A peer responds to it with another probe.
    Probe(u64),
    /// Transfers a writer id to the recipient.
    Handover(Handover),
    /// A broadcast of counter leases. Receivers ignore the digest in its header.
    Lease(Chunk),
    /// Requests that the recipient, which the broker picks, fire the trigger with this name and id.
    Fire(String, u64),
}

impl Body {
    /// Returns the number of live entries that the frame carries.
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

/// The join of several shares, with the updated member records of their senders.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Combined {
    /// The members whose records have changed.
    pub members: Roster,
    /// The packed counter totals of writers that all replicas should already know.
    pub tally: Tally,
    /// The writes that are not in the packed counter delta.
    pub chunk: Chunk,
}

/// The body of a frame on an overlay link.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OverlayDelta {
    /// The link's sequence number, which advances with each frame that has writes. A gap means a
    /// lost frame or a period in which the link carried no writes.
    pub number: u64,
    /// The sender's position in the spanning tree. A frame with writes omits it if it is unchanged.
    pub claim: Option<Claim>,
    /// The writes, which may be empty.
    pub chunk: Brief,
}

/// A replica's position in the spanning tree of an overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The name of the tree's root replica.
    pub root: String,
    /// The latest heartbeat number received from the root, which increases while the root is alive.
    pub beat: u64,
    /// The distance from the root, in links.
    pub distance: u32,
    /// Whether the receiver is the sender's parent.
    pub is_child: bool,
}

/// The reason why a received frame was dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The frame belongs to another cluster.
    OtherCluster,
    /// The frame is malformed or has another wire version.
    Codec(CodecError),
}

impl From<CodecError> for Refused {
    fn from(error: CodecError) -> Self {
        Self::Codec(error)
    }
}

impl Frame {
    /// Returns the canonical encoding of the frame for the given cluster.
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

    /// Encodes the frame up to its chunk, which the caller must append.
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

    /// Decodes a whole frame. Fails if it is malformed or belongs to another cluster.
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

    /// Decodes a frame but leaves its chunk empty, and returns the chunk separately for incremental
    /// decoding. An [`OverlayDelta`] is always decoded in full.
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
    /// Returns whether the frame carries any writes.
    pub fn has_writes(&self) -> bool {
        !self.tally.is_empty() || !self.chunk.is_empty()
    }

    /// Appends the whole body for a frame of the given era.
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

    /// Decodes everything except the chunk, which [`Frame::open`] returns separately.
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
