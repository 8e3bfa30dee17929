//! Helpers for the tests of all crates. No shipped binary contains them.

pub mod exposition;
pub mod http;
pub mod manual;
pub mod poll;
pub mod port;
pub mod throttle;
