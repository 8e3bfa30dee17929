//! The HTTP client, and the commands that use it to query a cluster and print the responses.

pub mod access;
pub mod arguments;
pub mod backoff;
pub mod collection;
pub mod data;
pub mod definition;
pub mod delete_prefix;
pub mod error_response;
pub mod exact;
pub mod failure;
pub mod http;
pub mod job;
pub mod listing;
pub mod operation;
pub mod other_types;
pub mod paging;
pub mod path;
mod query_name;
pub mod save;
pub mod status;
pub mod table;
pub mod text;
pub mod trigger;
mod ttl;
pub mod url;
pub mod usage;
mod verdict;
pub mod view;
pub mod watch;
mod watch_many;

pub use failure::Failure;
