//! Deprecated aliases that keep hosts written against an earlier release compiling.
//! Each alias is re-exported from the module that defined the old name.
//!
//! Enums are re-exported instead of aliased, since their variants cannot be imported through a type
//! alias. rustc does not report the deprecation of a re-export.

use crate::config::Config;

#[deprecated(note = "renamed to `PublishOutcome`")]
pub use crate::effect::PublishOutcome as Verdict;

#[deprecated(note = "renamed to `TriggerCallReply`")]
pub use crate::triggers::call::TriggerCallReply as Reply;

/// The former name of [`TriggerCall`](crate::triggers::call::TriggerCall).
#[deprecated(note = "renamed to `TriggerCall`")]
pub type Call = crate::triggers::call::TriggerCall;

/// The former name of [`TriggerHosts`](crate::triggers::url::TriggerHosts).
#[deprecated(note = "renamed to `TriggerHosts`")]
pub type Hosts = crate::triggers::url::TriggerHosts;

/// The former name of [`AuthGate`](crate::api::AuthGate).
#[deprecated(note = "renamed to `AuthGate`")]
pub type Gate = crate::api::AuthGate;

/// The former name of [`Authorized`](crate::api::Authorized).
#[deprecated(note = "renamed to `Authorized`")]
pub type Pass = crate::api::Authorized;

impl Config {
    /// The former name of [`Self::with_defaults`].
    #[deprecated(note = "renamed to `with_defaults`")]
    pub fn usual(cluster: &str) -> Self {
        Self::with_defaults(cluster)
    }
}
