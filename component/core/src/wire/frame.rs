//! Frames, the messages that replicas exchange through the broker.
//!
//! The header holds a version byte, the cluster name, the hour of sending, and the sender's
//! membership details, state digest and bootstrap status. Every frame therefore gossips membership
//! and lets the receiver compare states.

use crate::config::is_name;
use crate::ids::digest::Digest;
use crate::ids::dot::Era;
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::wire::chunk::Chunk;
use crate::wire::compact::CompactDelta;
pub use crate::wire::handover::Handover;
use crate::wire::packed::PackedCounters;
use crate::wire::record::MemberRecord;
pub use crate::wire::repair::{
    FastRepair, FastRepairResult, REQUEST_AHEAD_MS, RepairQuery, RepairRequest, RepairResponse,
};
use crate::wire::roster::Roster;
use crate::wire::writes::EncodedWrites;

/// The wire version, which is the first byte of a frame. A replica drops frames of another version,
/// and counts them in its status report.
pub const VERSION: u8 = 3;

/// The maximum size of a frame's header in bytes.
pub const HEADER_MAX_BYTES: usize = 340;

/// A decoded message between replicas.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// The hour in which the frame was sent.
    pub era: Era,
    /// The membership details that the sender gossips about itself, such as its name and region.
    pub sender: MemberRecord,
    /// Whether the sender has finished bootstrapping.
    pub complete: bool,
    /// The sender's state digest at the time of sending.
    pub root: Digest,
    /// The sender's estimate of how much the broker log has grown since the last snapshot.
    pub log: LogGrowth,
    /// The content of the frame.
    pub body: FrameBody,
}

/// A gossiped estimate of how much the broker log has grown since the last snapshot. When two
/// estimates are merged, the one with the later snapshot wins, then the one with more bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogGrowth {
    /// When the last snapshot was started, in milliseconds since the Unix epoch, or 0 if there is
    /// none.
    pub snapshot: u64,
    /// The approximate number of bytes logged since the last snapshot started, including the
    /// snapshot itself.
    pub bytes: u64,
}

/// The content of a frame, by kind.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameBody {
    /// A heartbeat. It has no body: the header carries the sender's state digest and announces how
    /// long the sender will keep running.
    Heartbeat,
    /// The first heartbeat after the platform resumes a paused replica. Receivers ignore its state
    /// digest, which is out of date.
    Wake,
    /// A delta with new writes.
    Delta(Chunk),
    /// A request for missing entries, sent during repair or bootstrap.
    RepairRequest(RepairRequest),
    /// One piece of the response to a `RepairRequest`.
    RepairResponse(RepairResponse),
    /// A list of cluster members, sent to a bootstrapping replica or to a configured neighbour.
    Members(Roster),
    /// A possibly empty delta for the combiner.
    Share(Chunk),
    /// The merged deltas of one time interval, broadcast by the combiner.
    Combined(Combined),
    /// Asks the combiner to write a snapshot to the broker log.
    SnapshotDue,
    /// A frame for a neighbour in an overlay. Versions without overlays drop it as malformed.
    Link(OverlayDelta),
    /// A response in the fast variant of the repair protocol.
    FastRepair(FastRepair),
    /// A probe, identified by a random number. Once the marker arrives, the replica has received
    /// every frame that the broker confirmed earlier. A probe can also be sent to a peer, which
    /// replies with another probe.
    Probe(u64),
    /// Transfers a writer id that the sender no longer needs to the recipient.
    Handover(Handover),
    /// A broadcast of leases, which reserve part of a bounded counter's value for a decrement.
    /// Receivers ignore the state digest in this frame's header.
    Lease(Chunk),
    /// Asks the recipient to fire the trigger with this name and id. The broker picks the
    /// recipient.
    Fire(String, u64),
}

