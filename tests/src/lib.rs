//! Shared code for the integration tests and benchmarks: runners that execute conformance scenarios
//! on the core and on each host, process wrappers, and the soak test.

#[cfg(feature = "all-hosts")]
pub mod application;
#[cfg(feature = "all-hosts")]
pub mod bucket_only;
pub mod client;
pub mod component;
pub mod control;
#[cfg(feature = "all-hosts")]
pub mod counter;
pub mod difference;
#[cfg(feature = "all-hosts")]
pub mod embedded;
pub mod failover;
pub mod faults;
#[cfg(feature = "all-hosts")]
pub mod function;
pub mod gate;
#[cfg(feature = "all-hosts")]
pub mod gateway;
pub mod host_settings;
#[cfg(feature = "all-hosts")]
pub mod lambda;
#[cfg(feature = "all-hosts")]
pub mod listing;
pub mod matrix;
pub mod native;
pub mod network;
pub mod node;
pub mod objects;
#[cfg(feature = "all-hosts")]
pub mod platform;
pub mod process;
pub mod program;
pub mod rejecting_proxy;
#[cfg(feature = "all-hosts")]
pub mod s3_proxy;
pub mod sample;
#[cfg(feature = "all-hosts")]
pub mod seaweedfs;
#[cfg(feature = "all-hosts")]
pub mod serverless;
pub mod services;
#[cfg(feature = "all-hosts")]
pub mod soak;
#[cfg(feature = "all-hosts")]
pub mod spin;
pub mod status;
pub mod stepped;

pub use dayfly_simulation::{self as simulation, instance, rng};
