//! The conformance scenarios and their executor.
//!
//! Tests run the scenarios against the core and against each host, and `dayfly conformance` runs
//! them against a live deployment. This crate does not depend on the core or on any host.

pub mod act;
pub mod expectation;
pub mod http;
pub mod player;
pub mod scenario;
pub mod shipped;
pub mod stage;
pub mod step;
pub mod text;