impl FrameBody {
    /// Returns the number of live entries that the frame carries.
    pub fn entry_count(&self) -> usize {
        match self {
            Self::Delta(chunk) | Self::Share(chunk) | Self::Lease(chunk) => chunk.entry_count(),
            Self::Combined(combined) => combined.packed.entry_count() + combined.chunk.entry_count(),
            Self::RepairResponse(reply) => reply.chunk.entry_count(),
            Self::Link(link) => link.chunk.entry_count(),
            Self::FastRepair(response) => response.result.entry_count(),
            Self::Heartbeat
            | Self::Wake
            | Self::RepairRequest(_)
            | Self::Members(_)
            | Self::SnapshotDue
            | Self::Probe(_)
            | Self::Handover(_)
            | Self::Fire(..) => 0,
        }
    }
}

/// The join of several replicas' deltas, with the updated membership details of those replicas.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Combined {
    /// The members whose records have changed.
    pub members: Roster,
    /// Counter totals in a compressed form that abbreviates writer ids. Used for writers that all
    /// replicas should already know.
    pub packed: PackedCounters,
    /// All writes that are not in `packed`.
    pub chunk: Chunk,
}

/// The body of a frame sent between two neighbouring replicas in the overlay network.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OverlayDelta {
    /// A sequence number per pair of neighbours, which advances with each frame that has writes. A
    /// gap means a lost frame, or a period in which no writes were sent to this neighbour.
    pub number: u64,
    /// The sender's position in the spanning tree of replicas. A frame with writes omits an
    /// unchanged position.
    pub position: Option<TreePosition>,
    /// The writes, which may be empty.
    pub chunk: CompactDelta,
}

/// A replica's position in the spanning tree that connects the replicas of the overlay network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreePosition {
    /// The name of the tree's root replica.
    pub root: String,
    /// The latest heartbeat number received from the root. It increases as long as the root is
    /// alive.
    pub heartbeat: u64,
    /// The distance from the root, in links.
    pub distance: u32,
    /// Whether the receiver is the sender's parent.
    pub is_child: bool,
}

