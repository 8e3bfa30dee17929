//! What replicas send each other, as bytes. A [`frame`] is one message; most of it is a [`chunk`] of the state, or one of the shorter
//! encodings for receivers that know its writers already ([`brief`], [`tally`]).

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
