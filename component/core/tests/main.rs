//! The core's integration and property tests.

mod allocation;
mod batches;
mod ceilings;
mod fresh_reads;
mod groups;
mod journal;
mod layers;
mod lifecycle;
mod properties;
mod shared_store;
mod stepped;
mod views;
mod wire;
