//! Deprecated aliases that keep hosts written against an earlier release compiling.
//!
//! A type alias cannot name a trait, construct a tuple struct or import enum variants. Those items
//! are re-exported instead, although rustc does not report the deprecation of a re-export.

use std::time::Duration;

use crate::contract::Config;

#[deprecated(note = "renamed to `CheckpointStore`")]
pub use crate::CheckpointStore as Vault;

#[deprecated(note = "renamed to `CheckpointError`")]
pub use crate::CheckpointError as VaultError;

#[deprecated(note = "renamed to `Rng`")]
pub use crate::Rng as Chance;

/// The former name of [`DirectoryStore`](crate::DirectoryStore).
#[deprecated(note = "renamed to `DirectoryStore`")]
pub type DirectoryVault = crate::DirectoryStore;

/// The former name of [`MemoryStore`](crate::MemoryStore).
#[deprecated(note = "renamed to `MemoryStore`")]
pub type MemoryVault = crate::MemoryStore;

/// The former name of [`DirectoryLock`](crate::DirectoryLock).
#[deprecated(note = "renamed to `DirectoryLock`")]
pub type FolderLock = crate::DirectoryLock;

/// The former name of [`LEAVE_TIMEOUT`](crate::LEAVE_TIMEOUT).
#[deprecated(note = "renamed to `LEAVE_TIMEOUT`")]
pub const LEAVE_PATIENCE: Duration = crate::LEAVE_TIMEOUT;

/// The former name of [`default_config`](crate::default_config).
#[deprecated(note = "renamed to `default_config`")]
pub fn usual_config(cluster: &str) -> Config {
    crate::default_config(cluster)
}
