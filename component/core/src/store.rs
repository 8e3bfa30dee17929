//! The store: live entries by dot, an index by cell, and one causal context. In a join, entries that the other side has
//! seen and no longer has are removed.
//!
//! `state` has the data, `join` joins chunks, `write` makes transactions, and `walk` splits the
//! state into chunks. `lifetime` works out which entries have expired, `visible` hides them from
//! reads, and `expiry` removes them.

mod attempts;
mod baselines;
mod compare;
mod counters;
mod exact;
mod expiry;
mod join;
mod known_cells;
mod leases;
mod lifetime;
mod live;
mod records;
mod repeats;
mod retired;
mod siblings;
mod state;
mod sums;
mod table;
mod touched;
mod usage;
mod visible;
mod walk;
mod write;
mod writer;
mod writers;

pub use crate::ids::ranges::{Range, Ranges};
pub use crate::wire::repair::Description;
pub use attempts::RetriedRequest;
pub use baselines::RemovedTotals;
pub use compare::Lack;
pub use exact::Difference;
pub use expiry::{ItemKey, TtlFormat};
pub use leases::Lease;
pub use lifetime::{GRACE_MS, Item, Lifetime, Piece as ItemPiece};
pub use retired::{Late, Ledger};
pub use state::{CellRef, EntryRef, Joined, Store};
pub use touched::{Change, Feed, Names};
pub use usage::Usage;
pub use walk::Piece;
pub use write::{Count, StoreFull, Write, WritePiece};
pub use writer::SAVE_BLOCK;
