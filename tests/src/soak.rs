//! The soak test: one cluster with replicas of every host on a real RabbitMQ, run under load and
//! faults, with an oracle that tracks the outcome of every write.
//!
//! - `run.rs` drives a run, which `settings.rs` configures. `fleet.rs` and `functions.rs` manage
//!   the replicas.
//! - `client.rs` generates the load, and `write.rs` classifies the outcome of each write.
//! - `faults.rs` schedules the faults in `faults/`. `recovery.rs` is a second cluster that can
//!   recover only from its data directories.
//! - Each workload has an oracle: `sequential.rs`, `concurrent.rs`, `canary.rs` (keys that always
//!   exist), `shop.rs` (bounded counters), `triggers.rs` with `webhook.rs`, and `views.rs`.
//! - `checkpoint.rs` waits for convergence, verifies all data and deletes it. The keys written
//!   between two checkpoints form a *generation*.
//! - `sample.rs` looks for leaks, `event_log.rs` records events, and `report.rs` formats the
//!   result.
//!
//! The seed determines the operations, their targets and the faults. The processes run in real
//! time, so the same seed repeats the choices but not the exact interleaving.
//!
//! # Checks
//!
//! *During the run*, a read at another host with the `dayfly-after` token of a confirmed write must
//! return that write or 503 `not_yet`. An operation that updates two map fields must be atomic in
//! every read.
//!
//! *At a checkpoint*, the load pauses, killed replicas are replaced and frozen ones are thawed.
//! Then:
//!
//! - All replicas converge.
//! - Sequential writes, each sent with the session token of all earlier ones, match a sequential
//!   model.
//! - A concurrent write is fully applied if it was confirmed, absent if it was rejected, and one or
//!   the other if its outcome is unknown. This determines the counters, sets and registers.
//! - No bounded counter goes below zero, and any amount that no replica has reserved can be spent.
//! - Each trigger whose threshold was reached has written exactly once or called its webhook.
//! - Views match the keys that they are computed from.
//!
//! Finally all keys, views and triggers are deleted, and must not reappear.

pub mod canary;
pub mod checkpoint;
pub mod client;
pub mod concurrent;
pub mod event_log;
pub mod faults;
pub mod finding;
pub mod fleet;
pub mod functions;
pub mod outages;
pub mod recovery;
pub mod report;
pub mod run;
pub mod sample;
pub mod sequential;
pub mod settings;
pub mod shop;
pub mod triggers;
pub mod views;
pub mod watcher;
pub mod webhook;
pub mod write;
