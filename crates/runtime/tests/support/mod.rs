//! A host whose clock and disk belong to the test.

mod disk;
mod host;

pub use disk::Disk;
pub use host::Host;
