//! Identifiers for writes ([`dot`]), sets of writes ([`intervals`], [`ranges`], [`observed`]) and
//! whole states ([`digest`]), plus the timestamps that order writes ([`clock`]).

pub mod clock;
pub mod digest;
pub mod dot;
pub mod intervals;
pub mod observed;
pub mod ranges;
