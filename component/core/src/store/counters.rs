//! Fast path for joining counter updates. When many replicas increment a counter, nearly every join
//! replaces a writer's total with its next one. This module does that without searching the cell's
//! index, and with 32 bytes of memory per writer.
//!
//! The rest of the store calls [`Store::put_count`], which either joins a chunk part completely or
//! changes nothing, and `Store::move_inline` and `Store::move_to_table`, which move an entry from
//! the table into its writer's record and back. The tests check that the general join produces the
//! same state.

mod advance;
mod inline;
mod packed;
mod put;
#[cfg(test)]
mod tests;
