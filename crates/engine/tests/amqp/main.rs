//! Tests the routes, size limits and failure modes of `AmqpBroker` against a real RabbitMQ.
//!
//! `cargo xtask test` starts the broker and passes its address in environment variables. Without
//! those variables, the tests fail with a message that explains this.

mod alarms;
#[path = "../guest/mod.rs"]
mod guest;
mod inboxes;
mod journal;
mod nodes;
mod quorum;
mod refusals;
mod replicas;
mod rig;
mod routes;
mod silence;
