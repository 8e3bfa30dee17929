//! Property tests of the core: join laws, chunking, reconciliation, data type semantics, rollback,
//! checkpoints and encodings. Their inputs come from *executions*, in which several stores apply
//! random writes and exchange all or part of their state. Memory bounds are tested separately in
//! `allocation.rs`, which needs a counting allocator.

mod contents;
mod cut;
mod encoding;
mod execution;
mod fold;
mod history;
mod join;
mod model;
mod packed_counters;
mod reconcile;
mod rollback;
mod save;
mod semantics;
mod sets;
mod state_digest;
mod wire;
