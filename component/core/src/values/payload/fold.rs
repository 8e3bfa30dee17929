//! The entries that folding writes (see `replica/folding/round.rs`). Sums stand beside their counters, all others in one cell, the *ledger*.

use std::collections::BTreeMap;

use crate::ids::digest::Digest;
use crate::ids::dot::{RANK_END, Rank, WriterId};
use crate::ids::intervals::Intervals;
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};

/// The cell of the ledger.
pub fn ledger() -> Cell {
    Cell::of_key("\0folding", DataType::GCounter).sums()
}

/// An entry of folding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fold {
    /// See the type.
    Sum(Sum),
    /// See the type.
    Proposal(Proposal),
    /// See the type.
    Progress(Progress),
    /// See the type.
    Tails(Tails),
    /// Writers that are forgotten: all their dots count as seen and removed.
    Retired {
        /// The rank of the first writer of the database, which tells it from other databases.
        origin: Rank,
        /// Their ranks.
        ranks: Intervals,
    },
}

/// What old writers have added to a counter. It counts while the newest of them, its *anchor*, still has its own total there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sum {
    /// The type of the counter: a field of a map may have both.
    pub leaf: DataType,
    /// Its own total is not in the sum.
    pub anchor: WriterId,
    /// It stands for the totals of all writers from this rank up to the anchor.
    pub from: Rank,
    /// The sum of these totals.
    pub totals: i128,
    /// The sum of their baselines and repeats.
    pub deducted: i128,
}

/// What will be folded after one retention, unless a replica withdraws it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// When it was made.
    pub at: Timestamp,
    /// The totals of writers below this rank are to be summed.
    pub until: Rank,
    /// The digest of the causal context of these writers.
    pub seen: Digest,
    /// Ranks without a live entry, which are to be retired.
    pub empty: Intervals,
}

/// How far folding has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The totals of writers below this rank are summed.
    pub until: Rank,
    /// How many writers were retired.
    pub retired: u64,
    /// The digest of their causal context.
    pub seen: Digest,
}

/// The last dots of the writers that were folded last. They tell a replica that was cut off which of its writes had arrived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tails {
    /// The first rank that it tells of.
    pub from: Rank,
    /// The first that it does not tell of any more.
    pub until: Rank,
    /// Sequence numbers by rank.
    pub last: BTreeMap<Rank, u64>,
}

impl Tails {
    /// 0: none of its dots had arrived. `None`: it does not tell.
    pub fn of(&self, writer: WriterId) -> Option<u64> {
        (self.from..self.until).contains(&writer.rank()).then(|| self.last.get(&writer.rank()).copied().unwrap_or(0))
    }

    /// Takes up a last dot.
    pub fn raise(&mut self, rank: Rank, seq: u64) {
        let last = self.last.entry(rank).or_default();
        *last = seq.max(*last);
    }
}

impl Sum {
    /// Whether the total of this writer is in it.
    pub fn covers(&self, writer: WriterId) -> bool {
        (self.from..self.anchor.rank()).contains(&writer.rank())
    }
}

impl Fold {
    /// The bytes: the kind, then the fields in their order.
    pub fn payload(&self) -> Vec<u8> {
        let mut out = Writer::new();
        match self {
            Self::Sum(Sum { leaf, anchor, from, totals, deducted }) => {
                out.raw(&[0, *leaf as u8]);
                out.wide(anchor.0);
                out.number(*from);
                [totals, deducted].into_iter().for_each(|amount| write_amount(&mut out, *amount));
            }
            Self::Proposal(Proposal { at, until, seen, empty }) => {
                [1, at.0, *until, seen.0[0], seen.0[1]].into_iter().for_each(|number| out.number(number));
                write_ranks(&mut out, empty);
            }
            Self::Progress(Progress { until, retired, seen }) => {
                [2, *until, *retired, seen.0[0], seen.0[1]].into_iter().for_each(|number| out.number(number));
            }
            Self::Tails(Tails { from, until, last }) => {
                [4, *from, *until].into_iter().for_each(|number| out.number(number));
                last.iter().fold(0, |least, (rank, seq)| {
                    // The upper half is a few seconds, the lower one random.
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

    /// Reads what [`Self::payload`] wrote.
    pub fn parse(payload: &[u8]) -> Result<Self, CodecError> {
        let reader = &mut Reader::new(payload);
        let fold = match reader.byte()? {
            0 => Self::Sum(Sum {
                leaf: DataType::from_number(reader.byte()?).filter(|leaf| leaf.is_counter()).ok_or(BROKEN)?,
                anchor: WriterId(reader.wide()?),
                from: read_rank(reader, 0)?,
                totals: read_amount(reader)?,
                deducted: read_amount(reader)?,
            }),
            1 => Self::Proposal(Proposal {
                at: Timestamp(reader.number()?),
                until: read_rank(reader, 0)?,
                seen: Digest([reader.number()?, reader.number()?]),
                empty: read_ranks(reader)?,
            }),
            2 => Self::Progress(Progress {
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
            _ => return Err(BROKEN),
        };
        reader.end().map(|()| fold)
    }
}

const BROKEN: CodecError = CodecError::Broken("invalid folding entry");

/// In zigzag encoding, with 96 bits: concurrent increments can take a counter beyond 64.
fn write_amount(out: &mut Writer, amount: i128) {
    let zigzag = ((amount << 1) ^ (amount >> 127)) as u128;
    out.number(zigzag as u64);
    out.number(((zigzag >> 64) as u32).into());
}

fn read_amount(reader: &mut Reader<'_>) -> Result<i128, CodecError> {
    let zigzag = i128::from(reader.number()?) | i128::from(reader.small()?) << 64;
    Ok((zigzag >> 1) ^ -(zigzag & 1))
}

/// Each bound as its distance from the least that it could be.
fn write_ranks(out: &mut Writer, ranks: &Intervals) {
    ranks.iter().fold(1, |least, (low, high)| {
        out.number(low - least);
        out.number(high - low);
        high + 2
    });
}

fn read_ranks(reader: &mut Reader<'_>) -> Result<Intervals, CodecError> {
    let (mut ranks, mut least) = (Intervals::default(), 1);
    while !reader.is_empty() {
        let low = read_rank(reader, least)?;
        let high = read_rank(reader, low)?;
        ranks.insert_span(low, high);
        least = high + 2;
    }
    Ok(ranks)
}

fn read_tails(reader: &mut Reader<'_>) -> Result<BTreeMap<Rank, u64>, CodecError> {
    let (mut last, mut least) = (BTreeMap::new(), 0);
    while !reader.is_empty() {
        let upper = u64::from(reader.small()?);
        let distance = reader.take(4)?.iter().fold(upper, |all, byte| all << 8 | u64::from(*byte));
        let rank = distance.checked_add(least).filter(|rank| *rank < RANK_END).ok_or(BROKEN)?;
        last.insert(rank, reader.number()?);
        least = rank + 1;
    }
    Ok(last)
}

fn read_rank(reader: &mut Reader<'_>, least: Rank) -> Result<Rank, CodecError> {
    least.checked_add(reader.number()?).filter(|rank| *rank < RANK_END).ok_or(BROKEN)
}
