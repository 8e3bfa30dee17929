//! Dots, the unique identifiers of writes, and the writer ids that they contain. The term is from
//! Almeida, Shoker and Baquero, *Delta state replicated data types* (2018), section 7.

use crate::time::Timestamp;

/// A one-hour period, numbered from 2020-01-01 00:00 UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Era(pub u32);

/// 2020-01-01 00:00 UTC as Unix time in milliseconds.
const ERA_ZERO_MS: u64 = 1_577_836_800_000;
const ERA_MS: u64 = 3_600_000;

impl Era {
    /// Returns the era that contains `now`. Times before 2020 map to era 0.
    pub fn at(now: Timestamp) -> Self {
        let hours = now.0.saturating_sub(ERA_ZERO_MS) / ERA_MS;
        Self(u32::try_from(hours).unwrap_or(u32::MAX))
    }

    /// Returns the time at which this one-hour era starts.
    pub fn start(self) -> Timestamp {
        Timestamp(ERA_ZERO_MS + u64::from(self.0) * ERA_MS)
    }

    /// Returns the time at which the next era starts.
    pub fn end(self) -> Timestamp {
        self.start().plus_ms(ERA_MS)
    }
}

/// Marker bits of a writer id that contains its creation time to the second. Ids from older
/// versions have random bits in this position.
const DATED: u16 = 0xda7f;

/// Flag bit of a writer id that only writes the entries of folding (garbage collection of dead
/// writers).
const FOR_FOLDING: u128 = 1 << 44;

/// Flag bit of a writer id that is used while the broker is unreachable.
const OFFLINE: u128 = 1 << 45;

/// Flag bit of a writer id that is used only while no known member is older than member format 6.
const GENERATIONS: u128 = 1 << 46;

/// How much later an offline writer id is garbage-collected (folded) than a normal one: a week.
const OFFLINE_MS: u64 = 7 * 24 * ERA_MS;

/// The id under which a replica creates dots. From the most significant end, it holds 32 bits each
/// of: era, randomness, flags with the second within the era, and more randomness.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
// Use 8-byte alignment. With 16-byte alignment the component's allocator takes a slow path, and
// dots are a third larger.
#[repr(Rust, packed(8))]
pub struct WriterId(pub u128);

impl WriterId {
    /// Generates a random writer id whose creation time is `now`.
    pub fn generate(now: Timestamp, rng: &mut dyn FnMut() -> u64) -> Self {
        let era = Era::at(now);
        let second = now.since_ms(era.start()) % ERA_MS / 1000;
        let high = u64::from(era.0) << 32 | rng() >> 32;
        let low = u64::from(DATED) << 48 | second << 32 | rng() >> 32;
        Self(u128::from(high) << 64 | u128::from(low))
    }

    /// Returns this id flagged for the writes that folding itself makes. Such writes do not trigger
    /// another round of folding.
    pub fn for_folding(self) -> Self {
        Self(self.0 | FOR_FOLDING)
    }

    /// Returns whether this id was flagged by [`Self::for_folding`].
    pub fn is_for_folding(self) -> bool {
        self.is_dated() && self.0 & FOR_FOLDING != 0
    }

    /// Returns this id flagged for writes made while disconnected, which may take a long time to
    /// reach other replicas.
    pub fn offline(self) -> Self {
        Self(self.0 | OFFLINE)
    }

    /// Returns whether this id was flagged by [`Self::offline`].
    pub fn is_offline(self) -> bool {
        self.is_dated() && self.0 & OFFLINE != 0
    }

    /// Returns this id flagged for writes that follow the TTL and retry rules of member format 6.
    pub fn with_generations(self) -> Self {
        Self(self.0 | GENERATIONS)
    }

    /// Returns whether this id was flagged by [`Self::with_generations`].
    pub fn has_generations(self) -> bool {
        self.is_dated() && self.0 & GENERATIONS != 0
    }

    /// Returns whether this id contains its creation time to the second. Ids from versions without
    /// folding do not.
    pub fn is_dated(self) -> bool {
        (self.0 >> 48) as u16 == DATED
    }

    /// Returns the creation time of this id, rounded down to the second. For an id from an older
    /// version, returns the start of its era.
    pub fn created_at(self) -> Timestamp {
        let second = if self.is_dated() { (self.0 >> 32) as u64 & 0xfff } else { 0 };
        self.era().start().plus_ms(second * 1000)
    }

    /// Returns this writer's position in the order in which writers are garbage-collected (folded).
    /// Two writers created in the same second have equal ranks with probability 2^-32.
    pub fn rank(self) -> Rank {
        let delay_ms = if self.is_offline() { OFFLINE_MS } else { 0 };
        first_rank(self.created_at().plus_ms(delay_ms)) + u64::from((self.0 >> 64) as u32)
    }

    /// Returns the era (hour) in which this id was created.
    pub fn era(self) -> Era {
        Era((self.0 >> 96) as u32)
    }
}

/// A number that orders writers by age, so that one interval can refer to many writers. Valid ranks
/// are at least 1 and less than [`RANK_END`].
pub type Rank = u64;

/// Exclusive upper bound of writer ranks, which is reached in the year 2156.
pub const RANK_END: Rank = u64::MAX << 32;

/// Returns the lowest possible rank of a writer created in the same second as `at`.
pub fn first_rank(at: Timestamp) -> Rank {
    ((at.0.saturating_sub(ERA_ZERO_MS) / 1000).min((RANK_END >> 32) - 2) << 32) + 1
}

/// Returns the creation time, to the second, that is encoded in a writer rank.
pub fn time_of_rank(rank: Rank) -> Timestamp {
    Timestamp(ERA_ZERO_MS + (rank.saturating_sub(1) >> 32) * 1000)
}

impl std::fmt::Debug for WriterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", { self.0 })
    }
}

/// The sequence number of a write within its writer, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

/// The unique identifier of one write. States are traversed and transferred in *dot order*: by
/// writer, then by sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The writer that made the write.
    pub writer: WriterId,
    /// The sequence number of the write within that writer.
    pub seq: Seq,
}

impl std::fmt::Debug for Dot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}:{}", self.writer, self.seq.0)
    }
}
