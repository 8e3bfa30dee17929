//! The conformance scenarios and their executor.
//!
//! Tests run the scenarios against the core and against each host, and `dayfly conformance` runs
//! them against a live deployment. This crate does not depend on the core or on any host.

pub mod backend;
pub mod control;
pub mod embedded;
pub mod executor;
pub mod expectation;
pub mod http;
pub mod scenario;
pub mod step;
pub mod stream;
pub mod text;
