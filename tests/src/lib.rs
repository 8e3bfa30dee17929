//! Shared code for the integration tests and benchmarks: runners that execute conformance scenarios
//! on the core and on each host, process wrappers, and the soak test.

pub mod application;
pub mod bench;
pub mod bucket_only;
pub mod client;
pub mod component;
pub mod control;
pub mod counter;
pub mod difference;
pub mod embedded;
pub mod failover;
pub mod faults;
pub mod function;
pub mod gate;
pub mod gateway;
pub mod host_settings;
pub mod lambda;
pub mod listing;
pub mod matrix;
pub mod native;
pub mod network;
pub mod node;
pub mod objects;
pub mod platform;
pub mod process;
pub mod program;
pub mod s3_proxy;
pub mod sample;
pub mod seaweedfs;
pub mod serverless;
pub mod services;
pub mod soak;
pub mod spin;
pub mod status;
pub mod stepped;

pub use dayfly_simulation::{self as simulation, instance, rng};
