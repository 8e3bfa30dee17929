//! A host whose clock and disk belong to the test.

mod convert;
mod disk;
mod host;
mod instance;

pub use disk::Disk;
pub use host::Host;
