//! Deterministic simulation of a Dayfly cluster in virtual time. One seed decides the behaviour and
//! faults of the broker, the platform and the clients. The replicas are real (the native core or
//! the component); only their environment is simulated.
//!
//! - `plan.rs` derives the parameters of a run from its seed.
//! - `cluster.rs` holds the nodes and the event queue, and `call.rs` calls into the replicas.
//! - `delivery.rs` carries frames through the broker, and `platform.rs` freezes and kills nodes.
//! - `bucket.rs` replaces the broker by a bucket, if the plan has one.
//! - `client.rs` sends the random operations from `generate.rs`.
//! - `oracle.rs` compares each replica with the reference model (`model.rs`) after every call.
//! - `contract.rs` checks each replica's effects against the contract in `wit/`.
//! - `types.rs` and `value.rs` are the reference semantics of writes and reads.
//! - `idle.rs` detects replicas that keep writing without requests.
//! - `finish.rs` stops the faults and checks the final state.
//!
//! [`features`] runs a second workload on the same cluster, with all features at once, and checks
//! it against a model that sees only requests and responses.
//!
//! # Checks
//!
//! Throughout the run:
//!
//! - No call panics.
//! - Every frame respects the size limit, decodes, and re-encodes to the same bytes.
//! - Every live dot in a chunk has its original content, and every dead dot was removed by a write.
//! - Each replica's state is exactly the join of its own writes and the chunks that it received.
//! - A write is acknowledged only after a frame that carries the whole write is confirmed.
//! - A rejected request changes nothing.
//! - Every read matches the reference semantics, and no counter exceeds the sum of its increments.
//! - A read with `dayfly-after` sees the writes in the session token.
//! - Members are listed as awake, dormant or gone according to their announcements.
//!
//! At the end, after the faults have stopped and every surviving replica has been woken:
//!
//! - All replicas bootstrap, converge and go idle within [`finish::CONVERGENCE_TIMEOUT_MS`], then
//!   send nothing.
//! - The final state includes each survivor's state and the frames that were queued for it.
//! - The final values follow from the history of requests alone.

pub mod bucket;
pub mod bulk;
pub mod call;
pub mod capture;
pub mod client;
pub mod cluster;
pub mod contract;
mod delivery;
pub mod durability;
pub mod features;
pub mod finish;
pub mod generate;
pub mod history;
pub mod idle;
pub mod instance;
pub mod model;
pub mod node;
pub mod oracle;
pub mod plan;
pub mod platform;
pub mod rng;
pub mod run;
pub mod seeds;
pub mod shares;
mod summary;
pub mod trace;
pub mod types;
pub mod value;
