//! The logic of a Dayfly replica: a CRDT store, membership, replication and the HTTP API.
//!
//! The crate is deterministic. It performs no I/O, never iterates over a hash map, and takes the
//! time and an RNG as arguments. The entry point is `replica::Replica`.
//!
//! Each directory is a layer, and may use only the layers listed before it:
//!
//! - `structures`: general-purpose data structures and encodings.
//! - `ids`: dots, sets of dots, state digests and the hybrid logical clock.
//! - `values`: cells, entry payloads and their JSON representation.
//! - `wire`: the binary encoding of messages between replicas.
//! - `store`: a replica's entries and causal context, and the CRDT join.
//! - `types`: the operations and reads of each CRDT type.
//! - `views`: incrementally maintained queries.
//! - `triggers`: actions that run when a value reaches a threshold.
//! - `api`: HTTP request parsing and response encoding.
//! - `member`: cluster membership.
//! - `dissemination`: delivery of new writes to all replicas.
//! - `repair`: anti-entropy and bootstrap.
//! - `replica`: the state machine that combines these layers.
//!
//! The top-level modules define the types that hosts and clients see.
//! `docs/internals/architecture.md` has an overview.

pub mod api;
pub mod config;
mod dissemination;
pub mod effect;
pub mod error;
pub mod http;
mod ids;
pub mod member;
mod repair;
pub mod replica;
pub mod store;
mod structures;
pub mod time;
pub mod triggers;
pub mod types;
mod values;
mod views;
mod wire;

pub use dayfly_crypto as keys;
// Modules of private layers, re-exported for tests and benchmarks.
pub use dissemination::snapshot;
pub use ids::{clock, digest, dot, intervals};
#[doc(hidden)]
pub use structures::bytes::compare as compare_bytes;
pub use structures::{codec, sketch};
pub use values::{catalog, cell, json, number, payload};
pub use wire::{chunk, compact, frame, packed, short_dots};
