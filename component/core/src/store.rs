//! The store: live entries by dot, an index by cell, and one causal context. In a join, entries that the other side has
//! seen and no longer has are removed.
//!
//! `state` finds entries, `join` joins chunks, `write` makes transactions, and `walk` splits the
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

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::ids::digest::Digest;
use crate::structures::blocks::Blocks;
use crate::values::cell::Cell;
use attempts::RetryIndex;
use baselines::DeletedTotals;
use expiry::Deadlines;
use records::Records;
use repeats::Repeats;
use retired::Retired;
use sums::Sums;
use table::Table;
use touched::Touched;
use writers::Writers;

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
pub use state::Joined;
pub use touched::{Change, Feed, Names};
pub use usage::Usage;
pub use walk::Piece;
pub use write::{Count, StoreFull, Write, WritePiece};
pub use writer::SAVE_BLOCK;

/// The state of a replica.
#[derive(Default)]
pub struct Store {
    writers: Writers,
    cells: Vec<CellState>,
    cell_index: BTreeMap<Rc<Cell>, u32>,
    free_cells: Vec<u32>,
    cells_forgotten: u64,
    key_count: usize,
    table: Table,
    /// How many entries stand with their writers and not in the table.
    held_count: usize,
    /// Sum of the writers' digests.
    root: Digest,
    /// Bytes of payloads on the heap and of cells' texts.
    text_bytes: usize,
    /// The number of checkpoints taken, plus 1.
    save_version: u32,
    deadlines: Deadlines,
    records: Records,
    /// How many cells have a generation. Without any, reads do not look for them.
    generation_count: usize,
    /// Set by the replica, which knows the members.
    pub ttl_format: TtlFormat,
    touched: Touched,
    /// What views and triggers have yet to follow.
    pub feed: Feed,
    /// How many entries are baselines: mostly none, and then reads do not look for any.
    baseline_count: usize,
    repeats: Repeats,
    retries: RetryIndex,
    fold_count: usize,
    sums: Sums,
    retired: Retired,
    /// The slots of the dependencies of tokens that were not yet found to be met.
    unmet: BTreeSet<u32>,
    /// See the type.
    pub late: Late,
    /// Local to this replica, and no part of the replicated state.
    pub removed_totals: RemovedTotals,
    /// Likewise.
    deleted_totals: DeletedTotals,
}

/// A cell with live entries.
struct CellState {
    cell: Rc<Cell>,
    /// Slots of the live entries in the table, by element and dot.
    entries: Blocks<u32>,
    /// How many more stand with their writers.
    held: u32,
    /// For counters, the sum of each writer's newest entry.
    total: i128,
    /// For counters, how many entries are not their writer's newest.
    outdated: usize,
}

/// A cell's index, valid until the store next changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CellRef(u32);

/// An entry's slot, valid until the store next changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRef(u32);
