//! Dots: the names of writes. The term is from Almeida, Shoker and Baquero, *Delta state replicated data types* (2018), section 7.

use crate::time::Timestamp;

/// Hours since 2020-01-01 UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Era(pub u32);

/// 2020-01-01 00:00 UTC in milliseconds since 1970.
const ERA_ZERO_MS: u64 = 1_577_836_800_000;
const ERA_MS: u64 = 3_600_000;

impl Era {
    /// The era of a time; times before 2020 count as era 0.
    pub fn at(now: Timestamp) -> Self {
        let hours = now.0.saturating_sub(ERA_ZERO_MS) / ERA_MS;
        Self(u32::try_from(hours).unwrap_or(u32::MAX))
    }

    /// When it begins.
    pub fn start(self) -> Timestamp {
        Timestamp(ERA_ZERO_MS + u64::from(self.0) * ERA_MS)
    }

    /// When it ends.
    pub fn end(self) -> Timestamp {
        self.start().plus_ms(ERA_MS)
    }
}

/// Marks an id that has the second of its making. Those of earlier versions are random there.
const DATED: u16 = 0xda7f;

/// The bit of a dated id that is used only for folding.
const FOLDER: u128 = 1 << 44;

/// The bit of a dated id that is used while the broker is away.
const OFFLINE: u128 = 1 << 45;

/// The bit of a dated id that is used only while no member older than format 6 is known.
const GENERATIONS: u128 = 1 << 46;

/// An offline id is folded so much later than others.
const OFFLINE_MS: u64 = 7 * 24 * ERA_MS;

/// An id that makes dots: 32 bits of era, 32 random bits, 32 with the second in the era, and 32 more random ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
// Aligned as 64 bits are: at 16 bytes the component's allocator takes a slow path, and dots are a third larger.
#[repr(Rust, packed(8))]
pub struct WriterId(pub u128);

impl WriterId {
    /// A new id of this time.
    pub fn fresh(now: Timestamp, chance: &mut dyn FnMut() -> u64) -> Self {
        let era = Era::at(now);
        let second = now.since_ms(era.start()) % ERA_MS / 1000;
        let high = u64::from(era.0) << 32 | chance() >> 32;
        let low = u64::from(DATED) << 48 | second << 32 | chance() >> 32;
        Self(u128::from(high) << 64 | u128::from(low))
    }

    /// The same id for the writes of folding, which are no reason to fold again.
    pub fn for_folding(self) -> Self {
        Self(self.0 | FOLDER)
    }

    /// Whether [`Self::for_folding`] made it.
    pub fn is_for_folding(self) -> bool {
        self.is_dated() && self.0 & FOLDER != 0
    }

    /// The same id for writes that may take long to reach other replicas.
    pub fn offline(self) -> Self {
        Self(self.0 | OFFLINE)
    }

    /// Whether [`Self::offline`] made it.
    pub fn is_offline(self) -> bool {
        self.is_dated() && self.0 & OFFLINE != 0
    }

    /// The same id for writes that follow the rules of member format 6 for TTLs and retries.
    pub fn with_generations(self) -> Self {
        Self(self.0 | GENERATIONS)
    }

    /// Whether [`Self::with_generations`] made it.
    pub fn has_generations(self) -> bool {
        self.is_dated() && self.0 & GENERATIONS != 0
    }

    /// Whether a version that folds has made it.
    pub fn is_dated(self) -> bool {
        (self.0 >> 48) as u16 == DATED
    }

    /// The second in which it was made; for an id of an earlier version, the start of its era.
    pub fn made(self) -> Timestamp {
        let second = if self.is_dated() { (self.0 >> 32) as u64 & 0xfff } else { 0 };
        self.era().start().plus_ms(second * 1000)
    }

    /// Its place in the order of folding. Two writers may share one, by a chance of 2^-32.
    pub fn rank(self) -> Rank {
        let delay_ms = if self.is_offline() { OFFLINE_MS } else { 0 };
        first_rank(self.made().plus_ms(delay_ms)) + u64::from((self.0 >> 64) as u32)
    }

    /// When it was made.
    pub fn era(self) -> Era {
        Era((self.0 >> 96) as u32)
    }
}

/// Orders writers by age, so that intervals can name many of them. From 1 to below [`RANK_END`].
pub type Rank = u64;

/// Reached in the year 2156.
pub const RANK_END: Rank = u64::MAX << 32;

/// The least rank of the writers that are made in this second.
pub fn first_rank(at: Timestamp) -> Rank {
    ((at.0.saturating_sub(ERA_ZERO_MS) / 1000).min((RANK_END >> 32) - 2) << 32) + 1
}

/// The second in which a writer of this rank was made.
pub fn time_of_rank(rank: Rank) -> Timestamp {
    Timestamp(ERA_ZERO_MS + (rank.saturating_sub(1) >> 32) * 1000)
}

impl std::fmt::Debug for WriterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", { self.0 })
    }
}

/// A writer's count of its writes, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

/// The name of one write. The order (writer, sequence) is the *dot order* in which states are walked and transferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// Who wrote.
    pub writer: WriterId,
    /// Which of its writes.
    pub seq: Seq,
}

impl std::fmt::Debug for Dot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}:{}", self.writer, self.seq.0)
    }
}