/// The reason why a received frame was dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameDecodeError {
    /// The frame belongs to another cluster.
    #[error("the frame belongs to another cluster")]
    OtherCluster,
    /// The frame is malformed or has another wire version.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl Frame {
    /// Returns the canonical encoding of the frame for the given cluster.
    pub fn encode(&self, cluster: &str) -> Vec<u8> {
        let mut out = self.begin(cluster);
        match &self.body {
            FrameBody::Delta(chunk)
            | FrameBody::Share(chunk)
            | FrameBody::Lease(chunk)
            | FrameBody::RepairResponse(RepairResponse { chunk, .. }) => chunk.write(&mut out),
            FrameBody::Combined(combined) => combined.write_chunk(self.era, &mut out),
            FrameBody::Heartbeat | FrameBody::Wake | FrameBody::RepairRequest(_) | FrameBody::Members(_) => {}
            FrameBody::SnapshotDue
            | FrameBody::Link(_)
            | FrameBody::FastRepair(_)
            | FrameBody::Probe(_)
            | FrameBody::Handover(_)
            | FrameBody::Fire(..) => {}
        }
        out.into_bytes()
    }

    /// Encodes the frame except for its trailing chunk, which the caller must append.
    pub fn begin(&self, cluster: &str) -> ByteWriter {
        let mut out = ByteWriter::with_capacity(HEADER_MAX_BYTES);
        out.byte(VERSION);
        out.text(cluster);
        out.number(self.era.0.into());
        self.sender.write(self.era, &mut out);
        out.flag(self.complete);
        self.root.0.iter().for_each(|word| out.raw(&word.to_be_bytes()));
        out.number(self.log.snapshot);
        out.number(self.log.bytes);
        match &self.body {
            FrameBody::Heartbeat => out.byte(0),
            FrameBody::Wake => out.byte(5),
            FrameBody::Delta(_) => out.byte(1),
            FrameBody::RepairRequest(request) => {
                out.byte(2);
                request.write(&mut out);
            }
            FrameBody::RepairResponse(response) => {
                out.byte(3);
                response.write(&mut out);
            }
            FrameBody::Members(members) => {
                out.byte(4);
                out.raw(members.as_bytes());
            }
            FrameBody::Share(_) => out.byte(6),
            FrameBody::Combined(combined) => {
                out.byte(7);
                combined.write_head(&mut out);
            }
            FrameBody::SnapshotDue => out.byte(8),
            FrameBody::Probe(number) => {
                out.byte(11);
                out.number(*number);
            }
            FrameBody::Handover(handover) => {
                out.byte(12);
                handover.write(&mut out);
            }
            FrameBody::Lease(_) => out.byte(13),
            FrameBody::Fire(name, id) => {
                out.byte(14);
                out.text(name);
                out.number(*id);
            }
            FrameBody::Link(link) => {
                out.byte(9);
                link.write(self.era, &mut out);
            }
            FrameBody::FastRepair(response) => {
                out.byte(10);
                response.write(self.era, &mut out);
            }
        }
        out
    }

    /// Decodes a whole frame. Fails if it is malformed or belongs to another cluster.
    pub fn decode(bytes: &[u8], cluster: &str) -> Result<Self, FrameDecodeError> {
        let (mut frame, writes) = Self::open(bytes, cluster)?;
        match &mut frame.body {
            FrameBody::Delta(chunk)
            | FrameBody::Share(chunk)
            | FrameBody::Lease(chunk)
            | FrameBody::RepairResponse(RepairResponse { chunk, .. })
            | FrameBody::Combined(Combined { chunk, .. }) => *chunk = writes.into_chunk(),
            FrameBody::Heartbeat | FrameBody::Wake | FrameBody::RepairRequest(_) | FrameBody::Members(_) => {}
            FrameBody::SnapshotDue
            | FrameBody::Link(_)
            | FrameBody::FastRepair(_)
            | FrameBody::Probe(_)
            | FrameBody::Handover(_)
            | FrameBody::Fire(..) => {}
        }
        Ok(frame)
    }

    /// Decodes a frame but leaves its state delta empty, and returns the encoded delta separately
    /// for incremental decoding. An [`OverlayDelta`] is always decoded in full.
    pub fn open<'a>(bytes: &'a [u8], cluster: &str) -> Result<(Self, EncodedWrites<'a>), FrameDecodeError> {
        Self::open_unless(bytes, cluster, |_, _| false)
    }

    /// Works like [`Self::open`], but skips the writes of a delta if its sender and digest
    /// satisfy `is_ignored`.
    pub fn open_unless<'a>(
        bytes: &'a [u8],
        cluster: &str,
        is_ignored: impl FnOnce(&MemberRecord, Digest) -> bool,
    ) -> Result<(Self, EncodedWrites<'a>), FrameDecodeError> {
        let mut reader = ByteReader::new(bytes);
        match reader.byte()? {
            VERSION => {}
            other => return Err(CodecError::Version(other).into()),
        }
        if reader.text()? != cluster {
            return Err(FrameDecodeError::OtherCluster);
        }
        let era = Era(reader.small()?);
        let sender = MemberRecord::read(era, &mut reader)?;
        let complete = reader.flag()?;
        let root = reader.wide()?;
        let root = Digest([(root >> 64) as u64, root as u64]);
        let log = LogGrowth { snapshot: reader.number()?, bytes: reader.number()? };
        let body = match reader.byte()? {
            0 => FrameBody::Heartbeat,
            1 => FrameBody::Delta(Chunk::default()),
            2 => FrameBody::RepairRequest(RepairRequest::read(&mut reader)?),
            3 => FrameBody::RepairResponse(RepairResponse::read(&mut reader)?),
            4 => FrameBody::Members(Roster::from_bytes(reader.take(reader.len())?)?),
            5 => FrameBody::Wake,
            6 => FrameBody::Share(Chunk::default()),
            7 => FrameBody::Combined(Combined::read(&mut reader)?),
            8 => FrameBody::SnapshotDue,
            9 => FrameBody::Link(OverlayDelta::read(era, &mut reader)?),
            10 => FrameBody::FastRepair(FastRepair::read(era, &mut reader)?),
            11 => FrameBody::Probe(reader.number()?),
            12 => FrameBody::Handover(Handover::read(&mut reader)?),
            13 => FrameBody::Lease(Chunk::default()),
            14 => FrameBody::Fire(reader.text()?.to_owned(), reader.number()?),
            _ => return Err(CodecError::Malformed("unknown frame kind").into()),
        };
        let writes = match &body {
            FrameBody::Delta(_) if is_ignored(&sender, root) => {
                reader.take(reader.len()).map(|_| EncodedWrites::none())?
            }
            FrameBody::Delta(_) | FrameBody::Share(_) | FrameBody::Lease(_) | FrameBody::RepairResponse(_) => {
                EncodedWrites::of_chunk(reader.take(reader.len())?)?
            }
            FrameBody::Combined(_) if !reader.is_empty() => EncodedWrites::of_compact(era, &mut reader)?,
            FrameBody::Combined(_)
            | FrameBody::Link(_)
            | FrameBody::FastRepair(_)
            | FrameBody::Probe(_)
            | FrameBody::Handover(_) => EncodedWrites::none(),
            FrameBody::Heartbeat
            | FrameBody::Wake
            | FrameBody::RepairRequest(_)
            | FrameBody::Members(_)
            | FrameBody::SnapshotDue
            | FrameBody::Fire(..) => EncodedWrites::none(),
        };
        reader.end()?;
        Ok((Self { era, sender, complete, root, log, body }, writes))
    }
}

