//! What an entry belongs to: a key, and within a map the path to the field.

use std::rc::Rc;

pub use super::data_type::DataType;
use super::payload::expiry;
use crate::ids::digest::hash;

impl DataType {
    /// The part of a payload by which a cell's entries are ordered and found: the element of a set; nothing for others,
    /// whose entries stand in the order of their dots.
    // Called in each step of a search, where a call in WebAssembly costs more than the body.
    #[inline(always)]
    pub fn element(self, payload: &[u8]) -> &[u8] {
        match self {
            Self::GSet | Self::OrSet => payload,
            // The first byte tells whether it was added or removed.
            Self::RwSet | Self::TwoPSet => &payload[1..],
            Self::Expiry => expiry::target_of(payload),
            _ => &[],
        }
    }
}

/// See [`Cell::type_number`].
pub const IN_PAIR: u8 = 0x80;

/// The longest name of a key or of a map's field, in bytes; the shortest is 1.
pub const NAME_MAX_BYTES: usize = 1024;
/// The most fields on a path in a map.
pub const PATH_MAX_FIELDS: usize = 32;
/// The most bytes of all names on a path in a map.
pub const PATH_MAX_BYTES: usize = 2048;

/// Where an entry belongs. A key of a plain type is one cell; a map is one cell for each of its leaves. Beside each may stand
/// others, for its expiry, its baselines, its repeats and its sums.
///
/// The order, by name first, makes a key, a map's subtree and all keys with a prefix contiguous ranges.
///
/// Invariant: the path is empty exactly if `key_type` has no fields, and then `leaf` is `key_type` or no type of the API; a leaf
/// never has fields, and a `key_type` is always a type of the API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    /// The key's name.
    pub name: Rc<str>,
    /// The key's type.
    pub key_type: DataType,
    /// The fields from the map's root to the leaf.
    pub path: Vec<Rc<str>>,
    /// The type of what the cell holds.
    pub leaf: DataType,
    /// 0 in the *base cell*. A counter with a TTL counts in *generation cells*, so that a writer can
    /// start again at zero while its expired total is still stored. Then this is the creation time
    /// in milliseconds since 1970. Baselines, repeats and sums have the generation of their totals.
    pub generation: u64,
}

impl Cell {
    /// The only cell of a key of a plain type. For a map it is the lower end of the map's range, and holds nothing.
    pub fn of_key(name: &str, key_type: DataType) -> Self {
        Self { name: name.into(), key_type, path: Vec::new(), leaf: key_type, generation: 0 }
    }

    /// The same cell in another generation.
    pub fn in_generation(&self, generation: u64) -> Self {
        Self { generation, ..self.clone() }
    }

    /// The same cell in generation 0.
    pub fn base(&self) -> Self {
        self.in_generation(0)
    }

    /// Whether the two differ at most in their generation.
    pub fn has_base(&self, other: &Self) -> bool {
        (self.leaf, self.key_type, &self.name, &self.path) == (other.leaf, other.key_type, &other.name, &other.path)
    }

    /// Whether the invariant and the bounds hold; false for what only a broken or hostile frame can bring.
    pub fn is_valid(&self) -> bool {
        let is_name = |name: &str| (1..=NAME_MAX_BYTES).contains(&name.len());
        let form = match self.key_type {
            DataType::Map | DataType::Pair => {
                !self.path.is_empty() && self.leaf != DataType::Map && self.leaf.can_be_field()
            }
            hidden if hidden.is_hidden() => false,
            plain if matches!(self.leaf, DataType::Baseline | DataType::Repeat | DataType::Fold) => {
                self.path.is_empty() && plain.is_counter()
            }
            plain => self.path.is_empty() && (self.leaf == plain || self.leaf == DataType::Expiry),
        };
        let counts =
            self.leaf.is_counter() || matches!(self.leaf, DataType::Baseline | DataType::Repeat | DataType::Fold);
        form && (self.generation == 0 || (counts && self.generation < expiry::TIME_END))
            && is_name(&self.name)
            && self.path.len() <= PATH_MAX_FIELDS
            && self.path.iter().all(|field| is_name(field))
            && self.path.iter().map(|field| field.len()).sum::<usize>() <= PATH_MAX_BYTES
    }

    /// The cell with the deadlines of this one, for all its generations.
    pub fn expiry(&self) -> Self {
        Self { leaf: DataType::Expiry, generation: 0, ..self.clone() }
    }

    /// The cell with the baselines of this counter.
    pub fn baselines(&self) -> Self {
        Self { leaf: DataType::Baseline, ..self.clone() }
    }

    /// The cell with what repeated requests added to this counter.
    pub fn repeats(&self) -> Self {
        Self { leaf: DataType::Repeat, ..self.clone() }
    }

    /// The cell with what folded writers have added to this counter.
    pub fn sums(&self) -> Self {
        Self { leaf: DataType::Fold, ..self.clone() }
    }

    /// Whether it holds values, and not metadata of another cell.
    pub fn has_value(&self) -> bool {
        !self.leaf.is_hidden()
    }

    /// Whether the cell is a leaf of the map field with this path, whatever the field's type.
    pub fn is_under(&self, path: &[Rc<str>]) -> bool {
        self.path.starts_with(path)
    }

    /// A hash by which a client names a cell that it has read.
    pub fn hash(&self) -> u32 {
        let texts = [&self.name].into_iter().chain(&self.path).map(|text| text.as_bytes());
        let generation = self.generation.to_be_bytes();
        let generation = (self.generation > 0).then_some(&generation[..]);
        // The lower half is as good as the whole.
        hash(texts.chain([&[self.type_number()][..]]).chain(generation)) as u32
    }

    /// The number of its leaf's type, marked if it is in a pair: a map of the same name may have the same path.
    pub fn type_number(&self) -> u8 {
        self.leaf as u8 | if self.key_type == DataType::Pair { IN_PAIR } else { 0 }
    }

    /// Bytes that the cell takes on the heap and on the wire, roughly.
    pub fn text_bytes(&self) -> usize {
        let generation = if self.generation > 0 { 10 } else { 0 };
        generation + self.name.len() + self.path.iter().map(|field| field.len() + 8).sum::<usize>()
    }
}
