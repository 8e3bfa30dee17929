//! HTTP behavior that is the same on every host. The hosts do the I/O.

pub mod origin;
pub mod wait;
