//! The CRDT types, and the internal types of bookkeeping entries.

/// The types of values. The numbers stand on the wire: never change one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum DataType {
    /// Grow-only counter.
    GCounter = 1,
    /// Counter.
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
    /// Greatest number.
    MaxRegister = 10,
    /// Least number.
    MinRegister = 11,
    /// Nested map.
    Map = 12,
    /// Register that keeps the first value.
    IVar = 13,
    /// When something ends. No type of the API: such a cell stands beside the one whose entries end (see `types/expiry.rs`).
    Expiry = 14,
    /// How much of a writer's total was deleted. No type of the API: such a cell stands beside a counter (see `store/baselines.rs`).
    Baseline = 15,
    /// What a repeated request added to a writer's total. No type of the API: such a cell stands beside a counter (see `store/repeats.rs`).
    Repeat = 16,
    /// What folding writes. No type of the API (see `values/payload/fold.rs`).
    Fold = 17,
    /// Counter that never falls below zero.
    BCounter = 18,
    /// Counter of lexicographic pairs. Here a `pncounter` is one too: of each writer the total with the greatest dot counts.
    LexCounter = 19,
    /// Set in which a removal is final.
    TwoPSet = 20,
    /// Two values: a map with the fields `fst` and `snd`.
    Pair = 21,
    /// Views, triggers and rights. No type of the API (see `values/catalog.rs`).
    Catalog = 22,
}

impl DataType {
    /// All types of the API, in the order of their numbers.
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

    /// The types of metadata.
    const HIDDEN: [Self; 5] = [Self::Expiry, Self::Baseline, Self::Repeat, Self::Fold, Self::Catalog];

    /// The type's name in the HTTP API.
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

    /// The type of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|data_type| data_type.name() == name)
    }

    /// The type of this number on the wire.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().chain(Self::HIDDEN).find(|data_type| *data_type as u8 == number)
    }

    /// Whether of each writer's entries in a cell only the newest counts, which its own next write replaces.
    pub fn is_counter(self) -> bool {
        matches!(self, Self::GCounter | Self::PnCounter | Self::BCounter | Self::LexCounter)
    }

    /// Whether its value depends on entries that a write leaves in place.
    pub fn merges_entries(self) -> bool {
        self.is_counter() || matches!(self, Self::MaxRegister | Self::MinRegister | Self::IVar)
    }

    /// Whether it is no type of the API.
    pub fn is_hidden(self) -> bool {
        Self::HIDDEN.contains(&self)
    }

    /// Whether a key of this type has a cell for each of its fields.
    pub fn has_fields(self) -> bool {
        matches!(self, Self::Map | Self::Pair)
    }

    /// Whether a field may have this type.
    pub fn can_be_field(self) -> bool {
        !matches!(self, Self::BCounter | Self::Pair)
    }

    /// Whether it is a set whose removals are entries.
    pub fn keeps_removals(self) -> bool {
        matches!(self, Self::RwSet | Self::TwoPSet)
    }

    /// Whether an entry begins with the time of a hybrid logical clock.
    pub fn has_clock(self) -> bool {
        matches!(self, Self::LwwRegister | Self::IVar | Self::Expiry)
    }

    /// Whether a cell's entries are elements.
    pub fn is_set(self) -> bool {
        matches!(self, Self::GSet | Self::OrSet | Self::RwSet | Self::TwoPSet | Self::Expiry)
    }
}
