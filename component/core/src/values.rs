//! What a key can hold: its cells and their types, the bytes of an entry, and how clients write both in JSON.

pub mod catalog;
pub mod cell;
mod data_type;
pub mod json;
pub mod number;
pub mod payload;
