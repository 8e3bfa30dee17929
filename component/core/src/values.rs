//! The data model of keys: cells, data types, the binary payloads of entries, and the JSON values
//! that clients send.

pub mod catalog;
pub mod cell;
mod data_type;
pub mod json;
pub mod number;
pub mod payload;
