//! The payloads written by folding (see `replica/folding/round.rs`). Sums are stored in a companion
//! cell of their counter. All other entries share one reserved cell.

use std::collections::BTreeMap;

use crate::ids::digest::Digest;
use crate::ids::dot::{RANK_END, Rank, WriterId};
use crate::ids::intervals::Intervals;
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};

/// Returns the reserved cell that holds the replicated state of folding.
pub fn state_cell() -> Cell {
    Cell::of_key("\0folding", DataType::GCounter).sums()
}

/// A decoded record about folding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fold {
    /// The combined totals of dead writers in one counter.
    CounterSum(CounterSum),
    /// A proposal to fold all writers older than a cutoff.
    CutoffProposal(CutoffProposal),
    /// A record of how far folding has advanced.
    GcProgress(GcProgress),
    /// The last sequence numbers of recently folded writers.
    Tails(Tails),
    /// Writers that have been removed from the causal context. All of their dots count as seen and
    /// removed.
    Retired {
        /// The rank of the database's first writer, which distinguishes this database from others.
        origin: Rank,
        /// The removed writers, identified by rank.
        ranks: Intervals,
    },
}

/// The combined totals of dead writers in a counter. The sum counts only while the newest of those
/// writers, the *anchor*, still has its own total in the counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterSum {
    /// The type of the counter. It is needed because a map can have counters of different types
    /// under one field name.
    pub leaf: DataType,
    /// The writer whose total must exist for this sum to count. That total is not included in the
    /// sum.
    pub anchor: WriterId,
    /// The sum replaces the totals of all writers from this rank up to, but excluding, the writer
    /// `anchor`.
    pub from: Rank,
    /// The sum of the replaced totals.
    pub totals: i128,
    /// The amount to subtract from `totals`, for amounts that were deleted and for duplicate
    /// increments that were cancelled.
    pub deducted: i128,
}

/// A folding proposal. It takes effect after the `--retention` period, which gives absent replicas
/// time to return, unless a replica withdraws it first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutoffProposal {
    /// The time at which the proposal was made.
    pub at: Timestamp,
    /// The counter totals of writers below this rank will be replaced by one sum per counter.
    pub until: Rank,
    /// The proposer's digest of the causal context of the writers below `until`.
    pub seen: Digest,
    /// The writers that have no live entry and will be removed from the causal context, identified
    /// by their position in age order.
    pub empty: Intervals,
}

/// Records how far folding has advanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GcProgress {
    /// The counter totals of writers below this rank have been replaced by one sum per counter.
    pub until: Rank,
    /// The number of writers removed from the causal context so far.
    pub retired: u64,
    /// The digest of all dots of the writers that have been removed from the causal context.
    pub seen: Digest,
}

/// The last sequence numbers of the most recently folded writers. A replica that was disconnected
/// uses them to find out which of its writes had reached the cluster before the collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tails {
    /// The oldest writer that this record covers, identified by its position in age order.
    pub from: Rank,
    /// The exclusive end of the range of writers that this record covers, as a position in age
    /// order.
    pub until: Rank,
    /// The last sequence number received from each writer, keyed by the writer's rank.
    pub last: BTreeMap<Rank, u64>,
}

impl Tails {
    /// Returns the last sequence number that the cluster had received from `writer` when it was
    /// folded, or 0 if there was none. Returns `None` if this record does not cover the writer.
    pub fn of(&self, writer: WriterId) -> Option<u64> {
        (self.from..self.until).contains(&writer.rank()).then(|| self.last.get(&writer.rank()).copied().unwrap_or(0))
    }

    /// Raises the last sequence number recorded for the writer identified by `rank` to at least
    /// `seq`.
    pub fn raise(&mut self, rank: Rank, seq: u64) {
        let last = self.last.entry(rank).or_default();
        *last = seq.max(*last);
    }
}

impl CounterSum {
    /// Returns whether this sum includes the total of `writer`.
    pub fn covers(&self, writer: WriterId) -> bool {
        (self.from..self.anchor.rank()).contains(&writer.rank())
    }
}

