//! The store: live entries by dot, an index by cell, and one causal context. In a join, entries that the other side has
//! seen and no longer has are removed.
//!
//! `state` has the data; `join` joins chunks, `write` makes transactions, `ends` removes what has ended, and `walk` splits the state
//! into chunks.

mod baselines;
mod compare;
mod counters;
mod ends;
mod exact;
mod join;
mod known_cells;
mod live;
mod repeats;
mod retired;
mod state;
mod sums;
mod table;
mod touched;
mod walk;
mod write;
mod writer;
mod writers;

pub use crate::ids::ranges::{Range, Ranges};
pub use crate::wire::repair::Description;
pub use baselines::RemovedTotals;
pub use compare::Lack;
pub use exact::Difference;
pub use retired::{Late, Ledger};
pub use state::{CellRef, EntryRef, Joined, Store};
pub use touched::{Change, Feed, Names};
pub use walk::Piece;
pub use write::{Count, StoreFull, Write};
pub use writer::SAVE_BLOCK;
