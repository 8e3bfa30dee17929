//! The causal context of a client's earlier read, which limits a removal to the entries that the
//! client has seen.

use std::collections::BTreeMap;

use crate::ids::dot::{Dot, Seq, WriterId};

/// The state that a client had read before requesting a removal. The removal affects only this
/// state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedContext {
    /// For each writer, the sequence number up to which the client has seen all dots.
    pub writers: BTreeMap<WriterId, Seq>,
    /// The per-writer counter totals that the client saw, keyed by writer and by a hash of the
    /// counter's location (key, path and type).
    pub totals: BTreeMap<(WriterId, u32), i128>,
}

impl ObservedContext {
    /// Returns whether the client had seen the write with this dot.
    pub fn covers(&self, dot: Dot) -> bool {
        self.writers.get(&dot.writer).is_some_and(|seq| dot.seq <= *seq)
    }
}
