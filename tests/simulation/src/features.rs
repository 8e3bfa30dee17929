//! All features at once, checked against a reference model of `docs/reference/guarantees.md`.
//!
//! One seed decides a few keys of any type, the writes to them (with TTLs, retries and deletions),
//! and the faults. The model sees only requests, responses and the injected faults. It cannot know
//! exactly which writes a replica has, so it tracks those that the replica must have and those that
//! it may have (`knowledge`). From these it derives whether each write must, may or must not show
//! in a read (`item`, `generations`, `expiry`), and compares that with the value (`reading`). Every
//! write has a distinct value, so a read reveals which writes it contains.
//! Further keys test `expire`, `ttl_if_none` and whole-key TTLs under the same faults (`renewals`).
//!
//! Acknowledged writes always survive here: a replica is stopped only if another has its state.

mod access;
mod checks;
mod collections;
mod entries;
mod expiry;
mod export;
mod faults;
mod generations;
mod item;
mod key;
mod knowledge;
mod reading;
mod renewal_model;
mod renewals;
mod report;
mod scenario;
mod watching;
mod writes;

pub use report::{FeatureReport, Rule, Situation};
pub use scenario::{run_copying_seeds, run_home_seeds, run_seeds};
