//! The logic of a Dayfly replica: a CRDT store, membership, gossip and the HTTP API, without I/O, clock, randomness or
//! hash-map order.
//!
//! Each folder is a layer, and uses only those above it in this list:
//!
//! - `structures`: data structures and encodings that know nothing of Dayfly.
//! - `ids`: what identifies writes, sets of writes, states and moments.
//! - `values`: what a key can hold, and how it looks in JSON and in the store.
//! - `wire`: what replicas send each other, as bytes.
//! - `store`: the database of one replica, and the join.
//! - `types`: the CRDT types: what operations do to the store.
//! - `views`: queries whose results follow the changes of the store.
//! - `triggers`: what is to be done once a bound is reached.
//! - `api`: the HTTP API, as requests and answers.
//! - `member`: who the replicas are, and who is awake.
//! - `spread`: how new writes reach all replicas.
//! - `repair`: how replicas find out what they lack, and get it.
//! - `replica`: one replica, made of all these.
//!
//! The files beside them are the contract with the host and its clients. docs/internals/architecture.md has the map.

pub mod api;
pub mod config;
pub mod effect;
pub mod http;
mod ids;
pub mod member;
pub mod refusal;
mod repair;
pub mod replica;
mod spread;
pub mod store;
mod structures;
pub mod time;
pub mod triggers;
pub mod types;
mod values;
mod views;
mod wire;

pub use dayfly_crypto as keys;
// What else tests and benchmarks use, without its layer.
pub use ids::{clock, digest, dot, intervals};
pub use spread::snapshot;
pub use structures::{codec, sketch};
pub use values::{catalog, cell, json, number, payload};
pub use wire::{brief, chunk, frame, tally, words};
