//! Deprecated aliases that keep hosts written against an earlier release compiling.
//!
//! A type alias cannot name a trait, construct a tuple struct or import enum variants. Those items
//! are re-exported instead, although rustc does not report the deprecation of a re-export.

#[deprecated(note = "renamed to `BrokerOutcome`")]
pub use crate::BrokerOutcome as Verdict;

/// The former name of [`AckTracker`](crate::AckTracker).
#[deprecated(note = "renamed to `AckTracker`")]
pub type Ledger = crate::AckTracker;
