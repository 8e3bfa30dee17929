//! The CRDT types, and the internal types of bookkeeping entries.

/// The type of a key or cell. The discriminants are part of the wire format and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum DataType {
    /// Grow-only counter.
    GCounter = 1,
    /// Counter that supports increments and decrements.
    PnCounter = 2,
    /// Grow-only set.
    GSet = 3,
    /// Add-wins set.
    OrSet = 4,
    /// Remove-wins set.
    RwSet = 5,
    /// Last-writer-wins register.
    LwwRegister = 6,
    /// Multi-value register.
    MvRegister = 7,
    /// Enable-wins flag.
    EwFlag = 8,
    /// Disable-wins flag.
    DwFlag = 9,
    /// Register that keeps the greatest number written.
    MaxRegister = 10,
    /// Register that keeps the smallest number written.
    MinRegister = 11,
    /// Map whose fields are CRDTs, including nested maps.
    Map = 12,
    /// Register that keeps the first value written.
    IVar = 13,
    /// Internal type for TTL deadlines, stored in a companion cell of the expiring value (see
    /// `types/expiry.rs`).
    Expiry = 14,
    /// Internal type that records how much of a writer's counter total was deleted (see
    /// `store/baselines.rs`).
    Baseline = 15,
    /// Internal type that cancels a duplicate counter increment caused by a retried request (see
    /// `store/duplicate_increments.rs`).
    Repeat = 16,
    /// Internal type for records about folding (see `values/payload/fold.rs`).
    Fold = 17,
    /// Bounded counter, which never falls below zero.
    BCounter = 18,
    /// Lexicographic counter. It is stored like a `pncounter`, as a running total per writer, and
    /// each writer's most recent total applies.
    LexCounter = 19,
    /// Two-phase set, in which a removed element can never be added again.
    TwoPSet = 20,
    /// Pair of two CRDTs, stored as a map with the fields `fst` and `snd`.
    Pair = 21,
    /// Internal type for view definitions, triggers and reservations on bounded counters (see
    /// `values/catalog.rs`).
    Catalog = 22,
}

impl DataType {
    /// All types that clients can use, ordered by wire number.
    pub const ALL: [Self; 17] = [
        Self::GCounter,
        Self::PnCounter,
        Self::GSet,
        Self::OrSet,
        Self::RwSet,
        Self::LwwRegister,
        Self::MvRegister,
        Self::EwFlag,
        Self::DwFlag,
        Self::MaxRegister,
        Self::MinRegister,
        Self::Map,
        Self::IVar,
        Self::BCounter,
        Self::LexCounter,
        Self::TwoPSet,
        Self::Pair,
    ];

    /// The internal metadata types, which clients cannot use.
    const HIDDEN: [Self; 5] = [Self::Expiry, Self::Baseline, Self::Repeat, Self::Fold, Self::Catalog];

    /// Returns the type's name in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::GCounter => "gcounter",
            Self::PnCounter => "pncounter",
            Self::GSet => "gset",
            Self::OrSet => "orset",
            Self::RwSet => "rwset",
            Self::LwwRegister => "lwwregister",
            Self::MvRegister => "mvregister",
            Self::EwFlag => "ewflag",
            Self::DwFlag => "dwflag",
            Self::MaxRegister => "maxregister",
            Self::MinRegister => "minregister",
            Self::Map => "map",
            Self::IVar => "ivar",
            Self::Expiry => "expiry",
            Self::Baseline => "baseline",
            Self::Repeat => "repeat",
            Self::Fold => "fold",
            Self::BCounter => "bcounter",
            Self::LexCounter => "lexcounter",
            Self::TwoPSet => "twopset",
            Self::Pair => "pair",
            Self::Catalog => "catalog",
        }
    }

    /// Looks up a client-visible type by its name in the HTTP API.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|data_type| data_type.name() == name)
    }

    /// Looks up a type, including the internal ones, by its wire number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().chain(Self::HIDDEN).find(|data_type| *data_type as u8 == number)
    }

    /// Returns whether this is a counter type. A counter keeps one running total per writer, which
    /// each of that writer's updates replaces.
    pub fn is_counter(self) -> bool {
        matches!(self, Self::GCounter | Self::PnCounter | Self::BCounter | Self::LexCounter)
    }

    /// Returns whether a read combines old and new entries, as for counters and max registers,
    /// because a write does not replace all earlier entries.
    pub fn merges_entries(self) -> bool {
        self.is_counter() || matches!(self, Self::MaxRegister | Self::MinRegister | Self::IVar)
    }

    /// Returns whether this is an internal metadata type, which clients cannot use.
    pub fn is_hidden(self) -> bool {
        Self::HIDDEN.contains(&self)
    }

    /// Returns whether a key of this type consists of fields, each stored in a separate cell.
    pub fn has_fields(self) -> bool {
        matches!(self, Self::Map | Self::Pair)
    }

    /// Returns whether a field of a map or pair may have this type.
    pub fn can_be_field(self) -> bool {
        !matches!(self, Self::BCounter | Self::Pair)
    }

    /// Returns whether this is a set type that stores removals as explicit entries.
    pub fn keeps_removals(self) -> bool {
        matches!(self, Self::RwSet | Self::TwoPSet)
    }

    /// Returns whether payloads of this type start with a hybrid logical clock timestamp.
    pub fn has_clock(self) -> bool {
        matches!(self, Self::LwwRegister | Self::IVar | Self::Expiry)
    }

    /// Returns whether the entries of this type are indexed by element. This holds for sets and for
    /// the internal type that stores TTL deadlines.
    pub fn is_set(self) -> bool {
        matches!(self, Self::GSet | Self::OrSet | Self::RwSet | Self::TwoPSet | Self::Expiry)
    }
}
