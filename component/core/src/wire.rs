//! The binary encoding of messages between replicas.
//!
//! A [`frame`] is one message. Its payload is usually a delta, encoded as a [`chunk`] or in a
//! shorter form for receivers that already know its writers ([`compact`], [`packed`]).

pub mod chunk;
pub mod compact;
pub mod formats;
pub mod frame;
pub mod handover;
pub mod packed;
pub mod record;
pub mod repair;
pub mod roster;
pub mod short_dots;
pub mod writes;
