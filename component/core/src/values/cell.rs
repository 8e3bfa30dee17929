//! Cells, the locations of entries. A cell consists of a key, a type and, within a map, the path to
//! a field.

use std::rc::Rc;

pub use super::data_type::DataType;
use super::payload::expiry;
use crate::ids::digest::hash;

impl DataType {
    /// Returns the part of a payload by which a cell's entries are sorted and searched. For sets
    /// this is the element. For other types it is empty, and entries are sorted by dot only.
    // Always inlined: this runs in every step of a binary search, and in WebAssembly the call costs
    // more than the body.
    #[inline(always)]
    pub fn element(self, payload: &[u8]) -> &[u8] {
        match self {
            Self::GSet | Self::OrSet => payload,
            // Skip the first byte, which records whether the element was added or removed.
            Self::RwSet | Self::TwoPSet => &payload[1..],
            Self::Expiry => expiry::target_of(payload),
            _ => &[],
        }
    }
}

/// Flag that [`Cell::type_number`] sets for a cell that belongs to a pair rather than a map.
pub const IN_PAIR: u8 = 0x80;

/// Maximum length in bytes of a key name or map field name. Names must not be empty.
pub const NAME_MAX_BYTES: usize = 1024;
/// Maximum number of fields in a path into nested maps.
pub const PATH_MAX_FIELDS: usize = 32;
/// Maximum total length in bytes of the field names in a path.
pub const PATH_MAX_BYTES: usize = 2048;

/// The location of an entry. A key of a simple type is one cell, and a map has one cell per leaf
/// field. Each of these may have companion cells for metadata: TTLs and, for counters, deleted
/// amounts, cancelled duplicate increments and the summed totals of dead writers.
///
/// Cells sort by name first, so a key, a subtree of a map, and all keys with a common prefix are
/// each a contiguous range.
///
/// Invariant: `path` is empty if and only if `key_type` has no fields, and `leaf` is then
/// `key_type` or an internal type. `leaf` never has fields, and `key_type` is never an internal
/// type. The one exception is the cell with the TTL of a whole map or pair, whose path is empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    /// The key's name.
    pub name: Rc<str>,
    /// The key's type.
    pub key_type: DataType,
    /// The field names from the top of the map down to the leaf. Empty for keys without fields.
    pub path: Vec<Rc<str>>,
    /// The type of the entries in this cell.
    pub leaf: DataType,
    /// Separates a counter's totals from those that it had before it expired: the time at which
    /// this cell was created, in Unix milliseconds. It is 0 except for counters with a TTL.
    ///
    /// A new cell after each expiry lets a writer count from zero again while its expired total is
    /// still stored. Metadata about a total has the same generation as that total.
    pub generation: u64,
}

impl Cell {
    /// Returns the cell of a key without fields. For a map, the result holds no entries and serves
    /// as the lower bound of the map's cells.
    pub fn of_key(name: &str, key_type: DataType) -> Self {
        Self { name: name.into(), key_type, path: Vec::new(), leaf: key_type, generation: 0 }
    }

    /// Returns the fields by which cells with the same name are sorted.
    pub fn within_key(&self) -> (DataType, &[Rc<str>], DataType, u64) {
        (self.key_type, &self.path, self.leaf, self.generation)
    }

    /// Returns a copy of this cell with the `generation` field replaced.
    pub fn in_generation(&self, generation: u64) -> Self {
        Self { generation, ..self.clone() }
    }

    /// Returns a copy of this cell with `generation` set to 0, so that all cells of a counter that
    /// has expired and restarted map to the same cell.
    pub fn base(&self) -> Self {
        self.in_generation(0)
    }

    /// Returns whether the two cells are equal apart from the `generation` field.
    pub fn has_base(&self, other: &Self) -> bool {
        (self.leaf, self.key_type, &self.name, &self.path) == (other.leaf, other.key_type, &other.name, &other.path)
    }

    /// Returns whether the cell satisfies the invariant documented on `Cell` and the size limits.
    /// Only a corrupt or malicious message can contain an invalid cell.
    pub fn is_valid(&self) -> bool {
        let is_name = |name: &str| (1..=NAME_MAX_BYTES).contains(&name.len());
        let form = match self.key_type {
            DataType::Map | DataType::Pair => {
                self.leaf == DataType::Expiry
                    || (!self.path.is_empty() && self.leaf != DataType::Map && self.leaf.can_be_field())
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

    /// Returns the metadata cell that stores the TTLs of this cell. The result does not depend on
    /// `generation`.
    pub fn expiry(&self) -> Self {
        Self { leaf: DataType::Expiry, generation: 0, ..self.clone() }
    }

    /// Returns the metadata cell that records how much of each writer's total was deleted from this
    /// counter.
    pub fn baselines(&self) -> Self {
        Self { leaf: DataType::Baseline, ..self.clone() }
    }

    /// Returns the metadata cell whose entries cancel this counter's duplicate increments from
    /// retried requests.
    pub fn repeats(&self) -> Self {
        Self { leaf: DataType::Repeat, ..self.clone() }
    }

    /// Returns the companion cell that stores the summed totals of this counter's folded writers.
    pub fn sums(&self) -> Self {
        Self { leaf: DataType::Fold, ..self.clone() }
    }

    /// Returns whether this cell holds user values rather than internal metadata.
    pub fn has_value(&self) -> bool {
        !self.leaf.is_hidden()
    }

    /// Returns whether TTL metadata for this cell and `element` applies to a whole set, map or
    /// pair, rather than to one item.
    pub fn is_whole_collection(&self, element: &[u8]) -> bool {
        self.path.is_empty()
            && element.is_empty()
            && self.leaf == self.key_type
            && (self.leaf.is_set() || self.leaf.has_fields())
    }

    /// Returns whether this cell is the map field at `path` or is nested below it, regardless of
    /// type.
    pub fn is_under(&self, path: &[Rc<str>]) -> bool {
        self.path.starts_with(path)
    }

    /// Returns a stable 32-bit hash. It identifies the cell in the causal context that a client
    /// receives from a read and sends back with a removal.
    pub fn hash(&self) -> u32 {
        let texts = [&self.name].into_iter().chain(&self.path).map(|text| text.as_bytes());
        let generation = self.generation.to_be_bytes();
        let generation = (self.generation > 0).then_some(&generation[..]);
        // Truncating is fine, since all bits of the hash are equally well mixed.
        hash(texts.chain([&[self.type_number()][..]]).chain(generation)) as u32
    }

    /// Returns the wire number of the `leaf` type, with `IN_PAIR` set if the key has the data type
    /// `pair`. The flag distinguishes the cell from a map's cell with the same name and path.
    pub fn type_number(&self) -> u8 {
        self.leaf as u8 | if self.key_type == DataType::Pair { IN_PAIR } else { 0 }
    }

    /// Estimates the size in bytes of the cell's name, path and generation, both in memory and on
    /// the wire.
    pub fn text_bytes(&self) -> usize {
        let generation = if self.generation > 0 { 10 } else { 0 };
        generation + self.name.len() + self.path.iter().map(|field| field.len() + 8).sum::<usize>()
    }
}
