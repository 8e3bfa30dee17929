//! Tests the routes, size limits and failure modes of `AmqpBroker` against a real RabbitMQ.
//!
//! `cargo xtask test` starts the broker and passes its address in environment variables. Without
//! those variables, the tests fail with a message that explains this.

mod alarms;
mod broker_log;
mod dead_connections;
mod errors;
mod inboxes;
mod link;
mod nodes;
mod quorum;
mod replicas;
mod rig;
mod routes;