impl Fold {
    /// Encodes the entry as a tag for the variant, followed by its fields in order.
    pub fn payload(&self) -> Vec<u8> {
        let mut out = ByteWriter::new();
        match self {
            Self::CounterSum(CounterSum { leaf, anchor, from, totals, deducted }) => {
                out.raw(&[0, *leaf as u8]);
                out.wide(anchor.0);
                out.number(*from);
                [totals, deducted].into_iter().for_each(|amount| write_amount(&mut out, *amount));
            }
            Self::CutoffProposal(CutoffProposal { at, until, seen, empty }) => {
                [1, at.0, *until, seen.0[0], seen.0[1]].into_iter().for_each(|number| out.number(number));
                write_ranks(&mut out, empty);
            }
            Self::GcProgress(GcProgress { until, retired, seen }) => {
                [2, *until, *retired, seen.0[0], seen.0[1]].into_iter().for_each(|number| out.number(number));
            }
            Self::Tails(Tails { from, until, last }) => {
                [4, *from, *until].into_iter().for_each(|number| out.number(number));
                last.iter().fold(0, |least, (rank, seq)| {
                    // A writer's rank is a time in seconds followed by 32 random bits. The high
                    // half of the difference between two ranks is therefore small and suits a
                    // varint. The low half is written raw.
                    out.number((rank - least) >> 32);
                    out.raw(&((rank - least) as u32).to_be_bytes());
                    out.number(*seq);
                    rank + 1
                });
            }
            Self::Retired { origin, ranks } => {
                [3, *origin].into_iter().for_each(|number| out.number(number));
                write_ranks(&mut out, ranks);
            }
        }
        out.into_bytes()
    }

    /// Decodes a payload produced by [`Self::payload`].
    pub fn parse(payload: &[u8]) -> Result<Self, CodecError> {
        let reader = &mut ByteReader::new(payload);
        let fold = match reader.byte()? {
            0 => Self::CounterSum(CounterSum {
                leaf: DataType::from_number(reader.byte()?).filter(|leaf| leaf.is_counter()).ok_or(MALFORMED)?,
                anchor: WriterId(reader.wide()?),
                from: read_rank(reader, 0)?,
                totals: read_amount(reader)?,
                deducted: read_amount(reader)?,
            }),
            1 => Self::CutoffProposal(CutoffProposal {
                at: Timestamp(reader.number()?),
                until: read_rank(reader, 0)?,
                seen: Digest([reader.number()?, reader.number()?]),
                empty: read_ranks(reader)?,
            }),
            2 => Self::GcProgress(GcProgress {
                until: read_rank(reader, 0)?,
                retired: reader.number()?,
                seen: Digest([reader.number()?, reader.number()?]),
            }),
            3 => Self::Retired { origin: read_rank(reader, 0)?, ranks: read_ranks(reader)? },
            4 => Self::Tails(Tails {
                from: read_rank(reader, 0)?,
                until: read_rank(reader, 0)?,
                last: read_tails(reader)?,
            }),
            _ => return Err(MALFORMED),
        };
        reader.end().map(|()| fold)
    }
}

const MALFORMED: CodecError = CodecError::Malformed("invalid folding entry");

/// Writes an amount in 96-bit zigzag encoding. Concurrent increments can take a counter beyond 64
/// bits.
fn write_amount(out: &mut ByteWriter, amount: i128) {
    let zigzag = ((amount << 1) ^ (amount >> 127)) as u128;
    out.number(zigzag as u64);
    out.number(((zigzag >> 64) as u32).into());
}

fn read_amount(reader: &mut ByteReader<'_>) -> Result<i128, CodecError> {
    let zigzag = i128::from(reader.number()?) | i128::from(reader.small()?) << 64;
    Ok((zigzag >> 1) ^ -(zigzag & 1))
}

/// Writes ranges of writers, identified by their position in age order. Each bound is stored as its
/// distance from the smallest value that it could have.
fn write_ranks(out: &mut ByteWriter, ranks: &Intervals) {
    ranks.iter().fold(1, |least, (low, high)| {
        out.number(low - least);
        out.number(high - low);
        high + 2
    });
}

fn read_ranks(reader: &mut ByteReader<'_>) -> Result<Intervals, CodecError> {
    let (mut ranks, mut least) = (Intervals::default(), 1);
    while !reader.is_empty() {
        let low = read_rank(reader, least)?;
        let high = read_rank(reader, low)?;
        ranks.insert_span(low, high);
        least = high + 2;
    }
    Ok(ranks)
}

fn read_tails(reader: &mut ByteReader<'_>) -> Result<BTreeMap<Rank, u64>, CodecError> {
    let (mut last, mut least) = (BTreeMap::new(), 0);
    while !reader.is_empty() {
        let upper = u64::from(reader.small()?);
        let distance = reader.take(4)?.iter().fold(upper, |all, byte| all << 8 | u64::from(*byte));
        let rank = distance.checked_add(least).filter(|rank| *rank < RANK_END).ok_or(MALFORMED)?;
        last.insert(rank, reader.number()?);
        least = rank + 1;
    }
    Ok(last)
}

fn read_rank(reader: &mut ByteReader<'_>, least: Rank) -> Result<Rank, CodecError> {
    least.checked_add(reader.number()?).filter(|rank| *rank < RANK_END).ok_or(MALFORMED)
}
