//! The binary encoding of messages between replicas.
//!
//! A [`frame`] is one message. Its payload is usually a delta, encoded as a [`chunk`] or in a
//! shorter form for receivers that already know its writers ([`brief`], [`tally`]).

pub mod brief;
pub mod chunk;
pub mod formats;
pub mod frame;
pub mod handover;
pub mod record;
pub mod repair;
pub mod roster;
pub mod tally;
pub mod words;
pub mod writes;
