//! Code that all hosts share. It needs no async runtime, and compiles for WebAssembly guests.

pub mod aws;
pub mod clock;
pub mod driving;
pub mod http;
pub mod jwks;
pub mod memory_broker;
pub mod metrics;
mod rng;
pub mod settings;
pub mod short;
pub mod storage;
pub mod warnings;
pub mod watches;

pub use rng::Rng;
