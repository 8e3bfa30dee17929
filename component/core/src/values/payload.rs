//! The bytes of an entry.

pub mod baseline;
mod bytes;
pub mod dependency;
pub mod expiry;
pub mod fold;
mod form;
pub mod request;
pub mod total;

pub use bytes::Payload;
pub use form::{as_text, check};
