//! The subcommands of the `dayfly` binary that access a cluster only over HTTP.
//!
//! Each command consists of an argument struct and a function that runs it. The binary's other
//! commands also use [`Failure`] and the output helpers.

mod backup;
mod client;
mod conformance;
mod input;
mod keep;
mod load;
pub mod pricing;
mod progress;

pub use backup::export::{ExportArgs, run as export};
pub use backup::import::{ImportArgs, run as import};
pub use client::arguments::duration;
pub use client::collection::{CollectionCommand, run as collection};
pub use client::data::{DeleteArgs, GetArgs, UpdateArgs, delete, get, update};
pub use client::listing::{KeysArgs, MembersArgs, keys, members};
pub use client::path::decoded as percent_decoded;
pub use client::save::{SaveArgs, save};
pub use client::status::{StatusArgs, status};
pub use client::table::TextTable;
pub use client::trigger::{TriggerArgs, run as trigger};
pub use client::url::parse as parse_url;
pub use client::usage::{UsageArgs, usage};
pub use client::view::{ViewArgs, run as view};
pub use client::watch::{WatchArgs, watch};
pub use client::{Failure, text};
pub use conformance::{ConformanceArgs, run as conformance};
pub use keep::{KeepArgs, run as keep};
pub use load::{LoadArgs, run as load};
pub use progress::ProgressReporter;
