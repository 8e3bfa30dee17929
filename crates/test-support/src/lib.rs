//! Helpers for the tests of all crates. No shipped binary contains them.

pub mod exposition;
pub mod http;
pub mod manual;
pub mod poll;
pub mod port;
mod scratch;
pub mod throttle;

pub use scratch::ScratchPath;