impl Combined {
    /// Returns whether the frame carries any writes.
    pub fn has_writes(&self) -> bool {
        !self.packed.is_empty() || !self.chunk.is_empty()
    }

    /// Appends the whole body. Writer ids are encoded relative to the frame's `era`.
    pub fn write(&self, era: Era, out: &mut ByteWriter) {
        self.write_head(out);
        self.write_chunk(era, out);
    }

    fn write_head(&self, out: &mut ByteWriter) {
        out.bytes(self.members.as_bytes());
        let mut packed = ByteWriter::new();
        self.packed.write(&mut packed);
        out.column(packed);
    }

    fn write_chunk(&self, era: Era, out: &mut ByteWriter) {
        if !self.chunk.is_empty() {
            CompactDelta::of(self.chunk.clone(), |_| false).write(era, out);
        }
    }

    /// Decodes everything except the chunk, which [`Frame::open`] returns separately.
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let members = Roster::from_bytes(reader.bytes()?)?;
        let packed = PackedCounters::read(&mut ByteReader::new(reader.bytes()?))?;
        Ok(Self { members, packed, chunk: Chunk::default() })
    }
}

impl OverlayDelta {
    fn write(&self, era: Era, out: &mut ByteWriter) {
        out.number(self.number);
        out.flag(self.position.is_some());
        if let Some(position) = &self.position {
            out.text(&position.root);
            out.number(position.heartbeat);
            out.number(position.distance.into());
            out.flag(position.is_child);
        }
        if !self.chunk.is_empty() {
            self.chunk.write(era, out);
        }
    }

    fn read(era: Era, reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let number = reader.number()?;
        let position = match reader.flag()? {
            true => {
                let root = reader.text()?;
                if !is_name(root) {
                    return Err(CodecError::Malformed("invalid name of the spanning tree root"));
                }
                let (root, heartbeat) = (root.to_owned(), reader.number()?);
                Some(TreePosition { root, heartbeat, distance: reader.small()?, is_child: reader.flag()? })
            }
            false => None,
        };
        let chunk = if reader.is_empty() { CompactDelta::default() } else { CompactDelta::read(era, reader)? };
        Ok(Self { number, position, chunk })
    }
}
